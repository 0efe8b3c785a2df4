"""Reaches the rules that differ between formats (src/statemachine/format.rs). Calls may be refused in some formats."""

from chain import answer, begin, continue_as_new, start_child, workflow
from golden import (
    accept_update,
    b64,
    command,
    complete_update,
    complete_workflow,
    fail_workflow,
    payload,
    reject_update,
    scenario,
    schedule_activity,
    start_timer,
    update_request,
)
from update import update_with_start

NULL = {"metadata": {"encoding": b64("binary/null")}}
INLINE = {"force_create_new_workflow_task": True, "return_new_workflow_task": True}


def update(s, update_id="u", name="wf"):
    """Sends an update without waiting for its answer."""
    s.background("UpdateWorkflowExecution", update_request(s, update_id, name=name, stage="ACCEPTED"), timeout=8)
    s.sleep(1.2)


def operate(s, method, **more):
    return s.rpc(method, {"execution": s.execution(), "id": "a1", **more})


def answer_updates(s, respond, name="wf"):
    """Answers the first update of the next task, if the format gives it a task."""
    task = s.poll(name, timeout=3)
    if task.ok and task.messages:
        s.answer(task, *respond(task.messages[0]))


def accept_and_complete(message):
    return [accept_update(message), complete_update(message.protocol_instance_id, "done")]


@scenario
def null_memo_fields(s):
    memo = {"fields": {"null": NULL, "json": payload(None), "text": payload("x")}}
    only_null = {"fields": {"null": NULL}}
    workflow(s, start_child(s, memo=memo), memo=memo)
    answer(s, continue_as_new(memo=only_null))
    begin(s, "empty", memo=only_null)


@scenario(flags=("fast",))
def run_gap_after_a_start_delay(s):
    workflow(s, continue_as_new(), workflow_start_delay="2s")
    answer(s, continue_as_new())
    answer(s, continue_as_new(backoff_start_interval="0.2s"))
    answer(s, complete_workflow())


@scenario
def attribute_types(s):
    typed = payload("word")
    typed["metadata"]["type"] = b64("Keyword")
    cases = {"typed": {"CustomTextField": typed}, "single": {"CustomKeywordListField": payload("one")}}
    for name, fields in cases.items():
        attributes = {"search_attributes": {"indexed_fields": fields}}
        begin(s, f"{name}-upsert")
        answer(s, command("UPSERT_WORKFLOW_SEARCH_ATTRIBUTES", attributes), name=f"{name}-upsert")
        workflow(s, start_child(s, f"{name}-child", **attributes), name=f"{name}-parent")
        workflow(s, continue_as_new(**attributes), name=f"{name}-continued")
        s.start(name, **attributes)


@scenario
def tasks_keep_failing(s):
    begin(s)
    for _ in range(7):
        s.fail_task(s.poll("wf"))
    answer(s)


@scenario
def tasks_keep_timing_out(s):
    begin(s, workflow_task_timeout="1s")
    for _ in range(6):
        s.poll("wf", timeout=30)
    s.signal()


@scenario
def paused_activities(s):
    other = schedule_activity(s, "a2", queue="idle", activity_type={"name": "Other"})
    workflow(s, schedule_activity(s), other)
    task = s.poll_activity()
    operate(s, "PauseActivity")
    operate(s, "PauseActivity", id="a2")
    s.rpc("PauseWorkflowExecution", {"workflow_id": s.id("wf"), "reason": "maintenance"})
    s.complete_activity(task)
    s.rpc("UnpauseWorkflowExecution", {"workflow_id": s.id("wf")})
    operate(s, "ResetActivity", id="a2")


@scenario
def close_after_cancelling_an_activity(s):
    cancel = command("REQUEST_CANCEL_ACTIVITY_TASK", {"scheduled_event_id": 5})
    for name, close in {"completes": complete_workflow(), "fails": fail_workflow(), "next": continue_as_new()}.items():
        workflow(s, schedule_activity(s), name=name, retry_policy={"maximum_attempts": 2})
        s.signal(name)
        answer(s, cancel, close, name=name)


@scenario
def signal_after_a_refused_close(s):
    begin(s)
    task = s.poll("wf")
    s.signal()
    s.complete(task, complete_workflow())
    task = s.poll("wf")
    s.signal()
    s.fail_task(task)
    s.poll("wf")
    s.signal()


@scenario
def sticky_queue_without_a_worker(s):
    queue = {"name": s.id("sticky"), "kind": "TASK_QUEUE_KIND_STICKY", "normal_name": s.id("wf")}
    begin(s)
    answer(s, sticky_attributes={"worker_task_queue": queue, "schedule_to_start_timeout": "4s"})
    s.signal()
    s.sleep(6)
    answer(s)


@scenario
def internal_task_queue(s):
    queue = {"task_queue": {"name": "temporal-sys-per-ns-tq"}}
    workflow(s, schedule_activity(s, **queue), name="activity")
    workflow(s, start_child(s, **queue), name="parent")
    workflow(s, continue_as_new(**queue), name="continued")


@scenario
def update_in_a_start_delay(s):
    begin(s, workflow_start_delay="600s")
    update(s)
    answer_updates(s, accept_and_complete)
    begin(s, "cron", cron_schedule="0 0 1 1 *")
    update(s, name="cron")
    answer_updates(s, lambda message: [reject_update(message)], "cron")


@scenario
def update_with_start_in_a_retry_delay(s):
    workflow(s, fail_workflow(), retry_policy={"initial_interval": "600s"})
    start = {"workflow_id_conflict_policy": "WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING"}
    s.background("ExecuteMultiOperation", update_with_start(s, start=start), timeout=8)
    answer_updates(s, accept_and_complete)


@scenario
def update_without_a_worker(s):
    workflow(s)
    update(s)
    s.sleep(6)
    answer_updates(s, lambda message: [reject_update(message)])


@scenario
def closing_task_rejects_an_update(s):
    for name, close in {"completes": complete_workflow(), "next": continue_as_new()}.items():
        workflow(s, name=name)
        update(s, name=name)
        task = s.poll(name)
        s.answer(task, reject_update(task.messages[0]), then=[close])


@scenario
def answer_to_an_unsent_update(s):
    begin(s)
    task = s.poll("wf")
    update(s)
    known = {"accepted_request_message_id": f"{s.id('u')}/request", "accepted_request_sequencing_event_id": 2}
    body = {"@type": "type.googleapis.com/temporal.api.update.v1.Acceptance", **known}
    s.answer(task, {"id": "accepted", "protocol_instance_id": s.id("u"), "body": body})


@scenario
def malformed_update_messages(s):
    fields = ["accepted_request_message_id", "accepted_request_sequencing_event_id", "meta", "outcome"]
    for field in fields:
        workflow(s, name=field)
        update(s, name=field)
        task = s.poll(field)
        messages = accept_and_complete(task.messages[0])
        for message in messages:
            message["body"].pop(field, None)
        s.answer(task, *messages)


@scenario
def update_outlives_task_heartbeats(s):
    workflow(s)
    update(s)
    task = s.poll("wf")
    following = s.complete(task, start_timer(after="600s"), **INLINE).workflow_task
    s.answer(following, *accept_and_complete(task.messages[0]))


@scenario
def heartbeat_of_another_identity(s):
    workflow(s, schedule_activity(s))
    task = s.poll_activity()
    s.rpc("RecordActivityTaskHeartbeat", {"task_token": b64(task.task_token), "identity": "another"})
    s.fail_activity(task)


@scenario
def restore_options_with_an_empty_mask(s):
    workflow(s, schedule_activity(s))
    options = {"start_to_close_timeout": "30s"}
    operate(s, "UpdateActivityOptions", activity_options=options, update_mask="startToCloseTimeout")
    operate(s, "UpdateActivityOptions", restore_original=True, update_mask="")
