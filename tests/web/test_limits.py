"""Sets a concurrency limit on a queue's page, and finds the child that waits for its parent's place."""

from playwright.sync_api import expect
from steps import NAMESPACE, dialog, fill_and_send, link, new_id, open_dialog
from temporalio.common import Priority

QUEUE = f"{NAMESPACE}/task-queues/orders"


def test_a_child_that_waits_for_its_parent_is_named_until_the_limit_goes(page, cluster):
    parent = new_id("parent")
    page.goto(QUEUE)
    fill_and_send(page, "Add a limit", new_type="Sleeper", per_key="many")
    expect(page.get_by_text('Per key: "many" is neither')).to_be_visible()
    dialog(page).locator("[name=per_key]").fill("1000")
    dialog(page).locator("button.main").click()
    fill_and_send(page, "Add an exception", key="acme", of_key="1")
    expect(page.get_by_role("button", name="Unset")).to_be_visible()
    handle = cluster.start("Sleeper", 1, parent, priority=Priority(fairness_key="acme"))
    expect(page.get_by_role("row").filter(has_text=f"{parent}-child")).to_contain_text("waiting")

    page.goto(link(f"{parent}-child"))
    expect(page.locator("#state")).to_contain_text(f"concurrency limit of the key acme is 1. Held by {parent}")
    page.goto(f"{NAMESPACE}/attention")
    expect(page.get_by_text(f"{parent} holds the place")).to_be_visible()

    page.goto(f"{QUEUE}?key=acme")
    expect(page.get_by_text("1 running, 1 waiting")).to_be_visible()
    fill_and_send(page, "Remove")
    expect(page.get_by_text("Any number of workflows")).to_be_visible()
    page.goto(link(f"{parent}-child"))
    expect(page.locator("#state")).to_contain_text("Its timer")
    cluster.run(handle.terminate())


def test_editing_one_field_keeps_what_somebody_else_has_written_into_another(page):
    queue = f"{NAMESPACE}/task-queues/{new_id('shared')}"
    page.goto(queue)
    fill_and_send(page, "Add a limit", per_key="5")
    other = page.context.new_page()
    for total, is_open in (("0", False), ("7", True)):
        page.reload()
        if is_open:
            open_dialog(page, "Change")
        other.goto(queue)
        fill_and_send(other, "Change", total=total)
        expect(page.get_by_text(f"Total: {total}.")).to_be_visible()
        if not is_open:
            open_dialog(page, "Change")
        dialog(page).locator("[name=per_key]").fill(f"1{total}")
        dialog(page).locator("button.main").click()
        expect(page.get_by_text(f"Total: {total}. Per key: 1{total}.")).to_be_visible()
