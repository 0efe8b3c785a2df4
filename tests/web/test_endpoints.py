"""Creates a Nexus endpoint, limits its callers, edits it, and deletes it."""

from playwright.sync_api import expect
from steps import WORKFLOWS, dialog, new_id


def test_an_endpoint_is_created_limited_edited_and_deleted(page):
    name = new_id("payments")
    page.goto(WORKFLOWS)
    page.get_by_role("link", name="Nexus", exact=True).click()
    page.get_by_role("button", name="Create endpoint").click()
    dialog(page).get_by_label("Name", exact=True).fill(name)
    dialog(page).get_by_label("Namespace of the handlers").fill("default")
    dialog(page).get_by_label("Task queue of the handlers").fill("payments")
    dialog(page).get_by_role("button", name="Create endpoint").click()
    row = page.get_by_role("row").filter(has_text=name)
    expect(row.get_by_role("cell", name="any namespace", exact=True)).to_be_visible()

    row.get_by_role("button", name="Set callers").click()
    dialog(page).get_by_label("Namespaces").fill("default")
    dialog(page).get_by_label("Any namespace").uncheck()
    dialog(page).get_by_role("button", name="Set callers").click()
    expect(row.get_by_role("cell", name="default", exact=True)).to_be_visible()

    row.get_by_role("button", name="Edit", exact=True).click()
    expect(dialog(page).locator("[name=queue]")).to_have_value("payments")
    dialog(page).locator("[name=queue]").fill("refunds")
    dialog(page).locator("[name=description]").fill("Pays **back**")
    dialog(page).locator("button.main").click()
    expect(row.get_by_role("link", name="refunds")).to_be_visible()
    expect(row.locator("strong")).to_have_text("back")
    expect(row.get_by_role("cell", name="default", exact=True)).to_be_visible()
    expect(row).to_contain_text("0 workers")

    row.get_by_role("button", name="Delete", exact=True).click()
    dialog(page).get_by_role("button", name=f"Delete {name}").click()
    expect(row).to_have_count(0)
