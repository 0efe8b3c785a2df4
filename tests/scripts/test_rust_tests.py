"""scripts/rust_tests.py fails for each way in which a test can go wrong."""

import json
import pathlib
import subprocess
import sys

import pytest
from processes import wait_until

RUNNER = pathlib.Path(__file__).parents[2] / "scripts/rust_tests.py"
SOURCE = """
#[test] fn passes() {}
#[test] fn panics() { panic!("the reason") }
#[test] fn exits_early() { std::process::exit(0) }
#[test] #[ignore = "a child process"] fn ignored() {}
#[test] fn hangs() { std::process::Command::new("sh").args(["-c", "echo $$ >pid; exec sleep 99"]).status().unwrap(); }
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("package")
    subprocess.run(["rustc", "--test", "-o", folder / "tests", "-"], input=SOURCE, text=True, check=True)
    message = {
        "executable": str(folder / "tests"),
        "manifest_path": str(folder / "Cargo.toml"),
        "profile": {"test": True},
        "target": {"name": "sample"},
    }
    (folder / "tests.json").write_text(json.dumps(message))
    return folder


def run(folder, *flags):
    command = [sys.executable, RUNNER, folder / "tests.json", *flags]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


@pytest.mark.parametrize(
    ("only", "code", "text"),
    [
        ("passes", 0, "1 passed, 0 failed"),
        ("passes|panics", 1, "the reason"),
        ("exits_early", 1, "0 passed, 1 failed"),
        ("ignored", 1, "no test is selected"),
    ],
)
def test_only_a_finished_test_passes(folder, only, code, text):
    done = run(folder, "--only", only)
    assert (done.returncode, text in done.stdout) == (code, True), done.stdout


def test_a_test_that_hangs_is_named_and_ended_with_its_children(folder):
    done = run(folder, "--only", "hangs", "--timeout", "2")
    assert (done.returncode, "sample hangs: timed out" in done.stdout) == (1, True), done.stdout
    wait_until(lambda: not pathlib.Path(f"/proc/{(folder / 'pid').read_text().strip()}/cwd").exists())
