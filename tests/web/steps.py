"""What several tests do with a page."""

import uuid
from urllib.parse import quote

from playwright.sync_api import expect
from processes import wait_until
from temporalio.api.workflowservice.v1 import DescribeBatchOperationRequest

NAMESPACE = "/everstep/namespaces/default"
WORKFLOWS = f"{NAMESPACE}/workflows"


def new_id(name):
    return f"{name}-{uuid.uuid4().hex[:8]}"


def link(workflow_id):
    return f"{WORKFLOWS}/{quote(workflow_id, safe='').replace('.', '%2E')}"


def dialog(page):
    return page.locator(".dialog:popover-open")


def open_dialog(page, action, **fields):
    """Opens the dialog of an action, from the menu if it is there, and fills it in."""
    if page.locator("#more").get_by_role("button", name=action, exact=True, include_hidden=True).count():
        page.locator("#more > summary").click()
    page.get_by_role("button", name=action, exact=True).first.click()
    for name, value in fields.items():
        dialog(page).locator(f"[name={name}]").fill(value)
    return dialog(page).locator("button.main")


def fill_and_send(page, action, **fields):
    open_dialog(page, action, **fields).click()


def after_updates(page):
    """Waits until the page has asked the server for a new version, got it, and asked again."""
    for _ in range(2):
        with page.expect_response(lambda answer: answer.url == page.url.split("#")[0]):
            pass


def expect_completed_batch(page, cluster):
    """Follows a batch operation, which slows down on a busy machine, until it has ended and its page says so."""
    page.wait_for_url("**/batches/*")
    request = DescribeBatchOperationRequest(namespace="default", job_id=page.url.rsplit("/", 1)[1])
    calls = cluster.client.workflow_service
    wait_until(lambda: cluster.run(calls.describe_batch_operation(request)).HasField("close_time"))
    expect(page.locator("h1")).to_contain_text("Completed")
