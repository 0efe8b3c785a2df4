"""Calls every RPC in COMPAT.md with an empty request. Exactly those marked Unimplemented must answer Unimplemented, with the
method's name. Usage: compat.py ADDRESS"""
from __future__ import annotations

import pathlib
import re
import sys

import grpc

COMPAT = pathlib.Path(__file__).parent.parent / "COMPAT.md"
TIMEOUT = 3  # seconds; a call that still waits then is implemented
# A server that is gone or broken answers with these, whatever it implements.
BROKEN = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN, grpc.StatusCode.CANCELLED)


def rows() -> dict[str, str]:
    """Returns the state of each method, by its full name."""
    found, service = {}, ""
    for line in COMPAT.read_text().splitlines():
        if line.startswith("## "):
            service = line.removeprefix("## ").strip()
        elif row := re.match(r"\| ([\w./]+) \| (works|partly|Unimplemented)", line):
            name = row[1] if "/" in row[1] else f"{service}/{row[1]}"
            if "reflection" not in name:  # a stream
                found[name] = row[2]
    return found


def main() -> int:
    passed, wrong = 0, []
    with grpc.insecure_channel(sys.argv[1]) as channel:
        for name, state in rows().items():
            code, message = grpc.StatusCode.OK, ""
            call = channel.unary_stream(f"/{name}")  # accepts unary responses too
            try:
                answers = call(b"", timeout=TIMEOUT)
                next(answers, None)
                answers.cancel()
            except grpc.RpcError as error:
                code, message = error.code(), error.details() or ""
            unimplemented = code == grpc.StatusCode.UNIMPLEMENTED
            if code in BROKEN or unimplemented != (state == "Unimplemented"):
                wrong.append(f"{name}: COMPAT.md says {state}, the server {code.name} {message}")
            elif unimplemented and name.rpartition("/")[2] not in message:
                wrong.append(f"{name}: the answer does not name it: {message}")
            else:
                passed += 1
    if not passed and not wrong:
        wrong.append("no row of COMPAT.md was recognised")
    for line in wrong:
        print(f"FAIL {line}")
    print(f"{passed} passed, {len(wrong)} failed")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
