"""What users do in the web pages."""

import os
import pathlib
import re
import subprocess
import sys
import time
from datetime import timedelta
from urllib.parse import quote

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect
from steps import NAMESPACE, WORKFLOWS, dialog, expect_completed_batch, fill_and_send, link, new_id, open_dialog
from temporalio.api.workflowservice.v1 import SetWorkerDeploymentCurrentVersionRequest
from temporalio.client import (
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleSpec,
    WorkflowExecutionStatus,
)
from workflows import Long, Order, Sleeper

HOSTILE = "<script>alert(1)</script>\"'"
NAMES = [HOSTILE, "東京 注文", "שלום עולם", "../../cluster", "long-" + "x" * 300]


def test_every_page_shows_text_as_text_and_is_accessible(page, cluster, nginx):
    for name in NAMES:
        cluster.start(
            Order.run,
            False,
            name,
            queue=name,
            memo={name: name},
            static_summary=name,
            static_details=f"{name} [a](javascript:alert(1)) ![b](x)",
            id_conflict_policy=2,
        )
    action = ScheduleActionStartWorkflow(Order.run, False, id=HOSTILE, task_queue=HOSTILE)
    schedule = Schedule(action=action, spec=ScheduleSpec(cron_expressions=["0 0 1 1 *"]))
    cluster.run(cluster.client.create_schedule(HOSTILE, schedule))
    for build_id in ("first", HOSTILE):
        current = SetWorkerDeploymentCurrentVersionRequest(
            namespace="default", deployment_name="shop", build_id=build_id, allow_no_pollers=True, identity=HOSTILE
        )
        cluster.run(cluster.client.workflow_service.set_worker_deployment_current_version(current))
    page.goto(link(HOSTILE))
    run = page.url.removeprefix(nginx.url)
    hostile = quote(HOSTILE, safe="")
    views = [
        "",
        "attention",
        "schedules",
        "schedules/+new",
        f"schedules/{hostile}",
        f"schedules/{hostile}/edit",
        "batches",
        "activities",
        "task-queues",
        f"task-queues/{hostile}",
        "workers",
        "deployments",
        "deployments/shop",
        "settings",
    ]
    pages = [
        "/everstep",
        "/everstep/cluster",
        "/everstep/open",
        WORKFLOWS,
        f"{WORKFLOWS}/+start",
        run,
        *(link(name) for name in NAMES),
    ]
    pages += [f"{NAMESPACE}/{view}" for view in views]
    pages += [
        f"{run}/{view}"
        for view in (
            "history?form=full",
            "history?form=json",
            "timeline",
            "queries",
            "state?event=1",
            "history/events/1",
            "reset",
        )
    ]
    shots = os.environ.get("PAGES_SHOTS")
    for scheme, width in (("light", 1280), ("dark", 390)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 900})
        for number, path in enumerate(pages):
            answer = page.goto(path)
            assert answer.ok, f"{path}: {answer.status}"
            found = [v for v in Axe().run(page).response["violations"] if v["impact"] in ("serious", "critical")]
            assert not found, f"{path}, {scheme}: {[(v['id'], v['nodes'][0]['html']) for v in found]}"
            wide = page.evaluate("document.documentElement.scrollWidth - innerWidth")
            assert wide <= 0, f"{path} is {wide} pixels wider than the screen of {width}"
            if shots:
                page.screenshot(path=pathlib.Path(shots) / f"{number:02}-{scheme}.png")
    cluster.run(cluster.client.get_schedule_handle(HOSTILE).delete())


def test_the_browser_speaks_http_2_over_tls(page):
    page.goto(os.environ["EVERSTEP_WEB"])
    assert page.url.startswith("https://")
    assert page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"


def test_a_part_of_the_id_finds_a_workflow(page, cluster):
    name = new_id("Invoice")
    cluster.start(Order.run, False, name)
    page.goto(WORKFLOWS)
    page.keyboard.press("/")
    page.keyboard.type(name[3:].lower())
    page.keyboard.press("Enter")
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.locator("tbody")).to_contain_text(name)
    expect(page.locator(".filters")).to_contain_text("All 1")


def test_queries_are_completed(page, cluster):
    page.goto(WORKFLOWS)
    field = page.locator("#query")
    for typed, chosen in (("ExecutionS", "ExecutionStatus"), ("=", None), ("Comp", "'Completed'"), ("A", "AND")):
        field.press_sequentially(typed)
        if chosen:
            expect(page.get_by_role("option", name=chosen, exact=True)).to_be_visible()
            field.press("ArrowDown")
            field.press("Tab")
        else:
            field.press_sequentially(" ")
    assert field.input_value() == "ExecutionStatus = 'Completed' AND "


def test_a_workflow_says_why_it_waits_and_goes_on_after_a_signal(page, cluster):
    name = new_id("order")
    cluster.start(Order.run, False, name)
    page.goto(link(name))
    waits = page.locator(".waits")
    expect(waits).to_contain_text("Waits for a signal or an update")
    fill_and_send(page, "Signal", name="approve", input="Ada")
    expect(page.get_by_role("alert")).to_contain_text("Put a text in quotes")
    page.locator(".dialog:popover-open [name=input]").fill('"Ada"')
    page.locator(".dialog:popover-open button.main").click()
    # The page notices the result by itself.
    expect(page.locator("main")).to_contain_text("approved by Ada")
    expect(waits).to_contain_text("Completed")


def test_what_fails_or_has_no_worker_is_said(page, cluster):
    failing, lonely = new_id("failing"), new_id("lonely")
    cluster.start(Order.run, True, failing)
    cluster.start(Order.run, False, lonely, queue="nobody")
    page.goto(link(lonely))
    expect(page.locator(".waits")).to_contain_text("no worker polls the task queue nobody")
    page.goto(link(failing))
    expect(page.locator(".waits")).to_contain_text("no money on the account")
    page.get_by_role("button", name="Pause", exact=True).last.click()
    expect(page.locator(".waits")).to_contain_text("is paused")
    page.get_by_role("button", name="Resume", exact=True).last.click()
    expect(page.locator(".waits")).not_to_contain_text("is paused")


def test_children_timers_call_stack_and_timeline_are_shown(page, cluster):
    name = new_id("parent")
    cluster.start(Sleeper.run, 1, name)
    page.goto(link(name))
    page.locator(".waits a", has_text=f"{name}-child").click()
    expect(page.locator(".waits")).to_contain_text("Its timer 1 fires")
    page.get_by_role("link", name="Timeline", exact=True).click()
    expect(page.locator(".timeline")).to_contain_text("Timer 1")
    page.get_by_role("link", name="Queries and call stack").click()
    page.get_by_role("button", name="Show the call stack").click()
    expect(page.locator("main")).to_contain_text("Stack for")


def test_many_workflows_are_changed_at_once(page, cluster):
    names = [new_id("many") for _ in range(3)]
    handles = [cluster.start(Order.run, False, name) for name in names]
    page.goto(f"{WORKFLOWS}?query=many-")
    for name in names[:2]:
        page.get_by_label(f"Select {name}").check()
    send = open_dialog(page, "Terminate", reason="a test")
    expect(send).to_have_text("Terminate 2 workflows")
    send.click()
    expect_completed_batch(page, cluster)
    states = [cluster.run(handle.describe()).status for handle in handles]
    assert states == [WorkflowExecutionStatus.TERMINATED] * 2 + [WorkflowExecutionStatus.RUNNING]


def test_columns_are_chosen_and_sorted_and_a_view_is_saved(page, cluster):
    names = sorted(new_id("sorted") for _ in range(3))
    for name in reversed(names):
        cluster.start(Order.run, False, name)
    page.goto(f"{WORKFLOWS}?query=sorted-")
    page.get_by_role("button", name="Columns").click()
    page.locator(".dialog:popover-open").get_by_label("Run", exact=True).check()
    page.locator(".dialog:popover-open button.main").click()
    expect(page.locator("thead")).to_contain_text("Run")
    page.get_by_role("link", name="Workflow", exact=True).click()
    page.wait_for_url("**sort=id**")
    assert page.locator("tbody td.id a").all_inner_texts() == names
    view = new_id("view")
    fill_and_send(page, "Save this view", name=view)
    expect(page.get_by_role("status")).to_contain_text("View saved")
    page.goto(WORKFLOWS)
    page.get_by_role("link", name=view).click()
    expect(page.locator("tbody tr")).to_have_count(3)
    fill_and_send(page, "Remove this view")
    expect(page.get_by_role("link", name=view)).to_have_count(0)


def test_a_leader_dies_between_click_and_answer(page, cluster):
    script = pathlib.Path(__file__).parents[2] / "scripts/everstep_cluster.py"
    kill = [
        sys.executable,
        script,
        "kill-leader",
        "--seconds=20",
        "--db",
        os.environ["EVERSTEP_DB"],
        "--everstep",
        os.environ["EVERSTEP"],
    ]
    for _ in range(3):
        name = new_id("killed")
        handle = cluster.start(Order.run, False, name)
        page.goto(link(name))
        open_dialog(page, "Terminate")
        killing = subprocess.Popen(kill, stdout=subprocess.DEVNULL)
        page.locator(".dialog:popover-open button.main").click()
        assert killing.wait(30) == 0
        end = time.monotonic() + 30
        while cluster.run(handle.describe()).status != WorkflowExecutionStatus.TERMINATED:
            # The node of the page itself may have died. Then the page asks to try again.
            again = page.locator(".dialog:popover-open button.main")
            if page.locator(".refusal").count() and again.count():
                again.click()
            assert time.monotonic() < end, "it was not terminated"
            time.sleep(0.3)
        expect(page.locator("h1")).to_contain_text("Terminated")


def test_a_closed_workflow_is_started_again_with_its_input_and_reset(page, cluster):
    name = new_id("again")
    handle = cluster.start(Order.run, False, name)
    cluster.run(handle.signal(Order.approve, "Ada"))
    cluster.run(handle.result())
    page.goto(link(name))
    page.get_by_role("link", name="Start again").click()
    assert page.locator("[name=input]").input_value() == "false"
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.locator(".waits")).to_contain_text("Waits for a signal")
    expect(page.locator("main")).to_contain_text("Other runs")
    first = page.url
    page.locator("#more > summary").click()
    page.locator("#more").get_by_role("link", name="Reset").click()
    dialog(page).get_by_role("link", name="The beginning").click()
    dialog(page).get_by_role("button", name="Reset this workflow").click()
    page.wait_for_url(lambda url: url != first)
    expect(page.locator("h1")).to_contain_text("Running")


def test_schedules_are_created_changed_and_paused_together(page, cluster):
    name = new_id("nightly")
    page.goto(f"{NAMESPACE}/schedules")
    page.get_by_role("link", name="Create a schedule").click()
    form = page.locator("form.fields").first
    values = {
        "id": name,
        "type": "Order",
        "workflow": "night",
        "queue": "orders",
        "input": "false",
        "cron": "0 2 * * *",
        "zone": "Europe/Berlin",
        "jitter": "90s",
    }
    for field, value in values.items():
        form.locator(f"[name={field}]").fill(value)
    expect(page.locator("#preview")).to_contain_text("Every day at 2:00, Europe/Berlin")
    expect(page.locator("#preview li")).to_have_count(5)
    form.locator("button.main").click()
    expect(page.get_by_label("Times", exact=True)).to_contain_text("Every day at 2:00, Europe/Berlin")
    page.get_by_role("link", name="Edit").click()
    form = page.locator("form.fields").first
    assert form.locator("[name=jitter]").input_value() == "90s"
    assert form.locator("[name=cron]").input_value() == "0 2 * * *"
    form.locator("[name=cron]").fill("0 10 * * MON-FRI")
    form.locator("[name=notes]").fill("for the books")
    form.locator("button.main").click()
    expect(page.locator("main dl")).to_contain_text("for the books")
    expect(page.get_by_label("Times", exact=True)).to_contain_text("Every weekday at 10:00, Europe/Berlin")
    expect(page.locator("main")).not_to_contain_text("at 2:00")
    page.goto(f"{NAMESPACE}/schedules")
    fill_and_send(page, "Pause all")
    expect(page.locator("tr", has_text=name)).to_contain_text("Paused")
    page.goto(f"{NAMESPACE}/schedules/{name}")
    fill_and_send(page, "Delete")
    page.wait_for_url("**/schedules")
    expect(page.locator("main")).not_to_contain_text(name)


def test_a_long_history_is_scrolled_to_its_end(page, cluster):
    handle = cluster.start(Long.run, 3000, new_id("long"))
    cluster.run(handle.result(rpc_timeout=timedelta(seconds=60)))
    page.goto(link(handle.id))
    page.locator("#views").get_by_role("link", name="History").click()
    expect(page.locator("#event-1")).to_be_visible()
    page.get_by_role("link", name="Full").click()
    expect(page.locator("#event-2")).to_be_visible()
    events = int(page.locator("#events").get_attribute("data-events"))
    assert events > 6000
    for _ in range(40):
        page.keyboard.press("End")
        page.wait_for_timeout(100)
    expect(page.locator(f"#event-{events}")).to_be_in_viewport()
    assert page.locator("#events details").count() < events / 2, "what is far away is dropped"
    page.get_by_label("Text in events").fill("executioncompleted")
    page.keyboard.press("Enter")
    expect(page.locator("details.event")).to_have_count(1)


def test_an_exported_history_is_opened(page, cluster, tmp_path):
    name = new_id("exported")
    cluster.start(Order.run, False, name)
    page.goto(f"{link(name)}")
    page.locator("#views").get_by_role("link", name="History").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    file = tmp_path / "history.json"
    download.value.save_as(file)
    page.goto("/everstep/open")
    page.locator("input[type=file]").set_input_files(file)
    expect(page.locator("#history")).to_have_value(re.compile("events"))
    page.get_by_role("button", name="Show").click()
    expect(page.locator("#event-1")).to_contain_text("WorkflowExecutionStarted")


@pytest.mark.parametrize("label", ["UTC", "Ages"])
def test_times_are_shown_as_the_user_likes(page, label):
    page.goto(WORKFLOWS)
    while page.locator("#times").inner_text() != label:
        page.locator("#times").click()
    page.reload()
    expect(page.locator("#times")).to_have_text(label)


def test_a_time_names_its_zone_and_can_be_copied_into_a_query(page, cluster):
    name = new_id("timed")
    cluster.start(Order.run, False, name)
    page.goto(f"{WORKFLOWS}?query={name}")
    shown = page.locator("tbody time")
    expect(shown).to_contain_text("UTC+5:30")
    text = shown.inner_text()
    for sign, rows in ((">=", 1), ("<", 0)):
        page.goto(f"{WORKFLOWS}?query=" + quote(f"WorkflowId = '{name}' AND StartTime {sign} '{text}'"))
        expect(page.locator("#statuses")).to_contain_text(f"All {rows}")


@pytest.mark.parametrize("name", [".", ".."])
def test_ids_of_dots_open(page, cluster, name):
    cluster.start(Order.run, False, name)
    page.goto(f"{WORKFLOWS}?query=" + quote(f"WorkflowId = '{name}'"))
    page.get_by_role("link", name=name, exact=True).click()
    expect(page.locator("h1")).to_have_text(f"Running {name}")


def test_the_navigation_fits_a_window_of_1100_pixels(page):
    page.set_viewport_size({"width": 1100, "height": 800})
    page.goto(WORKFLOWS)
    tabs = page.locator("header .tabs")
    assert tabs.evaluate("tabs => tabs.scrollWidth <= tabs.clientWidth")
    expect(tabs.get_by_role("link").last).to_be_in_viewport(ratio=0.9)
