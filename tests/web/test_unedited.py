"""Saving a form keeps what was not edited, byte for byte. Schedules and workflows are generated from seeds."""

import random

import pytest
from playwright.sync_api import expect
from steps import NAMESPACE, link, new_id
from temporalio.api.common.v1 import Payload, WorkflowExecution
from temporalio.api.workflowservice import v1 as service

TEXTS = [
    "plain",
    " spaces ",
    "two\nlines",
    "cr\r\nlf\r",
    "\u202eright\t\x01",
    "é 東京 🎉",
    '<b>"&amp;',
    "a # b",
    "+%20",
]
JSON = [
    b"25000000000000000001",
    b'{"z": 19.90,\r\n  "a": 0.1234567890123456789}',
    b'{"score":NaN}',
    b' "\\u00e9" ',
    '"\u202e \u0085"'.encode(),
    b"null",
    b"",
    b"1 2",
    b"\xff",
]
CRON = ["0 9 * * MON-FRI # books", "*/7 3,5-9/2 1 JAN * 2090", "30 0 0 1 1 * 2090", "@every 1000h/5m"]


def payload(draw):
    metadata = draw.choice(
        [{"encoding": b"json/plain"}] * 6
        + [{"encoding": b"json/protobuf", "messageType": b"a.B"}, {"encoding": b"binary/plain"}, {}]
    )
    return Payload(metadata=metadata, data=draw.choice(JSON))


def fill_workflow(draw, workflow):
    """Sets the fields that the request to start a workflow and the action of a schedule have in common."""
    workflow.workflow_id = new_id(draw.choice(TEXTS)) + draw.choice(["", " "])
    workflow.workflow_type.name = draw.choice(TEXTS)
    workflow.task_queue.name = "none" + draw.choice(TEXTS) + "!"
    workflow.input.payloads.extend(payload(draw) for _ in range(draw.randint(1, 3)))
    workflow.workflow_execution_timeout.FromNanoseconds(draw.randint(10**15, 10**16))
    workflow.workflow_run_timeout.FromSeconds(draw.randint(10**4, 10**5))
    workflow.workflow_task_timeout.FromSeconds(draw.randint(1, 60))
    workflow.retry_policy.maximum_attempts = draw.randint(1, 9)
    workflow.memo.fields[draw.choice(TEXTS)].CopyFrom(payload(draw))
    workflow.header.fields["trace"].CopyFrom(payload(draw))
    workflow.user_metadata.summary.CopyFrom(payload(draw))
    workflow.priority.priority_key = draw.randint(1, 5)
    customer = Payload(metadata={"encoding": b"json/plain"}, data=b'"Ada"')
    workflow.search_attributes.indexed_fields["Customer"].CopyFrom(customer)


@pytest.mark.parametrize("seed", range(12))
def test_a_schedule_is_saved_as_it_was(page, cluster, seed):
    draw, which = random.Random(seed), {"namespace": "default", "schedule_id": new_id("kept")}
    request = service.CreateScheduleRequest(request_id="1", **which)
    spec, state, policies = request.schedule.spec, request.schedule.state, request.schedule.policies
    fill_workflow(draw, request.schedule.action.start_workflow)
    spec.cron_string.extend(draw.sample(CRON, draw.randint(0, 3)))
    spec.calendar.add(hour="4", year="2090", comment=draw.choice(TEXTS))
    spec.structured_calendar.add(comment="matches nothing")
    spec.exclude_structured_calendar.add(month=[{"start": 12}])
    spec.timezone_name = draw.choice(["", "Europe/Berlin"])
    spec.start_time.FromNanoseconds(draw.randint(2 * 10**18, 3 * 10**18))
    spec.jitter.FromNanoseconds(draw.randint(0, 10**12))
    state.notes, state.paused = draw.choice(TEXTS), draw.random() < 0.5
    state.limited_actions, state.remaining_actions = draw.random() < 0.5, draw.randint(0, 3)
    policies.overlap_policy, policies.keep_original_workflow_id = draw.randint(0, 6), draw.random() < 0.5
    calls = cluster.client.workflow_service
    cluster.run(calls.create_schedule(request))

    def stored():
        return cluster.run(calls.describe_schedule(service.DescribeScheduleRequest(**which))).schedule

    expected = stored()
    for form, edits in (("#schedule", False), ("#json", False), ("#schedule", True)):
        page.goto(f"{NAMESPACE}/schedules/{which['schedule_id']}/edit")
        page.locator("#as-json summary").click()
        if edits:
            page.locator("[name=catchup]").fill("2h")
            expected.policies.catchup_window.FromSeconds(7200)
        page.locator(f"{form} button.main").click()
        expect(page.locator("#messages")).to_contain_text("Schedule saved")
        assert stored() == expected
    cluster.run(calls.delete_schedule(service.DeleteScheduleRequest(**which)))


@pytest.mark.parametrize("seed", range(12))
def test_a_workflow_is_started_again_as_it_was(page, cluster, seed):
    request, calls = service.StartWorkflowExecutionRequest(namespace="default"), cluster.client.workflow_service
    fill_workflow(random.Random(seed), request)
    cluster.run(calls.start_workflow_execution(request))

    def ended():
        """Terminates the latest run, and returns its first event without what differs between any two runs."""
        run = WorkflowExecution(workflow_id=request.workflow_id)
        asked = service.GetWorkflowExecutionHistoryRequest(namespace="default", execution=run)
        event = cluster.run(calls.get_workflow_execution_history(asked)).history.events[0]
        cluster.run(cluster.client.get_workflow_handle(request.workflow_id).terminate())
        started = event.workflow_execution_started_event_attributes
        for field in ("original_execution_run_id", "first_execution_run_id", "workflow_execution_expiration_time"):
            started.ClearField(field)
        started.identity = ""
        return started, event.user_metadata

    first = ended()
    page.goto(link(request.workflow_id))
    page.get_by_role("link", name="Start again").click()
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.locator("#messages")).to_contain_text("The workflow has started")
    assert ended() == first
