"""Reaches the rules of format 3 that need only requests. Calls may be refused in earlier formats."""

from chain import answer, begin, continue_as_new, reset, start_child, workflow
from child import signal_external
from golden import command, complete_workflow, payload, scenario, schedule_activity, update_request
from jobs import OPTIONS, control
from resets import last_completed_task
from rules import NULL, accept_and_complete, answer_updates
from schedule import create, make, patch
from standalone import batch, batch_done, start_activity

CONTEXT = {"propagated_nexus_serialization_context": {"endpoint": "shop", "service": "orders", "operation": "pay"}}
# `update_queue_concurrency_limit { concurrency_limit { concurrent_tasks: 1 } }`, which the Python SDK does not know.
ONE_TASK_AT_ONCE = bytes.fromhex("4a040a020801")


def delete(s, name="wf", run=""):
    s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution(name, run)})


@scenario
def cron_intervals(s):
    s.start("fraction", cron_schedule="@every 4.1m")
    s.start("centuries", cron_schedule="@every 2500000h", workflow_execution_timeout="3600s")


@scenario
def memo_updated_to_null(s):
    nulls = {"upserted_memo": {"fields": {"json": payload(None), "binary": NULL}}}
    memo = {"fields": {"json": payload(1), "binary": payload(2)}}
    workflow(s, command("MODIFY_WORKFLOW_PROPERTIES", nulls), memo=memo)


@scenario
def names_in_commands(s):
    for name, queue in {"long": "q" * 1001, "reserved": "/_sys/q"}.items():
        workflow(s, schedule_activity(s, task_queue={"name": queue}), name=f"{name}-activity")
        workflow(s, continue_as_new(task_queue={"name": queue}), name=f"{name}-continued")
    workflow(s, start_child(s, cron_schedule="0," * 500 + "0 0 1 1 *"))


@scenario
def worker_claims_a_reset(s):
    begin(s)
    s.fail_task(s.poll("wf"), "WORKFLOW_TASK_FAILED_CAUSE_RESET_WORKFLOW")
    answer(s, complete_workflow())


@scenario
def reset_retried_after_another_run(s):
    workflow(s)
    reset(s, request_id="once")
    answer(s, continue_as_new())
    answer(s)
    reset(s, request_id="once")


@scenario
def reset_inside_an_activity(s):
    """The activity's two events follow a task that is scheduled, but not started."""
    workflow(s, schedule_activity(s))
    task = s.poll_activity()
    s.signal()
    s.complete_activity(task)
    answer(s)
    ends = [event for event in s.history() if event.HasField("activity_task_completed_event_attributes")]
    reset(s, ends[0].event_id)


@scenario
def reset_with_deleted_runs(s):
    first = workflow(s, *(start_child(s, name, parent_close_policy=2) for name in ("deleted", "late")))
    answer(s)
    point = last_completed_task(s)
    s.terminate()
    delete(s, "deleted")
    reset(s, point)
    delete(s, run=first)
    answer(s, complete_workflow(), name="late")


@scenario
def reset_ends_the_child_of_another(s):
    first = workflow(s, complete_workflow(), name="child")
    workflow(s, start_child(s))
    answer(s, name="child")
    reset(s, name="child", run=first)


@scenario
def many_messages_to_one_workflow(s):
    begin(s, "other")
    workflow(s, *[signal_external(s, "other")] * 12)


@scenario
def serialization_context(s):
    workflow(s, continue_as_new(), **CONTEXT)
    answer(s)
    request = update_request(s)
    request["request"].update(CONTEXT)
    s.background("UpdateWorkflowExecution", request, timeout=8)
    answer_updates(s, accept_and_complete)
    start_activity(s, **CONTEXT)


@scenario
def queue_concurrency(s):
    api, stub = s.target.service("UpdateTaskQueueConfig")
    request = api.UpdateTaskQueueConfigRequest(namespace=s.namespace, task_queue=s.id("q"), task_queue_type=2)
    request.MergeFromString(ONE_TASK_AT_ONCE)
    s.note("limit", stub.UpdateTaskQueueConfig.future(request, timeout=15).code().name)
    workflow(s, schedule_activity(s), schedule_activity(s, "a2"))
    for end in (s.fail_activity, s.complete_activity, s.complete_activity):
        end(s.poll_activity())


@scenario
def commands_to_a_running_activity(s):
    start_activity(s, "eager", task_queue={"name": s.id("idle")}, request_eager_execution=True)
    start_activity(s, start_to_close_timeout="60s", heartbeat_timeout="50s")
    task = s.poll_activity()
    control(s, "Update", **OPTIONS)
    control(s, "Pause")
    control(s, "Reset", restore_original_options=True)
    s.heartbeat(task, "after the reset")
    control(s, "RequestCancel")
    s.fail_activity(task)


@scenario
def batch_ends_a_paused_chain(s):
    workflow(s, continue_as_new())
    s.rpc("PauseWorkflowExecution", {"workflow_id": s.id("wf"), "reason": "maintenance"})
    batch(s, visibility_query=f"WorkflowId = '{s.id('wf')}'", termination_operation={})
    batch_done(s)


@scenario
def catchup_window_of_zero(s):
    create(s, make(s, policies={"catchup_window": "0s"}))


@scenario
def pause_during_a_backfill(s):
    create(s, make(s, {"cron_string": ["@yearly"]}))
    years = {"start_time": "2020-01-01T00:00:00Z", "end_time": "2024-01-01T00:00:00Z"}
    patch(s, backfill_request=[{**years, "overlap_policy": "SCHEDULE_OVERLAP_POLICY_BUFFER_ALL"}])
    patch(s, pause="enough")
