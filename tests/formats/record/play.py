"""Plays the scenarios of tests/golden and of `scenarios`, slowly enough that the rows of each step are seen."""

import importlib
import json
import re
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import golden
from main import diff

from cluster import FLUSH_SECONDS

GOLDEN = Path(golden.__file__).parent
JOBS = 48
# Calls that write nothing.
UNPACED = re.compile("Describe|Get|List|Count|Scan|Query|PollWorkflowExecutionUpdate|PollActivityExecution")
# A scenario with more calls makes the others at full speed.
PACED_CALLS_MAX = 80

for file in sorted([*GOLDEN.glob("scenarios/*.py"), *Path(__file__).parent.glob("scenarios/*.py")]):
    importlib.import_module(file.stem)


class Session(golden.Session):
    """Waits for a flush after each call that writes, and deletes its schedules at the end."""

    def __init__(self, target, scenario, paced_calls):
        super().__init__(target, scenario)
        self.paced_calls = paced_calls
        # A difference is then reported with the name of its scenario.
        self.prefix = scenario.name.replace(".", "_")
        if self.prefix.startswith("nexus"):
            # The name of an endpoint cannot have an underscore.
            self.prefix = self.prefix.replace("_", "-")

    def _call(self, method, request, timeout, headers=None):
        answer = super()._call(method, request, timeout, headers)
        if answer.ok and method == "CreateSchedule":
            self.at_end("DeleteSchedule", {"schedule_id": request["schedule_id"]})
        if answer.ok and self.paced_calls > 0 and not UNPACED.match(method):
            self.paced_calls -= 1
            time.sleep(FLUSH_SECONDS)
        return answer

    def cancellable(self, method, **fields):
        """Starts a call and returns gRPC's future of it."""
        api, stub = self.target.service(method)
        request = getattr(api, f"{method}Request")(namespace=self.namespace, identity="leaves", **fields)
        return getattr(stub, method).future(request, timeout=30)


def target(address, namespace="golden-ns"):
    """Returns a server with a namespace that has the custom search attributes."""
    server = golden.Target(address, namespace, reconnect=True)
    server.prepare()
    return server


def session(server, name, paced_calls=0):
    """Returns a session for steps that depend on the cluster around them."""
    return Session(server, golden.Scenario(name, lambda _: None, (), 0, ()), paced_calls)


def attempt(server, scenario, paced_calls, suffix=""):
    """Returns the scenario's answers, and the error that ended it early."""
    s = Session(server, scenario, paced_calls)
    s.prefix += suffix
    try:
        scenario.run(s)
    except Exception:
        return s.entries, traceback.format_exc(limit=-3)
    finally:
        s.close()
    return s.entries, ""


def play_one(server, scenario):
    """Returns the error of a scenario of this folder. A golden one may fail, since a release need not pass them all."""
    answers, error = attempt(server, scenario, 0 if "fast" in scenario.flags else PACED_CALLS_MAX)
    expected = GOLDEN / "expected" / f"{scenario.name}.json"
    if not expected.exists():
        return error and f"{scenario.name}: {error}"
    if error or diff(json.loads(expected.read_text()), answers):
        # The waits may have led it off its path.
        attempt(server, scenario, 0, "-again")
    return ""


def play(server, pattern):
    """Plays the scenarios whose names match a regular expression."""
    chosen = [scenario for name, scenario in sorted(golden.SCENARIOS.items()) if re.match(pattern, name)]
    assert chosen, pattern
    with ThreadPoolExecutor(JOBS) as pool:
        errors = [error for error in pool.map(lambda scenario: play_one(server, scenario), chosen) if error]
    if errors:
        raise RuntimeError("\n".join(errors))
