"""Resets along chains, and runs that close with everything still pending."""

from chain import answer, begin, cancel_workflow, continue_as_new, current, reset, start_child, workflow
from child import cancel_external, signal_external
from golden import complete_workflow, fail_workflow, payloads, scenario, schedule_activity, start_timer
from nexus import receiver
from rules import accept_and_complete, answer_updates, update

POLICIES = ("TERMINATE", "ABANDON", "REQUEST_CANCEL")


def everything(s, name):
    """Commands that leave an activity, a timer and a child of each policy pending."""
    children = [
        start_child(s, f"{name}-{policy}", parent_close_policy=f"PARENT_CLOSE_POLICY_{policy}") for policy in POLICIES
    ]
    return [schedule_activity(s, queue=name), start_timer(after="600s"), *children]


def last_completed_task(s, name="wf", run=""):
    events = s.history(name, run)
    return max(event.event_id for event in events if event.HasField("workflow_task_completed_event_attributes"))


@scenario
def first_run_of_a_long_chain(s):
    """Signals and updates of all later runs are applied again."""
    first = workflow(s, *everything(s, "wf"))
    answer(s)
    point = last_completed_task(s)
    for number in range(3):
        update(s, f"u{number}")
        answer_updates(s, accept_and_complete)
        s.signal("wf", "in-run", number)
        answer(s, continue_as_new(input=payloads(number)))
        answer(s, start_child(s, f"child-{number}"))
        answer(s)
    s.signal("wf", "last")
    reset(s, point, run=first)
    answer(s)
    second = current(s)
    reset(s, 4, run=first, reset_reapply_exclude_types=["RESET_REAPPLY_EXCLUDE_TYPE_UPDATE"])
    reset(s, last_completed_task(s, run=second), run=second)
    answer(s, complete_workflow())


@scenario
def after_children_have_closed(s):
    workflow(s, *everything(s, "wf"))
    answer(s, fail_workflow())
    answer(s, continue_as_new(), name="wf-ABANDON")
    answer(s, complete_workflow("late"), name="wf-ABANDON")
    begin(s, "wf-TERMINATE")
    reset(s, last_completed_task(s))
    answer(s)


@scenario
def of_a_child(s):
    workflow(s, start_child(s, retry_policy={"maximum_attempts": 2}))
    answer(s)
    first = answer(s, fail_workflow(), name="child")
    answer(s, name="child")
    reset(s, 4, "child", first)
    answer(s, complete_workflow(), name="child")


@scenario
def with_unanswered_messages(s):
    begin(s, "other")
    begin(s)
    commands = [signal_external(s, "other"), cancel_external(s, "other"), start_child(s)]
    s.complete(s.poll("wf"), *commands, force_create_new_workflow_task=True, return_new_workflow_task=True)
    reset(s, 10, post_reset_operations=[{"signal_workflow": {"signal_name": "after"}}])
    reset(s, 10)
    answer(s)


@scenario
def with_callbacks(s):
    url, _ = receiver([503, 400])
    callbacks = [{"nexus": {"url": f"{url}/{number}"}} for number in range(3)]
    first = workflow(s, continue_as_new(), completion_callbacks=callbacks)
    reset(s, run=first)
    answer(s, complete_workflow("done"))
    s.sleep(3)
    reset(s)
    s.terminate()
    s.sleep(2)


@scenario
def closing_commands_with_pending_work(s):
    closes = {
        "done": complete_workflow(),
        "fail": fail_workflow(),
        "cancel": cancel_workflow(),
        "next": continue_as_new(),
    }
    for name, close in closes.items():
        workflow(s, *everything(s, name), name=name)
        s.poll_activity(name)
        s.cancel(name)
        answer(s, close, name=name)


@scenario
def ended_from_outside_with_pending_work(s):
    ends = {
        "terminated": s.terminate,
        "deleted": lambda name: s.rpc("DeleteWorkflowExecution", {"workflow_execution": s.execution(name)}),
        "replaced": lambda name: begin(s, name, workflow_id_conflict_policy=3),
        "timed-out": lambda name: s.sleep(12),
    }
    for name, end in ends.items():
        workflow(s, *everything(s, name), name=name, workflow_run_timeout="15s")
        s.poll(name)
        s.signal(name)
        update(s, name=name)
        end(name)
