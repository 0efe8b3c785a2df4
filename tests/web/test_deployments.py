"""Rolls out a version of a worker deployment, and rolls it back."""

from playwright.sync_api import expect
from steps import NAMESPACE, dialog, new_id
from temporalio.api.workflowservice.v1 import (
    DescribeWorkerDeploymentRequest,
    SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
)


def test_a_version_is_ramped_made_current_and_rolled_back(page, cluster):
    name, calls = new_id("shop"), cluster.client.workflow_service
    deployment = {"namespace": "default", "deployment_name": name}
    ahead = {**deployment, "allow_no_pollers": True, "identity": "pipeline"}

    def routing():
        info = cluster.run(calls.describe_worker_deployment(DescribeWorkerDeploymentRequest(**deployment)))
        config = info.worker_deployment_info.routing_config
        ramping = config.ramping_deployment_version.build_id
        return config.current_deployment_version.build_id, ramping, config.ramping_version_percentage

    def confirm(button, where, **fields):
        where.get_by_role("button", name=button, exact=True).first.click()
        for field, value in fields.items():
            dialog(page).locator(f"[name={field}]").fill(value)
        dialog(page).locator("button.main").click()

    current = SetWorkerDeploymentCurrentVersionRequest(**ahead, build_id="blue")
    cluster.run(calls.set_worker_deployment_current_version(current))
    ramping = SetWorkerDeploymentRampingVersionRequest(**ahead, build_id="<b>green", percentage=0)
    cluster.run(calls.set_worker_deployment_ramping_version(ramping))
    page.goto(f"{NAMESPACE}/deployments")
    page.get_by_role("link", name=name).click()
    blue, green = (page.locator("tbody tr", has=page.locator("td.id", has_text=text)) for text in ("blue", "<b>green"))
    expect(blue.locator(".label")).to_have_text("Current")

    confirm("Ramp", green, percentage="150")
    expect(dialog(page)).to_contain_text("between 0 and 100")
    dialog(page).locator("[name=percentage]").fill("25")
    dialog(page).locator("button.main").click()
    expect(page.locator("dl").first).to_contain_text("25 % to <b>green")
    assert routing() == ("blue", "<b>green", 25)

    confirm("End ramp", page)
    expect(green.locator(".label")).to_have_text("Draining")
    confirm("Make current", green)
    expect(green.locator(".label")).to_have_text("Current")
    assert routing() == ("<b>green", "", 0)

    confirm("Roll back", page)
    expect(blue.locator(".label")).to_have_text("Current")
    assert routing() == ("blue", "", 0)

    # A form from a page that another change has outdated is refused.
    stale = {"action": "current", "build_id": "%3Cb%3Egreen", "token": "00"}
    answer = page.request.post(page.url, form=stale, headers={"Sec-Fetch-Site": "same-origin"})
    assert "somebody has changed this deployment" in answer.text()
    assert routing() == ("blue", "", 0)
