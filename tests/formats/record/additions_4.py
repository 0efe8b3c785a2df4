"""Steps for what format 4 has added: live settings, concurrency limits and the archive."""

import datetime
import shutil
import time
from pathlib import Path
from typing import Any

from chain import answer, begin, continue_as_new, workflow
from golden import complete_workflow, payload, schedule_activity

from cluster import Cluster


def change_settings(cluster: Cluster, s: Any) -> None:
    """Limits for the cluster and for a namespace, which refuse signals until they are removed."""
    workflow(s, name="signaled")
    for scope in ([], ["--namespace", s.namespace]):
        cluster.operate("config", "set", "limits.signals", "2", "--yes", *scope)
        for _ in range(3):
            s.signal("signaled", "sig", payload("x"))
        cluster.operate("config", "unset", "limits.signals", "--yes", *scope)


def wait_for_places(cluster: Cluster, s: Any) -> None:
    """Workflows and activities wait under limits, and get their places one by one."""
    queue = ["--address", cluster.api[1], "--namespace", s.namespace, "--task-queue", s.id("q")]
    cluster.run("concurrency", "set", *queue, "--workflow-type", "Golden", "--total", "2", "--per-key", "1")
    cluster.run("concurrency", "set", *queue, "--activities", "--per-key", "1")
    for number in range(6):
        s.start(f"waits-{number}", priority={"fairness_key": f"tenant-{number % 2}", "priority_key": 1 + number % 3})
    s.terminate("waits-4")
    s.cancel("waits-5")
    s.step(schedule_activity(s), schedule_activity(s, "a2"))
    s.step(continue_as_new())
    s.complete_activity(s.poll_activity())
    cluster.stop(1)
    cluster.start(1)
    for _ in range(3):
        s.step(complete_workflow())
    cluster.run("concurrency", "unset", *queue, "--workflow-type", "Golden")
    s.step(complete_workflow())


def fill_archive(cluster: Cluster, s: Any, storage: Path) -> None:
    """Runs are archived, erased, and archived again after the loss of their files."""
    namespace = ["--address", cluster.api[1], "--namespace", s.namespace]
    workflow(s, complete_workflow(), name="before")
    set_archival(s, "ENABLED")
    for number in range(6):
        workflow(s, continue_as_new(), name=f"closed-{number}")
        answer(s, complete_workflow(number), name=f"closed-{number}")
    begin(s, "open")
    cluster.run("archive", "flush", *namespace)
    cluster.run("archive", "erase", "--workflow-id", s.id("closed-0"), "--yes", *namespace)
    for day in list(storage.rglob("day=*")):
        shutil.rmtree(day)
    cluster.run("archive", "verify", "--repair", *namespace, may_fail=True)
    cluster.run("archive", "flush", *namespace)


def empty_archive(cluster: Cluster, s: Any) -> None:
    """A run closes just before archiving is switched off, and the earlier days are pruned."""
    s.terminate("open")
    set_archival(s, "DISABLED")
    tomorrow = datetime.datetime.now(datetime.UTC).date() + datetime.timedelta(days=1)
    namespace = ["--address", cluster.api[1], "--namespace", s.namespace]
    cluster.run("archive", "prune", "--before", tomorrow.isoformat(), "--yes", *namespace)


def set_archival(s: Any, state: str) -> None:
    states = {f"{kind}_archival_state": f"ARCHIVAL_STATE_{state}" for kind in ("history", "visibility")}
    assert s.rpc("UpdateNamespace", {"config": states}).ok
    time.sleep(3)
