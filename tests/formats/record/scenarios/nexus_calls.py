"""Standalone Nexus operations, and the callbacks of updates and activities, which the golden scenarios leave out."""

from chain import answer, begin, continue_as_new, reset, workflow
from golden import accept_update, complete_workflow, payload, scenario, update_request
from nexus import callback_of, create, receiver, refuse, respond, schedule, started, succeed, take, worker_target
from resets import last_completed_task
from rules import accept_and_complete, answer_updates
from standalone import start_activity


def endpoint(s):
    assert create(s, {"name": s.id("ep"), "target": worker_target(s)}).ok


def operation(s, verb, name="op", **more):
    answered = s.rpc(f"{verb}NexusOperationExecution", {"operation_id": s.id(name), **more})
    assert answered.ok, answered


def start_operation(s, name="op", **more):
    operation(s, "Start", name, endpoint=s.id("ep"), service="svc", operation="op", input=payload("in"), **more)


@scenario
def retried_and_deleted(s):
    endpoint(s)
    start_operation(s)
    refuse(s, take(s), "INTERNAL")
    succeed(s, take(s))
    operation(s, "Delete")
    start_operation(s, schedule_to_close_timeout="2s")
    s.sleep(2)


@scenario
def cancelled_and_terminated(s):
    endpoint(s)
    start_operation(s)
    started(s, take(s))
    operation(s, "RequestCancel", reason="not needed")
    respond(s, take(s), "cancel_operation", {})
    operation(s, "Terminate", reason="enough")


@scenario
def completed_by_an_activity(s):
    endpoint(s)
    start_operation(s)
    task = take(s)
    started(s, task)
    assert start_activity(s, completion_callbacks=[callback_of(task)]).ok
    options = {"attach_request_id": True, "attach_completion_callbacks": True}
    callbacks = [{"nexus": {"url": receiver()[0]}}]
    assert start_activity(s, id_conflict_policy=2, on_conflict_options=options, completion_callbacks=callbacks).ok
    s.complete_activity(s.poll_activity(), "out")


@scenario
def caller_and_handler_are_reset(s):
    endpoint(s)
    workflow(s, schedule(s))
    task = take(s)
    started(s, task)
    start = {"completion_callbacks": [callback_of(task)], "request_id": "once"}
    first = workflow(s, continue_as_new(), name="handler", **start)
    begin(s, "handler", **start)
    answer(s)
    reset(s, last_completed_task(s))
    reset(s, name="handler", run=first)
    s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution("handler")})
    answer(s, complete_workflow())


@scenario
def callbacks_of_updates(s):
    url, _ = receiver([503])
    workflow(s)
    for name, messages in {"completed": accept_and_complete, "open": lambda sent: [accept_update(sent)]}.items():
        request = update_request(s, name, stage="ACCEPTED")
        request["request"].update(request_id=name, completion_callbacks=[{"nexus": {"url": url}}])
        called = s.background("UpdateWorkflowExecution", request)
        answer_updates(s, messages)
        assert s.join(called).ok
    s.terminate()
