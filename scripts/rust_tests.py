"""Runs compiled Rust tests, each in its own process and with a timeout. The last line is `N passed, M failed`.

`cargo test` has no timeouts, and runs one binary after the other. cargo-nextest would do, but neither rustup nor pip
installs it, and compiling it takes longer than these tests.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

RUNNING: set[int] = set()


@dataclasses.dataclass
class Test:
    target: str
    name: str
    program: str
    folder: pathlib.Path

    def __str__(self) -> str:
        return f"{self.target} {self.name}"


def names(program: str, *flags: str) -> set[str]:
    listing = subprocess.check_output([program, "--list", "--format=terse", *flags], text=True, timeout=60)
    return set(re.findall(r"^(.*): test$", listing, re.MULTILINE))


def find_tests(messages: pathlib.Path) -> list[Test]:
    """Returns the tests that are not ignored, from the output of `cargo build --message-format=json`."""
    tests = []
    for message in map(json.loads, messages.read_text().splitlines()):
        if (program := message.get("executable")) and message["profile"]["test"]:
            target, folder = message["target"]["name"], pathlib.Path(message["manifest_path"]).parent
            tests += [Test(target, name, program, folder) for name in names(program) - names(program, "--ignored")]
    return sorted(tests, key=str)


def kill_group(leader: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


def run(test: Test, timeout: float) -> tuple[bool, str]:
    """Returns whether the test passed, and its report. Its servers and temporary files end with it."""
    began = time.monotonic()
    with tempfile.TemporaryFile() as log, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        process = subprocess.Popen(
            [test.program, "--exact", test.name, "--nocapture", "--color=never"],
            cwd=test.folder,
            env=os.environ | {"TMPDIR": scratch},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            # Linux shares the cores evenly between sessions, whatever the priority of their processes.
            process_group=0,
        )
        RUNNING.add(process.pid)
        try:
            ending = f"exit code {process.wait(timeout)}"
        except subprocess.TimeoutExpired:
            ending = "timed out"
        kill_group(process.pid)
        RUNNING.remove(process.pid)
        log.seek(0)
        output = log.read().decode(errors="replace")
    seconds = time.monotonic() - began
    if process.wait() == 0 and "test result: ok. 1 passed" in output:
        return True, f"ok   {seconds:6.1f} s  {test}"
    return False, f"FAIL {seconds:6.1f} s  {test}: {ending}\n" + re.sub(r"(?m)^", "    ", output.strip())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("messages", type=pathlib.Path, help="the output of cargo build --tests --message-format=json")
    parser.add_argument("--only", default="", help="a regular expression for `TARGET TEST`")
    parser.add_argument("--skip", default="^$", help="the same, for tests to leave out")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--timeout", type=float, default=300, help="seconds for one test")
    parser.add_argument("--repeat", type=int, default=1, help="how often to run each test")
    options = parser.parse_args()

    found = find_tests(options.messages)
    tests = [test for test in found if re.search(options.only, str(test)) and not re.search(options.skip, str(test))]
    if not tests or options.repeat < 1:
        raise SystemExit("error: no test is selected")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    pool, results = ThreadPoolExecutor(options.jobs), []
    try:
        for done in as_completed(pool.submit(run, test, options.timeout) for test in tests * options.repeat):
            passed, report = done.result()
            print(report, flush=True)
            results.append(passed)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        for leader in RUNNING.copy():
            kill_group(leader)
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
