"""Finds a workflow in the archive after its retention, and opens it."""

from playwright.sync_api import expect
from processes import wait_until
from steps import new_id
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest


def test_an_archived_workflow_is_listed_and_opened(page, cluster):
    namespace, name = new_id("archived"), new_id("<b>order</b>")
    request = RegisterNamespaceRequest(namespace=namespace, history_archival_state="ARCHIVAL_STATE_ENABLED")
    request.workflow_execution_retention_period.seconds = 1
    cluster.run(cluster.client.workflow_service.register_namespace(request))
    client = cluster.in_namespace(namespace)
    handle = cluster.run(client.start_workflow("Order", "a payload", id=name, task_queue="nobody"))
    cluster.run(handle.terminate(reason="out of stock"))
    wait_until(lambda: cluster.run(client.count_workflows()).count == 0)

    page.goto(f"/everstep/namespaces/{namespace}/workflows")
    page.get_by_role("link", name="Archive", exact=True).click()
    page.get_by_role("link", name=name).click()
    expect(page.locator("main")).to_contain_text("out of stock")
    expect(page.locator("main")).to_contain_text("a payload")
    expect(page.get_by_role("button", name="Reset", include_hidden=True)).to_have_count(0)
