"""Finds the Everstep server that this package has installed."""

import os
from importlib.metadata import files
from pathlib import Path

__all__ = ["find_everstep_bin"]


def find_everstep_bin() -> str:
    """Returns the path of the binary, even if the Python environment is not on the PATH."""
    recorded = [Path(file.locate()) for file in files("everstep") or [] if file.name == "everstep"]
    # `pip install --target` moves the binary after it has recorded the path.
    for path in [Path(__file__).parents[1] / "bin/everstep", *recorded]:
        if path.is_file():
            return os.path.realpath(path)
    raise FileNotFoundError("the binary of the package everstep is missing; install the package again")
