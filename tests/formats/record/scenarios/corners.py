"""Branches of the core that the other scenarios do not reach."""

from chain import answer, begin, cancel_workflow, continue_as_new, reset, start_child, workflow
from child import cancel_external, signal_external
from golden import b64, complete_workflow, fail_workflow, failure, payloads, scenario, schedule_activity, start_timer
from nexus import receiver
from resets import last_completed_task
from rules import INLINE, accept_and_complete, answer_updates, operate, update
from update import update_with_start


@scenario
def reset_repeats_unanswered_messages(s):
    """The inline task starts before any message is answered, and the reset returns to it."""
    begin(s, "other")
    begin(s)
    task = s.poll("wf")
    commands = [signal_external(s, "other"), cancel_external(s, "other"), start_child(s)]
    started = s.complete(task, *commands, **INLINE).workflow_task.started_event_id
    priority = {"workflow_execution_options": {"priority": {"priority_key": 1}}, "update_mask": "priority"}
    after = [{"signal_workflow": {"signal_name": "after"}}, {"update_workflow_options": priority}]
    for _ in range(2):
        assert reset(s, started, post_reset_operations=after, request_id="once").ok
    answer(s)
    reset(s, started)


@scenario
def reset_keeps_every_end_of_a_child(s):
    children = [start_child(s, name) for name in ("fails", "cancels", "terminated")]
    workflow(s, *children, start_child(s, "times-out", workflow_run_timeout="8s"))
    answer(s)
    point = last_completed_task(s)
    answer(s, fail_workflow(), name="fails")
    s.cancel("cancels")
    answer(s, cancel_workflow(), name="cancels")
    s.terminate("terminated")
    s.sleep(3)
    reset(s, point)


@scenario
def reset_of_a_reset_with_updates(s):
    workflow(s)
    update(s)
    answer_updates(s, accept_and_complete)
    reset(s)
    answer_updates(s, accept_and_complete)
    reset(s, 3)


@scenario(flags=("fast",))
def many_runs_and_many_resets(s):
    first = workflow(s, continue_as_new())
    for number in range(40):
        s.signal("wf", "in-run", number)
        answer(s, continue_as_new(), binary_checksum=f"build-{number}")
    s.sleep(1.2)
    reset(s, run=first)
    short = workflow(s, name="short")
    for _ in range(18):
        reset(s, name="short", run=short)


@scenario
def starts_attach_to_a_running_workflow(s):
    url, _ = receiver()
    workflow(s)
    link = {"workflow_event": {"namespace": "n", "workflow_id": "w", "run_id": "r"}}
    options = {"attach_request_id": True, "attach_completion_callbacks": True, "attach_links": True}
    attach = {"workflow_id_conflict_policy": 2, "on_conflict_options": options, "links": [link]}
    begin(s, completion_callbacks=[{"nexus": {"url": url}}], **attach)
    s.signal()
    task = s.poll("wf")
    begin(s, **attach)
    s.start(completion_callbacks=[{"nexus": {"url": url}}] * 32, **attach)
    s.complete(task)
    reset(s)
    answer(s, complete_workflow("done"))


@scenario
def update_with_start_replaces_a_run(s):
    workflow(s)
    s.background("ExecuteMultiOperation", update_with_start(s, start={"workflow_id_conflict_policy": 3}), timeout=8)
    task = s.poll()
    s.answer(task, *accept_and_complete(task.messages[0]))


@scenario
def bad_binary(s):
    binaries = {"binaries": {"bad": {"reason": "a bug", "operator": "ops"}}}
    s.rpc("UpdateNamespace", {"config": {"bad_binaries": binaries}})
    begin(s)
    answer(s, start_timer(), binary_checksum="bad")
    s.rpc("UpdateNamespace", {"delete_bad_binary": "bad"})
    answer(s, binary_checksum="bad")


@scenario
def task_too_large_for_grpc(s):
    begin(s)
    s.fail_task(s.poll("wf"), "WORKFLOW_TASK_FAILED_CAUSE_GRPC_MESSAGE_TOO_LARGE")


@scenario
def activity_failures_and_options(s):
    workflow(s, schedule_activity(s, start_to_close_timeout="60s"))
    failed = {"failure": failure(), "last_heartbeat_details": payloads("so far")}
    s.rpc("RespondActivityTaskFailed", {"task_token": b64(s.poll_activity().task_token), **failed})
    policy = {"backoff_coefficient": 3, "maximum_interval": "9s", "maximum_attempts": 5}
    options = {"retry_policy": policy, "priority": {"fairness_key": "k", "fairness_weight": 2}}
    for mask in ("retryPolicy.backoffCoefficient,priority.fairnessKey", "retryPolicy,priority", "startToCloseTimeout"):
        operate(s, "UpdateActivityOptions", activity_options=options, update_mask=mask)
    operate(s, "PauseActivity")
    operate(s, "UnpauseActivity", reset_heartbeat=True)
    s.rpc("ResetActivity", {"execution": s.execution(), "match_all": True})


@scenario
def other_namespace(s):
    s.rpc("RegisterNamespace", {"namespace": s.id("ns"), "workflow_execution_retention_period": "86400s"})
    other = {"namespace": s.id("ns")}
    workflow(s, start_child(s, parent_close_policy=3, **other))
    answer(s, signal_external(s, **other), cancel_external(s, **other))
    answer(s, complete_workflow())
    s.rpc("UpdateNamespace", {**other, "update_info": {"state": "NAMESPACE_STATE_DEPRECATED"}})
