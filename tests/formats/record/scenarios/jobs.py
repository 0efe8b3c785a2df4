"""The ops on standalone activities, batch operations and schedules that the golden scenarios leave out."""

from chain import answer, begin, continue_as_new, reset, workflow
from golden import complete_workflow, fail_workflow, payload, scenario, schedule_activity
from schedule import create, make, patch, trigger
from standalone import batch, batch_done, start_activity

OPTIONS = {"activity_options": {"start_to_close_timeout": "90s"}, "update_mask": "startToCloseTimeout"}


def control(s, verb, **more):
    method = "UpdateActivityExecutionOptions" if verb == "Update" else f"{verb}ActivityExecution"
    return s.rpc(method, {"activity_id": s.id("a1"), **more})


@scenario
def control_a_waiting_activity(s):
    start_activity(s, start_delay="600s")
    assert control(s, "Pause", reason="maintenance").ok
    assert control(s, "Update", **OPTIONS).ok
    assert control(s, "Reset", keep_paused=True, restore_original_options=True).ok
    assert control(s, "Unpause", jitter="2s").ok
    control(s, "Update", restore_original=True, update_mask="")
    control(s, "RequestCancel")


@scenario
def control_a_running_activity(s):
    start_activity(s, start_to_close_timeout="60s")
    task = s.poll_activity()
    s.heartbeat(task, "half")
    control(s, "Pause")
    s.fail_activity(task)
    control(s, "Unpause")
    task = s.poll_activity()
    control(s, "Reset", reset_heartbeat=True, jitter="1s")
    control(s, "Update", **OPTIONS)
    s.fail_activity(task)
    s.complete_activity(s.poll_activity())


@scenario
def batches_on_activities_of_workflows(s):
    workflow(s, schedule_activity(s))
    s.rpc("PauseActivity", {"execution": s.execution(), "id": "a1"})
    priority = {"workflow_execution_options": {"priority": {"priority_key": 2}}, "update_mask": "priority"}
    operations = {
        "update_activity_options": {"match_all": True, **OPTIONS},
        "reset_activities": {"type": "Act", "keep_paused": True, "reset_attempts": True},
        "unpause_activities": {"match_all": True, "jitter": "1s"},
        "update_workflow_options": priority,
    }
    for name, operation in operations.items():
        assert batch(s, name, executions=[s.execution()], **{f"{name}_operation": operation}).ok, name
        batch_done(s, name)


@scenario
def batches_on_standalone_activities(s):
    for name in ("cancel", "terminate", "delete"):
        for number in range(2):
            start_activity(s, f"{name}-{number}", activity_type={"name": s.id(name)})
        query = f"ActivityType = '{s.id(name)}'"
        assert batch(s, name, visibility_query=query, **{f"{name}_activities_operation": {}}).ok, name
        batch_done(s, name)


@scenario
def slow_batch_is_stopped(s):
    names = [f"wf{number}" for number in range(8)]
    for name in names:
        begin(s, name)
    executions = [s.execution(name) for name in names]
    batch(s, executions=executions, signal_operation={"signal": "slow"}, max_operations_per_second=1)
    s.sleep(1)
    assert s.rpc("StopBatchOperation", {"job_id": s.id("job"), "reason": "enough"}).ok


@scenario
def schedule_waits_for_a_chain(s):
    policies = {"overlap_policy": "SCHEDULE_OVERLAP_POLICY_BUFFER_ALL"}
    create(s, make(s, policies=policies, retry_policy={"maximum_attempts": 2}, task_queue={"name": s.id("wf")}))
    trigger(s)
    trigger(s)
    answer(s, fail_workflow())
    answer(s, continue_as_new())
    task = s.poll("wf")
    s.complete(task)
    reset(s, name=task.workflow_execution.workflow_id.removeprefix(s.id("")))
    answer(s, complete_workflow("first"))
    s.rpc(
        "DeleteWorkflowExecution", {"workflow_execution": {"workflow_id": s.poll("wf").workflow_execution.workflow_id}}
    )


@scenario
def schedule_changes_during_backfills(s):
    hourly = {"interval": [{"interval": "3600s"}], "jitter": "60s"}
    create(s, make(s, hourly, state={"paused": True}))
    for day, overlap in enumerate(range(1, 7), start=1):
        hours = {"start_time": f"2024-03-0{day}T00:00:00Z", "end_time": f"2024-03-0{day}T03:30:00Z"}
        patch(s, backfill_request=[{**hours, "overlap_policy": overlap}])
    changed = {"schedule": make(s, {"cron_string": ["@yearly"]}), "memo": {"fields": {"m": payload(1)}}}
    s.rpc("UpdateSchedule", {"schedule_id": s.id("s"), **changed})
    s.step(complete_workflow())
    patch(s, pause="enough")


@scenario
def corner_resumes_with_jitter(s):
    spec = {"interval": [{"interval": "86400s"}], "jitter": "86000s"}
    create(s, make(s, spec, state={"paused": True}))
    patch(s, unpause="now")
    attributes = {"indexed_fields": {"CustomKeywordField": payload("changed")}}
    for interval in ("600s", "3600s", "43200s"):
        changed = make(s, {"interval": [{"interval": interval}], "jitter": "86000s"})
        request = {"schedule_id": s.id("s"), "schedule": changed, "request_id": interval}
        for _ in range(2):
            s.rpc("UpdateSchedule", {**request, "search_attributes": attributes})


@scenario
def corner_long_backfills(s):
    """They have more times than may start, or wait, at once."""
    for name, overlap, hours in (("starts", 6, "01:20"), ("waits", 3, "12:00"), ("skips", 1, "23:59")):
        create(s, make(s, {"cron_string": ["* * * * *"]}, state={"paused": True}, workflow_id=s.id(name)), name)
        minutes = {"start_time": "2024-03-01T00:00:00Z", "end_time": f"2024-03-01T{hours}:00Z"}
        patch(s, name, backfill_request=[{**minutes, "overlap_policy": overlap}])
    for _ in range(2):
        patch(s, "waits", backfill_request=[{**minutes, "overlap_policy": 3}] * 60)


@scenario
def corner_pauses_after_a_timeout(s):
    create(s, make(s, policies={"pause_on_failure": True}, workflow_run_timeout="1s"))
    trigger(s)
    s.sleep(2)
