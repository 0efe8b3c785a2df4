"""Changes of a worker deployment while tasks wait and workflows are pinned."""

from chain import reset
from deployment import AUTO, current, set_ramping, turn, worker
from golden import complete_workflow, scenario, schedule_activity
from standalone import start_activity


@scenario
def waiting_tasks_move(s):
    worker(s, "b1", "b2")
    worker(s, "b1", "b2", kind="Activity")
    current(s, "b1")
    s.start()
    turn(s, "b1", schedule_activity(s), behavior=AUTO)
    start_activity(s)
    for number in range(6):
        s.start(f"waits-{number}")
    set_ramping(s, "b2", 50)
    current(s, "b2")
    current(s, "")


@scenario
def drained_version_is_pinned_again(s):
    worker(s, "b1", "b2")
    current(s, "b1")
    s.start()
    turn(s, "b1")
    current(s, "b2")
    s.signal()
    turn(s, "b1", complete_workflow())
    s.sleep(5)
    reset(s, 8)
    s.sleep(5)
