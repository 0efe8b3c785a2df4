"""Shows that the runner fails when a server answers wrongly, and when it has compared nothing."""

import json
import pathlib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from temporalio.api.operatorservice.v1 import ListSearchAttributesResponse

HERE = pathlib.Path(__file__).parent
ATTRIBUTES = ListSearchAttributesResponse(custom_attributes={"CustomKeywordField": "INDEXED_VALUE_TYPE_KEYWORD"})
# Without these answers the runner would give up before its first scenario.
SETUP = {"RegisterNamespace": b"", "DescribeNamespace": b"", "ListSearchAttributes": ATTRIBUTES.SerializeToString()}


class Broken(grpc.GenericRpcHandler):
    """Answers Internal to everything but the setup of the shared namespace."""

    def service(self, details):
        method = details.method.rpartition("/")[2]

        def answer(request, context):
            if method not in SETUP or b"golden-ns" not in request:
                context.abort(grpc.StatusCode.INTERNAL, "broken")
            return SETUP[method]

        return grpc.unary_unary_rpc_method_handler(answer)


@pytest.fixture(scope="module")
def run():
    """Runs the runner against the broken server. Returns its exit code and its output."""
    server = grpc.server(ThreadPoolExecutor(4), [Broken()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()

    def run(*flags):
        command = [sys.executable, "-B", HERE / "main.py", "--address", f"127.0.0.1:{port}", *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return done.returncode, done.stdout + done.stderr

    yield run
    server.stop(None)


def suite(folder, body):
    """Writes the scenario `a.b`, a known difference in which Temporal says 1 and Everstep 2. Returns its flags."""
    for name, text in {
        "scenarios/a.py": f"from golden import scenario\n@scenario(timeout=1)\ndef b(s): {body}",
        "expected/a.b.json": json.dumps([{"label": "n", "value": 1}]),
        "expected-everstep/a.b.json": json.dumps([{"label": "n", "value": 2}]),
        "differences.txt": "a.b on purpose",
    }.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return "--dir", folder, "--differences", folder / "differences.txt"


def test_a_broken_server_fails_every_known_difference_and_an_ordinary_scenario(run):
    known = [file.stem for file in HERE.glob("expected-everstep/*.json")]
    names = "|".join([*known, "activity.completes"])
    code, output = run("--differences", HERE / "differences.txt", "--filter", f"^({names})$")
    assert known and code == 1 and f"\n0 passed, {len(known) + 1} failed" in output, output


@pytest.mark.parametrize(
    ("body", "expected_code", "told"),
    [
        ("s.note('n', 2)", 0, "1 known differences"),
        ("s.note('n', 3)", 1, "expected 2, got 3"),
        ("s.note('n', 1)", 1, "take it off the list"),
        ("s.note('n', 2); 1 / 0", 1, "ZeroDivisionError"),
        ("s.note('n', 2); s.sleep(60)", 1, "not finished"),
        ("pass", 1, "recorded nothing"),
    ],
)
def test_a_known_difference_passes_only_with_the_stored_answer(run, tmp_path, body, expected_code, told):
    code, output = run(*suite(tmp_path, body))
    assert code == expected_code and told in output, output


def test_recording_differences_leaves_the_answers_of_temporal_alone(run, tmp_path):
    assert run(*suite(tmp_path, "s.note('n', 3)"), "--record-differences")[0] == 0
    values = {file.parent.name: json.loads(file.read_text())[0]["value"] for file in tmp_path.glob("*/a.b.json")}
    assert values == {"expected": 1, "expected-everstep": 3}


def test_a_run_without_scenarios_fails(run):
    code, output = run("--filter", "^nothing$")
    assert code == 1 and "no scenario is chosen" in output, output


def test_an_expectation_without_its_scenario_fails(run, tmp_path):
    flags = suite(tmp_path, "s.note('n', 2)")
    (tmp_path / "expected/a.lost.json").write_text("[]")
    code, output = run(*flags)
    assert code == 1 and "no scenario: a.lost" in output, output


def test_a_run_with_kills_fails_if_nothing_was_killed(run, tmp_path):
    code, output = run(*suite(tmp_path, "s.note('n', 2)"), "--kills", "600", "--db", tmp_path)
    assert code == 1 and "no node was killed" in output, output
