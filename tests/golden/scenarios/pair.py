"""Every ordered pair of commands in one task: they take effect together, and nothing starts before the last is known.

There is a scenario for each first command, and in its record a line for each second command.
"""

import re
import time
import uuid

from golden import (
    accept_update,
    b64,
    command,
    complete_update,
    complete_workflow,
    fail_workflow,
    payload,
    scenario,
    schedule_activity,
    start_timer,
    update_request,
)
from temporalio.api.enums.v1 import EventType, WorkflowTaskFailedCause

ACTIVITIES = ("activity", "eager_activity")
KINDS = (
    *ACTIVITIES,
    "cancel_activity",
    "timer",
    "cancel_timer",
    "child",
    "cancel_external",
    "signal_external",
    "nexus",
    "cancel_nexus",
    "marker",
    "search_attributes",
    "memo",
    "update",
    "complete",
    "fail",
    "cancel",
    "continue_as_new",
)
# The commands that need a target, and the commands that create one for them.
TARGETS = {
    "cancel_activity": ACTIVITIES,
    "cancel_timer": ("timer",),
    "cancel_nexus": ("nexus",),
    "cancel_external": ("child",),
    "signal_external": ("child",),
}
# Answers of other workflows arrive at any time after the task, so the record ends before the first of them.
LATER = re.compile(r"^(CHILD|EXTERNAL)_WORKFLOW_|_(CHILD|EXTERNAL)_WORKFLOW_EXECUTION_FAILED$")


def call(s, method, **request):
    """A call that is not recorded and must succeed."""
    a = s.rpc(method, request, record=False)
    assert a.ok, f"{method}: {a.code} {a.message}"
    return a


def wait(done, what):
    end = time.monotonic() + 15
    while not done():
        assert time.monotonic() < end, f"gave up waiting for {what}"
        time.sleep(0.03)


def start(s, name, queue="idle"):
    """Starts a workflow and returns its first task."""
    s.at_end("TerminateWorkflowExecution", {"workflow_execution": s.execution(name)})
    return call(
        s,
        "StartWorkflowExecution",
        workflow_id=s.id(name),
        workflow_type={"name": "Golden"},
        task_queue={"name": s.id(queue)},
        workflow_task_timeout="60s",
        request_eager_execution=True,
    ).eager_workflow_task


def respond(s, task, commands, **more):
    return s.rpc(
        "RespondWorkflowTaskCompleted", {"task_token": b64(task.task_token), "commands": commands, **more}, record=False
    )


def schedule_nexus(s, service="svc"):
    return command("SCHEDULE_NEXUS_OPERATION", {"endpoint": s.id("ep"), "service": service, "operation": "op"})


def create_endpoint(s):
    """An endpoint without a worker. A command that is refused either way tells when the whole server knows it."""
    a = call(
        s,
        "CreateNexusEndpoint",
        spec={"name": s.id("ep"), "target": {"worker": {"namespace": s.namespace, "task_queue": s.id("idle")}}},
    )
    s.at_end("DeleteNexusEndpoint", {"id": a.endpoint.id, "version": 1})
    wait(
        lambda: "not found" not in respond(s, start(s, uuid.uuid4().hex), [schedule_nexus(s, "s" * 1001)]).message,
        "the endpoint",
    )


def build(s, name, kind, id, event_id=0, queue="idle"):
    """A command of workflow `name`. `id` and `event_id` identify what it creates or aims at."""
    child = {"workflow_id": s.id(f"{name}-{id}")}
    return {
        "activity": schedule_activity(s, id, queue=queue, start_to_close_timeout="600s"),
        "eager_activity": schedule_activity(
            s, id, queue=queue, start_to_close_timeout="600s", request_eager_execution=True
        ),
        "cancel_activity": command("REQUEST_CANCEL_ACTIVITY_TASK", {"scheduled_event_id": event_id}),
        "timer": start_timer(id, "600s"),
        "cancel_timer": command("CANCEL_TIMER", {"timer_id": id}),
        "child": command(
            "START_CHILD_WORKFLOW_EXECUTION",
            {**child, "workflow_type": {"name": "Child"}, "task_queue": {"name": s.id("idle")}},
        ),
        "cancel_external": command(
            "REQUEST_CANCEL_EXTERNAL_WORKFLOW_EXECUTION", {**child, "child_workflow_only": True}
        ),
        "signal_external": command(
            "SIGNAL_EXTERNAL_WORKFLOW_EXECUTION",
            {"execution": child, "signal_name": "hello", "child_workflow_only": True},
        ),
        "nexus": schedule_nexus(s),
        "cancel_nexus": command("REQUEST_CANCEL_NEXUS_OPERATION", {"scheduled_event_id": event_id}),
        "marker": command("RECORD_MARKER", {"marker_name": id}),
        "search_attributes": command(
            "UPSERT_WORKFLOW_SEARCH_ATTRIBUTES",
            {"search_attributes": {"indexed_fields": {"CustomKeywordField": payload(s.id(id))}}},
        ),
        "memo": command("MODIFY_WORKFLOW_PROPERTIES", {"upserted_memo": {"fields": {id: payload(1)}}}),
        "update": command("PROTOCOL_MESSAGE", {"message_id": id}),
        "complete": complete_workflow(),
        "fail": fail_workflow(),
        "cancel": command("CANCEL_WORKFLOW_EXECUTION", {}),
        "continue_as_new": command("CONTINUE_AS_NEW_WORKFLOW_EXECUTION", {}),
    }[kind]


def prepare(s, name, earlier, update, own_queue):
    """Returns the pair's task and its queue, after a task with the `earlier` commands. `update`: it brings one."""
    polled = update or "child" in earlier
    queue = name if polled or own_queue else "idle"
    task = start(s, name, queue)
    if not earlier and not update:
        return task, queue
    a = respond(
        s,
        task,
        [build(s, name, kind, "earlier") for kind in earlier],
        force_create_new_workflow_task="child" not in earlier,
        return_new_workflow_task=not polled,
    )
    assert a.ok, a.message
    if update:
        wait(
            lambda: s.history(name, record=False)[-1].HasField("workflow_task_scheduled_event_attributes"),
            "the next task",
        )
        s.background("UpdateWorkflowExecution", update_request(s, name=name, stage="ACCEPTED"))
        s.update_admitted(name=name)
    return s.poll(queue, record=False) if polled else a.workflow_task, queue


def waiting_poll(s, queue):
    task_queue = {"name": s.id(queue)}
    poll = s.background("PollActivityTaskQueue", {"task_queue": task_queue})
    wait(
        lambda: call(s, "DescribeTaskQueue", task_queue=task_queue, task_queue_type="TASK_QUEUE_TYPE_ACTIVITY").pollers,
        "the poll",
    )
    return poll


def got_a_task(s, name, poll, due):
    """Whether the poll got an activity of the pair. If none is `due`, another workflow's activity ends the poll."""
    if not due and not poll.done():
        respond(s, start(s, f"{name}-release"), [schedule_activity(s, queue=name)])
    return poll.result().workflow_execution.workflow_id == s.id(name)


def events_after(s, name, task):
    kinds = []
    for event in s.history(name, task.workflow_execution.run_id, record=False)[task.started_event_id :]:
        kind = EventType.Name(event.event_type).removeprefix("EVENT_TYPE_")
        if LATER.search(kind):
            break
        if cause := event.workflow_task_failed_event_attributes.cause:
            kind += f"({WorkflowTaskFailedCause.Name(cause).removeprefix('WORKFLOW_TASK_FAILED_CAUSE_')})"
        kinds.append(kind)
    return kinds


def outcome(s, first, second, waiting):
    """Answers a task of a new workflow with two commands, and says in one line what came of it."""
    name = f"{first}-{second}" + ("-waiting" if waiting else "")
    aims_at_first = first in TARGETS.get(second, ())
    earlier = [] if aims_at_first else sorted({TARGETS[kind][0] for kind in (first, second) if kind in TARGETS})
    # The backlog that other pairs leave on the shared queue must not decide whether an activity starts.
    own_queue = first in ACTIVITIES or second in ACTIVITIES
    task, queue = prepare(s, name, earlier, "update" in (first, second), own_queue)
    commands, messages = [], []
    for id, kind in (("first", first), ("second", second)):
        if kind == "update":  # one accepts the update, another completes it
            messages.append(complete_update(s.id("u1"), "done") if messages else accept_update(task.messages[0]))
            commands.append(build(s, name, kind, messages[-1]["id"]))
        elif kind not in TARGETS:
            commands.append(build(s, name, kind, id, queue=queue))
        elif aims_at_first:
            commands.append(build(s, name, kind, "first", task.started_event_id + 2))
        else:  # the commands of a workflow's first task begin at event 5
            commands.append(build(s, name, kind, "earlier", 5 + earlier.index(TARGETS[kind][0])))
    poll = waiting_poll(s, queue) if waiting else None

    a = respond(s, task, commands, messages=messages)
    if a.ok:
        parts = ["ok", *(f"eager task {t.activity_id}" for t in a.activity_tasks)]
    else:
        parts = [f"{a.code}: {a.message.replace(s.id(''), '$')}"]
    if poll:
        state = call(s, "DescribeWorkflowExecution", execution=s.execution(name))
        unstarted = [
            p for p in state.pending_activities if p.activity_id != "earlier" and not p.HasField("last_started_time")
        ]
        due = unstarted and not state.workflow_execution_info.HasField("close_time")
        parts.append("poll got a task" if got_a_task(s, name, poll, due) else "poll got nothing")
    return " | ".join([*parts, " ".join(events_after(s, name, task)) or "no events"])


def register(first):
    def run(s):
        create_endpoint(s)
        s.note("no poll", {second: outcome(s, first, second, waiting=False) for second in KINDS})
        s.note(
            "poll waiting",
            {
                second: outcome(s, first, second, waiting=True)
                for second in (KINDS if first in ACTIVITIES else ACTIVITIES)
            },
        )

    run.__name__ = f"{first}_first"
    run.__doc__ = f"The command `{first}` takes effect together with the one that follows it, or neither does."
    scenario(run, timeout=120)


for kind in KINDS:
    register(kind)
