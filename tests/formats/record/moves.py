"""Steps between two clusters: a namespace is exported, or a standby follows its primary."""

import json
import subprocess
import time

import deployment
import races
from chain import answer, continue_as_new, reset, workflow
from golden import schedule_activity
from nexus import schedule, take
from nexus_calls import endpoint, start_operation
from resets import everything
from rules import accept_and_complete, answer_updates, update
from schedule import create, make
from standalone import batch, batch_done, start_activity

from cluster import FLUSH_SECONDS


def fill(s):
    """Leaves something of every kind that an export copies. `delete_some` deletes what is called "deleted"."""
    races.open_family(s)
    workflow(s, continue_as_new(), name="chain")
    answer(s, name="chain")
    update(s, name="chain")
    answer_updates(s, accept_and_complete, "chain")
    reset(s, name="chain")
    workflow(s, *everything(s, "busy"), name="busy")
    s.fail_activity(s.poll_activity("busy"))
    workflow(s, name="deleted")
    batch(s, executions=[s.execution("busy")], signal_operation={"signal": "batched"})
    batch_done(s)
    idle = {"task_queue": {"name": s.id("idle")}}
    for name in ("kept", "deleted"):
        keep_schedule(s, name)
        assert start_activity(s, name, **idle).ok
    deployment.worker(s, "b1", queue="pinned")
    deployment.current(s, "b1")
    s.start("pinned", queue="pinned")
    deployment.turn(s, "b1", schedule_activity(s, queue="pinned"), queue="pinned")


def keep_schedule(s, name):
    """Leaves a schedule that has started one workflow, and is not due again for a year."""
    idle = {"task_queue": {"name": s.id("idle")}}
    yearly = make(s, {"cron_string": ["@yearly"]}, workflow_id=s.id(f"of-{name}"), **idle)
    assert create(s, yearly, name, initial_patch={"trigger_immediately": {}}).ok


def call_endpoint(s, reply):
    """Starts a Nexus operation of a workflow and a standalone one, and gives both the handler's reply."""
    endpoint(s)
    workflow(s, schedule(s), name="caller")
    reply(s, take(s))
    start_operation(s)
    reply(s, take(s))


def delete_some(s):
    assert s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution("deleted")}).ok
    assert s.rpc("DeleteSchedule", {"schedule_id": s.id("deleted")}).ok
    assert s.rpc("DeleteActivityExecution", {"activity_id": s.id("deleted")}).ok


def export(source, destination, *arguments, namespace="golden-ns"):
    source.run("export", *arguments, "--namespace", namespace, "--address", source.api[1], "--to", destination.api[1])


def follow(standby, primary):
    """Founds the primary, and then the standby from its backup. Returns the backup's folder."""
    storage = standby.folder / "backup"
    primary.found(1, f'backup = {{ storage = "{storage}", log_every = "1s" }}')
    listing, deadline = [primary.program, "backup", "list", "--json", "--storage", storage], time.monotonic() + 60
    backups = []
    while not any(backup["restorable"] for backup in backups):
        assert time.monotonic() < deadline, "the primary makes no backup"
        time.sleep(FLUSH_SECONDS)
        backups = json.loads(subprocess.run(listing, check=False, capture_output=True, timeout=30).stdout or "[]")
    standby.configure(1, "")
    standby.run("standby", "create", "--storage", str(storage), "--config", standby.config(1))
    standby.start(1)
    return storage
