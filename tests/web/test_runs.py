"""What the page of a run says, and the workflows that need attention."""

import json
import os
import pathlib
import signal
from datetime import timedelta

import pytest
from playwright.sync_api import expect
from steps import NAMESPACE, WORKFLOWS, dialog, expect_completed_batch, link, new_id
from temporalio.client import WorkflowFailureError
from temporalio.common import RetryPolicy
from workflows import Buggy, Order, Shipment, Wallet


def test_the_timeline_shows_the_failed_step_and_resets_to_before_it(page, cluster):
    handle = cluster.start(Shipment.run, None, new_id("shipment"))
    with pytest.raises(WorkflowFailureError):
        cluster.run(handle.result())
    page.goto(link(handle.id))
    first = page.url
    expect(page.get_by_label("State", exact=True)).to_contain_text("card declined")
    expect(page.locator(".failure").first).to_contain_text("card declined")
    steps = page.locator(".step:not(.axis)")
    expect(steps).to_contain_text(["Local activity ship", "Activity charge", "attempt 2 ValueError: card declined"])
    expect(steps.locator("strong")).to_have_text("Visa")
    expect(steps.last.locator("rect")).to_have_class(["red waiting", "red"])

    steps.last.get_by_role("link", name="Reset to before this step").click()
    expect(dialog(page).locator("li")).to_have_text(["Activity ship"])
    dialog(page).get_by_role("button", name="Reset this workflow").click()
    expect(page.locator("#messages")).to_contain_text("This is its new run")
    expect(steps).to_contain_text(["Local activity", "Activity charge", "Reset", "Activity ship"])
    page.goto(first)
    expect(page.get_by_role("link", name="the new run")).to_be_visible()


def test_a_reset_of_many_goes_back_to_the_failed_step(page, cluster):
    handle = cluster.start(Shipment.run, None, new_id("shipment"))
    with pytest.raises(WorkflowFailureError):
        cluster.run(handle.result())
    page.goto(f"{WORKFLOWS}?query={handle.id}")
    page.get_by_role("button", name="Reset").click()
    dialog(page).locator("button.main").click()
    expect_completed_batch(page, cluster)
    page.goto(link(handle.id))
    expect(page.locator(".step:not(.axis)")).to_contain_text(["Local", "Activity charge", "Reset", "Activity ship"])


def test_a_workflow_that_waits_for_its_retry_names_the_failure(page, cluster):
    policy = RetryPolicy(initial_interval=timedelta(hours=1))
    handle = cluster.start(Shipment.run, None, new_id("retried"), retry_policy=policy)
    page.goto(link(handle.id))
    page.get_by_role("link", name="Next run").click()
    expect(page.get_by_label("State", exact=True)).to_contain_text("The one before failed: ValueError: card declined")


def test_an_early_timer_is_named_after_many_signals(page, cluster):
    handle = cluster.start(Wallet.run, None, new_id("busy"))
    cluster.run(handle.query(Wallet.total))
    for _ in range(450):
        cluster.run(handle.signal(Wallet.deposit, 1))
    page.goto(link(handle.id))
    expect(page.get_by_label("State", exact=True)).to_contain_text("Its timer 1 fires")
    expect(page.locator(".step:not(.axis)").first).to_contain_text("Timer 1")
    expect(page.locator("#metadata strong")).to_have_text("payments")
    sizes = "performance.getEntries().filter(one => one.initiatorType !== 'fetch').map(one => one.decodedBodySize ?? 0)"
    assert 50_000 < sum(page.evaluate(sizes)) < 150_000


def test_a_payload_is_copied_exactly_and_a_large_one_is_cut(page, cluster):
    value = {"z": 25 * 10**18 + 1, "a": ["x" * 60]}
    handle = cluster.run(
        cluster.client.start_workflow("Any", args=[value, "y" * 1_100_000], id=new_id("exact"), task_queue="nobody")
    )
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    assert len(page.goto(link(handle.id)).body()) < 50_000
    expect(page.locator("#payloads")).to_contain_text('"z": 25000000000000000001')
    page.locator("#payloads").get_by_role("button", name="Copy").click()
    assert page.evaluate("navigator.clipboard.readText()") == json.dumps(value, separators=(",", ":"), sort_keys=True)
    page.get_by_role("link", name="Show all of it").click()
    assert "y" * 1_100_000 in page.locator("pre").inner_text()


def test_stuck_workflows_are_grouped_by_their_reason_and_changed_together(page, cluster):
    name, queue = new_id("stuck"), new_id("unserved")
    buggy = [cluster.start(Buggy.run, number, f"{name}-buggy-{number}") for number in range(2)]
    retrying = cluster.start(Order.run, True, f"{name}-retrying")
    cluster.start(Order.run, False, f"{name}-alone", queue=queue)
    cluster.start(Order.run, False, f"{name}-fine")
    page.goto(f"{NAMESPACE}/attention")
    groups = page.locator(".group")
    # A task has to wait for five seconds first.
    expect(groups.filter(has_text=f"No worker polls {queue}")).to_contain_text(f"{name}-alone", timeout=20_000)
    failing = groups.filter(has_text="The workflow task of Buggy keeps failing")
    expect(failing).to_contain_text("2 workflows")
    expect(failing).to_contain_text("no price for item 1")
    expect(page.locator("main")).not_to_contain_text(f"{name}-fine")

    groups.filter(has_text="The activity charge keeps retrying").get_by_role("button", name="Retry now").click()
    expect(dialog(page)).to_contain_text(retrying.id)
    dialog(page).locator("button.main").click()
    expect_completed_batch(page, cluster)
    expect(page.locator("main dl")).to_contain_text("Failed0")

    page.goto(f"{WORKFLOWS}?query={name}")
    expect(page.locator("tr", has_text=buggy[0].id)).to_contain_text("no price for item 0")
    page.goto(NAMESPACE)
    expect(page.locator(".chart")).to_have_count(3)
    expect(page.locator(".chart rect.blue").last).to_be_visible()
    page.locator("#attention p", has_text="Buggy").get_by_role("link").click()
    page.get_by_role("button", name="Reset").click()
    dialog(page).get_by_role("button", name="Reset 2 workflows").click()
    expect_completed_batch(page, cluster)
    expect(page.locator("main dl")).to_contain_text("Done2")


def test_the_header_says_when_a_node_is_down(page):
    nodes = json.loads((pathlib.Path(os.environ["EVERSTEP_DB"]) / "dev.json").read_text())["nodes"]
    page.goto(f"https://{nodes[0]['web']}{WORKFLOWS}")
    expect(page.locator("#health")).to_have_text("Cluster", timeout=20_000)
    os.kill(nodes[2]["pid"], signal.SIGSTOP)
    try:
        expect(page.locator("#health")).to_have_text("Cluster not healthy", timeout=30_000)
    finally:
        os.kill(nodes[2]["pid"], signal.SIGCONT)
    expect(page.locator("#health")).to_have_text("Cluster", timeout=30_000)


def test_a_stream_of_signals_is_one_step_and_hides_no_other(page, cluster):
    handle = cluster.start(Order.run, False, new_id("stream"))
    page.goto(link(handle.id))
    expect(page.locator(".waits")).to_contain_text("Waits for a signal")
    for _ in range(60):
        cluster.run(handle.signal(Order.approve, ""))
    page.reload()
    steps = page.locator(".step:not(.axis) .what")
    expect(steps).to_have_text(["Activity charge", "Signal approve \N{MULTIPLICATION SIGN} 60"])
