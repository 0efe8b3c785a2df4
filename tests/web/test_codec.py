"""Payloads that only a codec server and the workers can read."""

import dataclasses
import os
import uuid

import pytest
from codec import NAMESPACE, CodecServer, Secret
from playwright.sync_api import expect
from temporalio.converter import DataConverter
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from workflows import Order, charge, connect

QUEUE = "secrets"


@pytest.fixture
def secret_worker(cluster):
    async def start():
        converter = dataclasses.replace(DataConverter.default, payload_codec=Secret())
        client = await connect(os.environ["EVERSTEP_ADDRESS"], namespace=NAMESPACE, data_converter=converter)
        runner = UnsandboxedWorkflowRunner()
        worker = Worker(client, task_queue=QUEUE, workflows=[Order], activities=[charge], workflow_runner=runner)
        await worker.__aenter__()
        return worker

    worker = cluster.run(start())
    yield
    cluster.run(worker.__aexit__(None, None, None))


async def stored(workflow_id):
    client = await connect(os.environ["EVERSTEP_ADDRESS"], namespace=NAMESPACE)
    history = await client.get_workflow_handle(workflow_id).fetch_history()
    return b"".join(event.SerializeToString() for event in history.events)


def start_by_hand(page, workflow_id):
    page.goto(f"/everstep/namespaces/{NAMESPACE}/workflows/+start")
    for field, value in {"id": workflow_id, "type": "Order", "queue": QUEUE, "input": "false"}.items():
        page.locator(f"[name={field}]").fill(value)
    page.get_by_role("button", name="Start", exact=True).click()


def test_what_users_enter_is_encoded_and_what_is_stored_decoded(page, cluster, secret_worker):
    name = f"secret-{uuid.uuid4().hex[:8]}"
    start_by_hand(page, name)
    main = page.locator("main")
    expect(main).to_contain_text("Waits for a signal or an update")
    page.get_by_role("button", name="Signal", exact=True).first.click()
    dialog = page.locator(".dialog:popover-open")
    dialog.locator("[name=name]").fill("approve")
    dialog.locator("[name=input]").fill('"Ada 東京"')
    dialog.locator("button.main").click()
    expect(main).to_contain_text("approved by Ada 東京")
    assert b"Ada" not in cluster.run(stored(name))

    page.get_by_role("link", name="Queries and call stack").click()
    page.get_by_role("button", name="state", exact=True).click()
    page.get_by_role("button", name="Run query").click()
    expect(page.locator("#answer")).to_contain_text("Ada 東京")

    page.get_by_role("link", name="Start again").click()
    expect(page.locator("[name=input]")).to_have_value("false")
    with page.expect_request("**/+start") as sent:
        page.get_by_role("button", name="Start", exact=True).click()
    assert "false" not in sent.value.post_data
    expect(main).to_contain_text("Waits for a signal or an update")


def test_nothing_is_sent_in_plain_text_when_the_codec_server_is_down(page, monkeypatch):
    monkeypatch.setattr(CodecServer, "is_down", True)
    name = f"secret-{uuid.uuid4().hex[:8]}"
    start_by_hand(page, name)
    expect(page.get_by_role("alert")).to_contain_text("nothing was sent")
    assert page.locator("[name=id]").input_value() == name
