"""Exceeds each of the low limits that record.py sets."""

from chain import answer, begin, cancel_workflow, continue_as_new, reset, start_child, workflow
from child import cancel_external, signal_external
from golden import (
    accept_update,
    command,
    complete_update,
    complete_workflow,
    fail_workflow,
    payload,
    payloads,
    scenario,
    schedule_activity,
    start_timer,
)
from resets import last_completed_task
from rules import INLINE, accept_and_complete, answer_updates, update

LARGE = "x" * 1100


def marker(size=0):
    return command("RECORD_MARKER", {"marker_name": "m", "details": {"d": payloads("m" * size)}})


@scenario
def large_commands(s):
    memo = {"fields": {"m": payload(LARGE[:600])}}
    commands = [
        *(complete_workflow(LARGE), fail_workflow(LARGE), cancel_workflow(LARGE), marker(1100)),
        *(continue_as_new(input=payloads(LARGE)), continue_as_new(memo=memo), schedule_activity(s, input=[LARGE])),
        *(start_child(s, input=payloads(LARGE)), start_child(s, memo=memo), signal_external(s, "other", LARGE)),
        command("MODIFY_WORKFLOW_PROPERTIES", {"upserted_memo": memo}),
    ]
    for number, large in enumerate(commands):
        workflow(s, large, name=f"wf-{number}")


@scenario
def large_answers(s):
    workflow(s, *(schedule_activity(s, f"a{number}") for number in range(3)))
    s.complete_activity(s.poll_activity(), LARGE)
    s.heartbeat(s.poll_activity(), LARGE)
    s.fail_activity(s.poll_activity(), LARGE)
    s.fail_task(s.poll("wf"), message=LARGE)


@scenario
def large_update_result(s):
    workflow(s)
    update(s)
    answer_updates(s, lambda message: [accept_update(message), complete_update(message.protocol_instance_id, LARGE)])


@scenario
def too_much_pending(s):
    makers = {
        "activities": lambda name: schedule_activity(s, name),
        "children": lambda name: start_child(s, name),
        "signals": lambda name: signal_external(s, name),
        "cancels": lambda name: cancel_external(s, name),
    }
    for name, make in makers.items():
        workflow(s, *(make(f"{name}-{number}") for number in range(4)), name=name)


@scenario
def too_many_signals(s):
    begin(s)
    s.poll("wf")
    for _ in range(9):
        s.signal()
    workflow(s, signal_external(s, "wf"), name="sender")


@scenario
def large_buffer(s):
    begin(s)
    s.poll("wf")
    for _ in range(2):
        s.signal("wf", "large", LARGE[:900])


@scenario
def too_many_updates(s):
    workflow(s)
    for number in range(4):
        update(s, f"one-by-one-{number}")
        answer_updates(s, accept_and_complete)
    workflow(s, name="busy")
    for number in range(3):
        update(s, f"at-once-{number}", "busy")


@scenario
def long_history(s):
    """A task, a signal, a result and a timer each cross the limit."""
    workflow(s, *[marker()] * 60, name="task")
    workflow(s, *[marker()] * 56, name="signal")
    s.signal("signal", request_id="repeated")
    s.signal("signal", request_id="repeated")
    workflow(s, schedule_activity(s), *[marker()] * 54, name="result")
    s.complete_activity(s.poll_activity())
    workflow(s, start_timer(), *[marker()] * 55, name="timer")
    workflow(s, *[marker(900)] * 14, name="bytes")


@scenario
def advice_to_continue(s):
    for name, markers in {"events": [marker()] * 20, "bytes": [marker(900)] * 4}.items():
        workflow(s, *markers, name=name)
        s.signal(name)
        answer(s, name=name)


@scenario
def task_heartbeats_for_too_long(s):
    begin(s)
    answered = s.complete(s.poll("wf"), **INLINE)
    for _ in range(6):
        if answered.ok and answered.workflow_task.task_token:
            answered = s.complete(answered.workflow_task, **INLINE)


@scenario
def reset_over_the_history_limit(s):
    """The signals of the second run do not fit behind the events of the first."""
    first = workflow(s, *[marker()] * 48)
    s.signal()
    answer(s, continue_as_new())
    for _ in range(6):
        s.signal()
    reset(s, last_completed_task(s, run=first), run=first)
