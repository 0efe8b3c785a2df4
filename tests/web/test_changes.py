"""A change is the one that the user meant, and happens once, whatever the page and the network do meanwhile."""

import re

import pytest
from playwright.sync_api import expect
from processes import wait_until
from steps import (
    NAMESPACE,
    WORKFLOWS,
    after_updates,
    dialog,
    expect_completed_batch,
    fill_and_send,
    link,
    new_id,
    open_dialog,
)
from temporalio.api.workflowservice.v1 import (
    DeleteWorkflowExecutionRequest,
    DescribeNamespaceRequest,
    PauseWorkflowExecutionRequest,
    PollWorkflowTaskQueueRequest,
    RegisterNamespaceRequest,
    RespondWorkflowTaskCompletedRequest,
    UnpauseWorkflowExecutionRequest,
)
from temporalio.client import Schedule, ScheduleActionStartWorkflow, ScheduleSpec, ScheduleState
from temporalio.client import WorkflowExecutionStatus as Status
from workflows import Long, Order, Renewed, Restless, Wallet


def lose_answer(page, pattern, status=None):
    """Lets the next change reach the server, but not its answer the browser."""

    def lose(route):
        if "request_id=" not in (route.request.post_data or ""):
            return route.continue_()
        assert route.fetch().ok
        route.fulfill(status=status, body="") if status else route.abort()
        return page.unroute(pattern, lose)

    page.route(pattern, lose)


def wallet(page, cluster):
    handle = cluster.start(Wallet.run, None, new_id("wallet"))
    page.goto(link(handle.id))
    return handle


def test_a_button_with_the_focus_never_becomes_another(page, cluster):
    handle = cluster.start(Order.run, False, new_id("paused"))
    which = {"namespace": "default", "workflow_id": handle.id, "identity": "test"}
    service = cluster.client.workflow_service
    cluster.run(service.pause_workflow_execution(PauseWorkflowExecutionRequest(request_id="1", **which)))
    page.goto(link(handle.id))
    button = page.get_by_role("button", name="Resume").element_handle()
    button.focus()
    cluster.run(service.unpause_workflow_execution(UnpauseWorkflowExecutionRequest(request_id="2", **which)))
    expect(page.locator("h1")).to_contain_text("Running")
    assert not button.evaluate("button => button.isConnected")
    assert page.evaluate("document.activeElement === document.body")


def test_a_dialog_keeps_its_text_and_its_refusal_while_the_workflow_ends(page, cluster):
    handle = wallet(page, cluster)
    open_dialog(page, "Signal", name="deposit", input="five").click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("not JSON")
    cluster.run(handle.terminate())
    expect(page.locator("h1")).to_contain_text("Terminated")
    expect(dialog(page).get_by_role("alert")).to_contain_text("not JSON")
    expect(dialog(page).locator("[name=input]")).to_have_value("five")
    dialog(page).locator("[name=input]").fill("5")
    dialog(page).locator("button.main").click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("This run has closed meanwhile")


def test_an_open_event_stays_open(page, cluster):
    handle = wallet(page, cluster)
    page.locator("#views").get_by_role("link", name="History").click()
    page.locator("#event-1 summary").click()
    cluster.run(handle.signal(Wallet.open))
    expect(page.locator("#events")).to_contain_text("WorkflowExecutionSignaled")
    expect(page.locator("#event-1 pre")).to_be_visible()


def test_a_slow_update_shows_that_it_is_under_way_and_its_result_stays(page, cluster):
    handle = wallet(page, cluster)
    send = open_dialog(page, "Update", input="500")
    dialog(page).get_by_role("button", name="pay", exact=True).click()
    send.click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("500 is too high")
    dialog(page).locator("[name=input]").fill("50")
    send.click()
    after_updates(page)
    expect(send).to_have_attribute("aria-busy", "true")
    send.click(force=True)
    dialog(page).locator("[name=name]").press("Enter")
    cluster.run(handle.signal(Wallet.open))
    result = page.get_by_role("status")
    expect(result).to_contain_text("paid 50 " + "." * 3000)
    assert cluster.run(handle.query(Wallet.total)) == 50

    wallet(page, cluster)
    expect(result).to_have_count(0)
    page.goto(link(handle.id))
    result.get_by_role("button", name="Dismiss").click()
    page.reload()
    expect(result).to_have_count(0)


@pytest.mark.parametrize("status", [None, 504])
def test_a_signal_whose_answer_is_lost_arrives_once(page, cluster, status):
    handle = wallet(page, cluster)
    lose_answer(page, "**/change/signal", status)
    fill_and_send(page, "Signal", name="deposit", input="5")
    expect(dialog(page).get_by_role("alert")).to_contain_text("does not repeat it")
    after_updates(page)
    if status:
        page.reload()
        open_dialog(page, "Signal", name="deposit", input="5")
    dialog(page).locator("button.main").click()
    expect(page.get_by_role("status")).to_contain_text("has happened once")
    assert cluster.run(handle.query(Wallet.total)) == 5
    fill_and_send(page, "Signal", name="deposit", input="5")
    expect(page.get_by_role("status")).to_have_count(2)
    assert cluster.run(handle.query(Wallet.total)) == 10, "a change that was answered can be made again"


@pytest.mark.parametrize(("choice", "total"), [("Try that one again", 6), ("Make it a new change", 11)])
def test_after_another_change_the_user_says_whether_it_is_a_repeat(page, cluster, choice, total):
    handle = wallet(page, cluster)
    lose_answer(page, "**/change/signal")
    fill_and_send(page, "Signal", name="deposit", input="5")
    expect(dialog(page).get_by_role("alert")).to_be_visible()
    dialog(page).locator("[name=input]").fill("1")
    dialog(page).locator("button.main").click()
    expect(page.get_by_role("status")).to_have_count(1)
    fill_and_send(page, "Signal", name="deposit", input="5")
    dialog(page).get_by_role("button", name=choice).click()
    expect(page.get_by_role("status")).to_have_count(2)
    assert cluster.run(handle.query(Wallet.total)) == total


def test_a_lost_signal_does_not_hide_one_to_a_new_workflow_with_the_same_id(page, cluster):
    old = wallet(page, cluster)
    lose_answer(page, "**/change/signal")
    fill_and_send(page, "Signal", name="deposit", input="5")
    expect(dialog(page).get_by_role("alert")).to_be_visible()
    cluster.run(old.terminate())
    new = cluster.start(Wallet.run, None, old.id)
    page.goto(link(new.id))
    fill_and_send(page, "Signal", name="deposit", input="5")
    dialog(page).get_by_role("button", name="Make it a new change").click()
    expect(page.get_by_role("status")).to_contain_text("Signal sent")
    assert cluster.run(new.query(Wallet.total)) == 5


def test_a_selected_workflow_is_terminated_although_it_has_continued_as_new(page, cluster):
    handle = cluster.start(Renewed.run, None, new_id("renewed"))
    page.goto(f"{WORKFLOWS}?query={handle.id}")
    page.get_by_label("Select all rows").check()
    send = open_dialog(page, "Terminate", reason="a test")
    renew(cluster, handle)
    send.click()
    expect_completed_batch(page, cluster)
    assert cluster.run(handle.describe()).status == Status.TERMINATED


def test_all_matches_include_a_workflow_that_has_continued_but_no_new_one(page, cluster):
    handle = cluster.start(Renewed.run, None, new_id("renewed"))
    page.goto(f"{WORKFLOWS}?query=WorkflowId STARTS_WITH '{handle.id}'")
    send = open_dialog(page, "Terminate", reason="a test")
    new = cluster.start(Renewed.run, None, f"{handle.id}-new")
    renew(cluster, handle)
    renew(cluster, new)
    send.click()
    expect_completed_batch(page, cluster)
    assert [cluster.run(one.describe()).status for one in (handle, new)] == [Status.TERMINATED, Status.RUNNING]


def test_all_matches_are_those_that_matched_when_they_were_counted(page, cluster):
    name = new_id("counted")
    handles = [cluster.start(Renewed.run, None, f"{name}-{number}") for number in range(2)]
    page.goto(f"{WORKFLOWS}?query=WorkflowId STARTS_WITH '{name}' AND RunId != '{handles[1].result_run_id}'")
    send = open_dialog(page, "Terminate", reason="a test")
    for handle in handles:
        renew(cluster, handle)
    send.click()
    expect_completed_batch(page, cluster)
    assert [cluster.run(one.describe()).status for one in handles] == [Status.TERMINATED, Status.RUNNING]


def test_all_matches_get_a_signal_once_although_they_keep_continuing(page, cluster):
    name = new_id("restless")
    handles = [cluster.start(Restless.run, 0, f"{name}-{number}") for number in range(8)]
    page.goto(f"{WORKFLOWS}?query=WorkflowId STARTS_WITH '{name}'")
    open_dialog(page, "Signal", signal="count").click()
    expect_completed_batch(page, cluster)
    for handle in handles:
        cluster.run(handle.signal(Restless.end))
    assert [cluster.run(handle.result()) for handle in handles] == [1] * 8


def test_changes_without_a_request_id_succeed_when_they_are_sent_again(page, cluster):
    wallet(page, cluster)
    for action, notice in (("Terminate", "is terminated"), ("Delete", "is deleted")):
        lose_answer(page, "**/change/*")
        fill_and_send(page, action)
        expect(dialog(page).get_by_role("alert")).to_be_visible()
        dialog(page).locator("button.main").click()
        expect(page.locator("#messages")).to_contain_text(notice)


def test_a_batch_whose_answer_is_lost_runs_once(page, cluster):
    name = new_id("batch")
    handles = [cluster.start(Wallet.run, None, f"{name}-{number}") for number in range(3)]
    page.goto(f"{WORKFLOWS}?query={name}")
    lose_answer(page, "**/+change")
    fill_and_send(page, "Signal", signal="deposit", input="7")
    expect(dialog(page).get_by_role("alert")).to_be_visible()
    page.reload()
    fill_and_send(page, "Signal", signal="deposit", input="7")
    expect_completed_batch(page, cluster)
    expect(page.locator("main dl")).to_contain_text(name)
    assert [cluster.run(handle.query(Wallet.total)) for handle in handles] == [7] * 3


def test_a_selection_stands_still_and_a_deletion_names_its_number(page, cluster):
    name = new_id("held")
    for number in range(2):
        cluster.start(Order.run, False, f"{name}-{number}")
    page.goto(f"{WORKFLOWS}?query={name}")
    page.get_by_label("Select all rows").check()
    later = cluster.start(Order.run, False, f"{name}-later")
    after_updates(page)
    expect(page.locator("tbody tr")).to_have_count(2)
    expect(page.locator("[data-selected]")).to_contain_text("2 selected")
    page.get_by_label("Select all rows").uncheck()
    expect(page.locator("tbody tr")).to_have_count(3)

    send = open_dialog(page, "Delete")
    expect(send).to_have_text("Delete 3 workflows")
    expect(send).to_have_class(re.compile("drastic"))
    latest = cluster.start(Order.run, False, f"{name}-latest")
    send.click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("Reason: missing")
    assert cluster.run(later.describe()).status == Status.RUNNING
    dialog(page).locator("[name=reason]").fill("a test")
    send.click()
    expect_completed_batch(page, cluster)
    assert cluster.run(latest.describe()).status == Status.RUNNING, "it was not counted"


def test_more_matches_than_were_agreed_change_nothing(page, cluster):
    name = new_id("grown")
    handles = [cluster.start(Order.run, False, f"{name}-{number}") for number in range(2)]
    cluster.run(handles[0].terminate())
    page.goto(f"{WORKFLOWS}?query={name}&status=Terminated")
    page.get_by_role("button", name="Signal").click()
    expect(dialog(page)).to_contain_text("None of these workflows is running")
    page.keyboard.press("Escape")
    send = open_dialog(page, "Delete", reason="a test")
    cluster.run(handles[1].terminate())
    send.click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("2 workflows match now, not 1")


def test_a_workflow_that_takes_the_place_of_a_match_is_left_alone(page, cluster):
    name = new_id("swapped")
    kept, gone, unnamed = [cluster.start(Order.run, False, f"{name}-{number}") for number in range(3)]
    cluster.run(kept.terminate())
    cluster.run(gone.terminate())
    page.goto(f"{WORKFLOWS}?query={name}&status=Terminated")
    send = open_dialog(page, "Delete", reason="a test")
    delete = DeleteWorkflowExecutionRequest(namespace="default", workflow_execution={"workflow_id": gone.id})
    cluster.run(cluster.client.workflow_service.delete_workflow_execution(delete))
    cluster.run(unnamed.terminate())
    send.click()
    expect(page.locator("#messages")).to_contain_text(re.compile(f"It leaves out 1 of the 2.*{gone.id}"))
    expect_completed_batch(page, cluster)
    assert cluster.run(cluster.client.count_workflows(f"WorkflowId STARTS_WITH '{name}'")).count == 1
    assert cluster.run(unnamed.describe()).id == unnamed.id


def test_a_reset_of_all_matches_says_that_it_leaves_out_a_run_with_a_later_one(page, cluster):
    name = new_id("followed")
    first, _ = [cluster.start(Order.run, False, f"{name}-{number}") for number in range(2)]
    cluster.run(first.terminate())
    page.goto(f"{WORKFLOWS}?query={name}")
    send = open_dialog(page, "Reset", reason="a test")
    cluster.start(Order.run, False, first.id)
    send.click()
    expect(page.locator("#messages")).to_contain_text("It leaves out 1 of the 2")
    expect_completed_batch(page, cluster)


def test_resume_all_leaves_alone_what_was_paused_before(page, cluster):
    states = {"held": ScheduleState("DO NOT RESUME", paused=True), "daily": ScheduleState("for the books")}
    action = ScheduleActionStartWorkflow(Order.run, False, id="planned", task_queue="orders")
    client = cluster.in_namespace("plans")
    for name, state in states.items():
        cluster.run(client.create_schedule(name, Schedule(action, ScheduleSpec(), state=state)))
    page.goto("/everstep/namespaces/plans/schedules")
    for button, effect, notice in (("Pause all", "Pause", "paused"), ("Resume all", "Resume", "resumed")):
        send = open_dialog(page, button)
        expect(send).to_have_text(f"{effect} 1 schedule")
        send.click()
        expect(page.locator("#messages")).to_contain_text(f"1 schedule {notice}")
    assert {name: cluster.run(client.get_schedule_handle(name).describe()).schedule.state for name in states} == states


def test_a_backfill_names_the_number_of_its_starts(page, cluster):
    action = ScheduleActionStartWorkflow(Long.run, 0, id="filled", task_queue="orders")
    spec = ScheduleSpec(cron_expressions=["0 9 * * * 2020"])
    schedule = cluster.run(cluster.client.create_schedule(new_id("filled"), Schedule(action, spec)))
    page.goto(f"{NAMESPACE}/schedules/{schedule.id}")
    fill_and_send(page, "Backfill", **{"from": "2020-03-01 09:00", "to": "2020-03-03 09:00"})
    dialog(page).get_by_role("button", name="Start 3 workflows").click()
    expect(page.get_by_role("status")).to_contain_text("The backfill has started")
    wait_until(lambda: cluster.run(schedule.describe()).info.num_actions == 3)
    expect(page.locator("#recent .label")).to_have_text(["Completed"] * 3)


def test_changes_pass_a_proxy_without_tls_that_removes_the_prefix(page, cluster, nginx):
    handle = cluster.start(Wallet.run, None, new_id("plain"))
    page.goto(nginx.plain_url + link(handle.id))
    fill_and_send(page, "Signal", name="deposit", input="3")
    expect(page.get_by_role("status")).to_contain_text("Signal sent")
    assert cluster.run(handle.query(Wallet.total)) == 3


def test_a_form_without_javascript_is_sent_once(browser, cluster, nginx):
    handle = cluster.start(Wallet.run, None, new_id("bare"))
    with browser.new_context(java_script_enabled=False, ignore_https_errors=True) as context:
        page = context.new_page()
        page.goto(nginx.url + link(handle.id))
        with page.expect_request("**/change/signal") as sent:
            fill_and_send(page, "Signal", name="deposit", input="3")
        expect(page.get_by_role("status")).to_contain_text("Signal sent")
        assert context.request.post(sent.value.url, data=sent.value.post_data).ok
    assert cluster.run(handle.query(Wallet.total)) == 3


def test_refusals_name_their_cause(page, cluster):
    handle = cluster.start(Order.run, False, new_id("alone"), queue=new_id("nobody"))
    page.goto(link(handle.id))
    run = page.url
    page.goto(f"{run}/queries")
    page.get_by_role("button", name="Show the call stack").click()
    expect(page.get_by_role("alert")).to_contain_text("No worker polls the task queue nobody")

    page.goto(run)
    cluster.run(handle.terminate())
    expect(page.locator("h1")).to_contain_text("Terminated")
    assert page.request.post(f"{run}/change/delete").ok
    expect(page.locator("#stale")).to_contain_text("may have been deleted")

    action = ScheduleActionStartWorkflow(Order.run, False, id="planned", task_queue="orders")
    schedule = cluster.run(cluster.client.create_schedule(new_id("shared"), Schedule(action, ScheduleSpec())))
    page.goto(f"{NAMESPACE}/schedules/{schedule.id}/edit")
    cluster.run(schedule.pause())
    page.get_by_role("button", name="Save").first.click()
    expect(page.get_by_role("alert")).to_contain_text("somebody has changed")
    page.locator("[name=jitter]").fill("1m")
    page.get_by_label("Save my edits even if").check()
    page.get_by_role("button", name="Save").first.click()
    expect(page.locator("#messages")).to_contain_text("Schedule saved")
    saved = cluster.run(schedule.describe()).schedule
    assert saved.state.paused and saved.spec.jitter.seconds == 60


def renew(cluster, handle):
    cluster.run(handle.signal(Renewed.renew))
    wait_until(lambda: cluster.run(handle.describe()).run_id != handle.result_run_id)


def test_a_cancellation_reaches_a_workflow_that_has_continued_as_new(page, cluster):
    handle = cluster.start(Renewed.run, None, new_id("renewed"))
    page.goto(link(handle.id))
    send = open_dialog(page, "Request cancellation")
    renew(cluster, handle)
    send.click()
    expect(page.locator("#messages")).to_contain_text("Cancellation requested")
    wait_until(lambda: cluster.run(handle.describe()).status == Status.CANCELED)


def test_start_again_does_not_repeat_a_run_that_came_after_the_form(page, cluster):
    first = cluster.start(Order.run, False, new_id("again"))
    cluster.run(first.terminate())
    page.goto(link(first.id))
    page.get_by_role("link", name="Start again").click()
    expect(page.get_by_label("Workflow id")).to_have_value(first.id)
    cluster.run(cluster.start(Order.run, False, first.id).terminate())
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was started")


def test_a_reset_of_selected_rows_leaves_out_those_with_a_later_run(page, cluster):
    name = new_id("reset")
    handles = [cluster.start(Order.run, False, f"{name}-{number}") for number in range(2)]
    for handle in handles:
        cluster.run(handle.signal(Order.approve, "Ada"))
        cluster.run(handle.result())
    later = cluster.start(Order.run, False, handles[0].id)
    page.goto(f"{WORKFLOWS}?query=WorkflowId STARTS_WITH '{name}' AND ExecutionStatus = 'Completed'")
    page.get_by_label("Select all rows").check()
    send = open_dialog(page, "Reset")
    expect(dialog(page)).to_contain_text("because they have a later run: 1 of the 2 selected")
    send.click()
    expect_completed_batch(page, cluster)
    assert cluster.run(later.describe()).run_id == later.result_run_id
    assert cluster.run(handles[1].describe()).run_id != handles[1].result_run_id


def test_only_a_shorter_retention_needs_a_confirmation(page, cluster):
    namespace, calls = new_id("kept"), cluster.client.workflow_service
    request = RegisterNamespaceRequest(namespace=namespace, workflow_execution_retention_period={"seconds": 86_400})
    cluster.run(calls.register_namespace(request))

    def days():
        described = cluster.run(calls.describe_namespace(DescribeNamespaceRequest(namespace=namespace)))
        return described.config.workflow_execution_retention_ttl.ToTimedelta().days

    page.goto(f"/everstep/namespaces/{namespace}/settings")
    with page.expect_navigation():
        fill_and_send(page, "Edit", retention="30d")
    expect(page.locator("#messages")).to_contain_text("Saved")
    fill_and_send(page, "Edit", retention="2d")
    expect(page.get_by_text("Those that have closed keep their retention")).to_be_visible()
    assert days() == 30
    page.get_by_role("button", name="Shorten the retention").click()
    wait_until(lambda: days() == 2)


def test_back_leaves_no_tick_on_another_row(page, cluster):
    name = new_id("ticked")
    cluster.start(Order.run, False, f"{name}-old")
    page.goto(f"{WORKFLOWS}?query={name}")
    page.get_by_label(f"Select {name}-old").check()
    page.get_by_role("link", name=f"{name}-old").click()
    cluster.start(Order.run, False, f"{name}-new")
    page.go_back()
    expect(page.get_by_label(f"Select {name}-new")).not_to_be_checked()
    expect(page.get_by_label(f"Select {name}-old")).to_be_checked()
    page.get_by_label("Started within").select_option("1h")
    page.wait_for_url("**within=1h**")
    page.go_back()
    expect(page.get_by_label("Started within")).to_have_value("")


def test_a_workflow_that_recovers_while_the_dialog_is_open_is_left_alone(page, cluster):
    queue = new_id("mended")
    handle = cluster.start(Order.run, False, new_id("recovers"), queue=queue)
    page.goto(f"{NAMESPACE}/attention")
    page.locator(".group", has_text=queue).get_by_role("button", name="Terminate").click()
    dialog(page).locator("[name=reason]").fill("stuck")
    calls, worker = cluster.client.workflow_service, {"namespace": "default", "identity": "test"}
    task = cluster.run(
        calls.poll_workflow_task_queue(PollWorkflowTaskQueueRequest(task_queue={"name": queue}, **worker))
    )
    cluster.run(
        calls.respond_workflow_task_completed(RespondWorkflowTaskCompletedRequest(task_token=task.task_token, **worker))
    )
    dialog(page).locator("button.main").click()
    expect(dialog(page).get_by_role("alert")).to_contain_text("No workflow has this problem any more")
    assert cluster.run(handle.describe()).status == Status.RUNNING
