"""Steps with entries on which the node panics, so that it refuses them and quarantines their subjects."""

import time

from chain import answer, begin, start_child, workflow
from child import cancel_external, signal_external
from golden import complete_workflow, start_timer
from schedule import create, make
from standalone import start_activity

# For a session with the name "held" (src/raft/binary.rs).
PANICS = "Tick:held-due*;Deliver:held-addressed*;StartWorkflow:held-unstarted;CompleteWorkflowTask:held-answered"


def provoke(s):
    for name in ("due", "due-discarded", "due-terminated", "due-deleted"):
        workflow(s, start_timer(), start_timer("later", "6s"), name=name)
    start_activity(s, "due-activity", schedule_to_close_timeout="1s")
    limited = {"limited_actions": True, "remaining_actions": 1}
    create(s, make(s, {"interval": [{"interval": "3s"}]}, state=limited, workflow_id="scheduled"), "due-schedule")
    assert not s.start("unstarted").ok
    workflow(s, complete_workflow(), name="answered")
    begin(s, "addressed")
    signals = [signal_external(s, name) for name in ("due", "due-discarded", "due-terminated", "addressed")]
    workflow(s, *signals, cancel_external(s, "due"), start_child(s, "addressed-child"))
    assert not s.signal("due").ok
    assert s.terminate("due-terminated").ok
    assert s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution("due-deleted")}).ok


def release(cluster, s):
    discarded = [s.id("due-discarded"), "--namespace", s.namespace]
    cluster.operate("quarantine", "release", *discarded, "--discard-messages", "--yes")
    cluster.operate("quarantine", "release", "--all")
    answer(s, complete_workflow(), name="due")
    time.sleep(3)
