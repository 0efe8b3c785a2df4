"""Work that does not fit into the smallest budget of a log entry, which record.py sets."""

from chain import answer, reset, workflow
from golden import command, payload, payloads, scenario, start_timer
from limits import marker
from resets import last_completed_task
from schedule import create, make


def timers(numbers):
    return [start_timer(f"t{number}", "86400s") for number in numbers]


@scenario
def too_many_commands(s):
    workflow(s, *timers(range(2500)))


@scenario
def reset_and_close_in_several_entries(s):
    workflow(s)
    for first in range(0, 1600, 400):
        s.signal()
        answer(s, *timers(range(first, first + 400)), marker(300_000))
    s.signal()
    answer(s)
    assert reset(s, last_completed_task(s)).ok
    s.terminate()


@scenario
def memo_of_many_fields(s):
    workflow(s)
    for first in range(0, 2400, 600):
        memo = {"fields": {f"f{number}": payload(0) for number in range(first, first + 600)}}
        s.signal()
        answer(s, command("MODIFY_WORKFLOW_PROPERTIES", {"upserted_memo": memo}))


@scenario
def buffered_signals_of_many_parts(s):
    workflow(s)
    s.signal()
    s.poll("wf")
    for _ in range(3):
        assert s.signal(input=payloads(*[0] * 300)).ok


@scenario
def schedule_whose_times_are_excluded(s):
    always = {"hour": "*", "minute": "*", "second": "0"}
    create(s, make(s, {"interval": [{"interval": "60s"}], "exclude_calendar": [always]}))
