"""Steps that need control of the nodes: frozen followers, chosen leaders and operators' commands."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from chain import answer, begin, start_child, workflow
from child import cancel_external, signal_external
from golden import b64, complete_workflow, schedule_activity, start_timer
from rules import INLINE

from cluster import FLUSH_SECONDS

DATA_SHARDS = ("1", "2", "3")


@contextmanager
def after(seconds, action):
    """Runs an action some time after the block has begun."""
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(lambda: (time.sleep(seconds), action()))
        yield
        done.result()


def spread_leaders(cluster):
    for shard in DATA_SHARDS:
        cluster.operate("cluster", "transfer", shard, shard)


@contextmanager
def led_by_node_1(cluster):
    """While the other nodes are frozen, node 1 can then append entries that wait for their commit."""
    for shard in ("0", *DATA_SHARDS):
        cluster.operate("cluster", "transfer", shard, "1")
    time.sleep(3)
    yield
    for shard in ("0", *DATA_SHARDS):
        cluster.operate("cluster", "transfer", shard, "any")


def overtake_messages(cluster, s):
    """A reset, or a termination, comes right after the task that sends messages to other workflows."""
    begin(s, "other")
    calls = {"ResetWorkflowExecution": {"workflow_task_finish_event_id": 9}, "TerminateWorkflowExecution": {}}
    for method, request in calls.items():
        begin(s, method)
        task = s.poll(method)
        commands = [signal_external(s, "other"), cancel_external(s, "other"), start_child(s, f"{method}-child")]
        completion = {"task_token": b64(task.task_token), "commands": commands, **INLINE}
        with cluster.frozen(2, 3):
            completed = s.background("RespondWorkflowTaskCompleted", completion)
            ended = s.background(method, {"workflow_execution": s.execution(method), **request})
        assert s.join(completed).ok and s.join(ended).ok, s.entries[-2:]
        time.sleep(FLUSH_SECONDS)


def return_tasks(cluster, s, data_format):
    """Polls end while their tasks are being started. Activities are paused, reset or terminated meanwhile."""
    for name in ("plain", "paused"):
        workflow(s, schedule_activity(s, queue=name, start_to_close_timeout="600s"), name=name)
    s.start(queue="first")
    polls = [("Activity", "plain"), ("Activity", "paused"), ("Workflow", "first")]
    if data_format >= 2:
        activity = {"activity_type": {"name": "Act"}, "start_to_close_timeout": "600s"}
        for name in ("alone", "Terminate", "Reset"):
            s.rpc("StartActivityExecution", {**activity, "activity_id": name, "task_queue": {"name": s.id(name)}})
            polls.append(("Activity", name))
    time.sleep(FLUSH_SECONDS)
    with cluster.frozen(2, 3):
        calls = [s.cancellable(f"Poll{kind}TaskQueue", task_queue={"name": s.id(queue)}) for kind, queue in polls]
        time.sleep(0.5)
        pause = s.background("PauseActivity", {"execution": s.execution("paused"), "id": "a1"})
        for verb in ("Terminate", "Reset") if data_format >= 2 else ():
            s.background(f"{verb}ActivityExecution", {"activity_id": verb})
        for call in calls:
            call.cancel()
        time.sleep(0.3)
    assert s.join(pause).ok
    time.sleep(2 * FLUSH_SECONDS)
    s.complete_activity(s.poll_activity("plain"))


def keys_and_limits(cluster, s):
    cluster.operate("key", "create", "kept", "--permission", "default:write,temporal-system:read", "--expires", "90d")
    cluster.operate("key", "create", "revoked", "--permission", "default:admin")
    row = next(line for line in cluster.operate("key", "list").splitlines() if "revoked" in line)
    cluster.operate("key", "revoke", re.split(r"\s+", row.strip())[0])
    limits = ["namespace", "limits", s.namespace]
    cluster.operate(*limits, "--open-workflows", "1000", "--requests", "500", "--pollers", "50")
    cluster.operate(*limits, "--stored-bytes", "1GiB", "--request-bytes", "1MiB", "--requests", "0")
    workflow(s, complete_workflow())


def recover(cluster):
    cluster.stop(*cluster.processes)
    cluster.configure(1, "")
    cluster.run("cluster", "recover", "--config", cluster.config(1), "--yes")
    cluster.start(1)


def open_family(s):
    """Starts a parent with children, an activity and a timer. `close_family` continues it."""
    children = [start_child(s, f"child-{number}") for number in range(3)]
    workflow(s, *children, schedule_activity(s), start_timer(after="3600s"), memo={"fields": {}})
    time.sleep(1)
    answer(s)


def close_family(s):
    answer(s, complete_workflow(), name="child-0")
    s.complete_activity(s.poll_activity())
    answer(s, complete_workflow())
