"""`python -m everstep` runs the binary."""

import os
import sys

from everstep import find_everstep_bin

if __name__ == "__main__":
    os.execv(find_everstep_bin(), ["everstep", *sys.argv[1:]])
