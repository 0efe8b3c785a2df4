"""Payloads that only a codec server and the workers can read."""

import dataclasses
import os
import uuid

import pytest
from codec import ENCODING, NAMESPACE, UNREADABLE, CodecServer, Secret
from playwright.sync_api import expect
from temporalio.api.common.v1 import Payload
from temporalio.common import RawValue
from temporalio.converter import DataConverter, DefaultFailureConverterWithEncodedAttributes
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from workflows import Buggy, Order, Wallet, charge, connect

QUEUE = "secrets"


@pytest.fixture
def secret_worker(cluster):
    """Returns the worker's client, which also encodes the messages of failures."""

    async def start():
        converter = dataclasses.replace(
            DataConverter.default,
            payload_codec=Secret(),
            failure_converter_class=DefaultFailureConverterWithEncodedAttributes,
        )
        client = await connect(os.environ["EVERSTEP_ADDRESS"], namespace=NAMESPACE, data_converter=converter)
        runner = UnsandboxedWorkflowRunner()
        workflows = [Order, Wallet, Buggy]
        worker = Worker(client, task_queue=QUEUE, workflows=workflows, activities=[charge], workflow_runner=runner)
        await worker.__aenter__()
        return worker

    worker = cluster.run(start())
    yield worker.client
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


def open_wallet(page, cluster, client):
    wallet = cluster.run(client.start_workflow(Wallet.run, None, id=f"wallet-{uuid.uuid4().hex[:8]}", task_queue=QUEUE))
    cluster.run(wallet.query(Wallet.total))
    page.goto(f"/everstep/namespaces/{NAMESPACE}/workflows/{wallet.id}/{wallet.result_run_id}")


def test_details_refusals_and_call_stacks_are_decoded_without_cookies(page, cluster, secret_worker, monkeypatch):
    monkeypatch.setattr(CodecServer, "allows_cookies", False)
    open_wallet(page, cluster, secret_worker)
    expect(page.locator("#metadata")).to_contain_text("Waits for **payments**")
    page.get_by_role("button", name="Update", exact=True).first.click()
    dialog = page.locator(".dialog:popover-open")
    dialog.locator("[name=name]").fill("pay")
    dialog.locator("[name=input]").fill("101")
    dialog.locator("button.main").click()
    expect(dialog.get_by_role("alert")).to_have_text("The update failed: 101 is too high")

    page.goto(f"{page.url}/queries")
    page.get_by_role("button", name="Show the call stack").click()
    expect(page.locator("#answer")).to_contain_text("most recent call last")
    assert "\\n" not in page.locator("#answer").inner_text()


def test_a_payload_that_cannot_be_decoded_does_not_hide_the_others(page, cluster):
    (good,) = cluster.run(Secret().encode([Payload(metadata={"encoding": b"json/plain"}, data=b'"a kettle"')]))
    bad = Payload(metadata={"encoding": ENCODING}, data=UNREADABLE)
    client, name = cluster.in_namespace(NAMESPACE), f"mixed-{uuid.uuid4().hex[:8]}"
    run = cluster.run(client.start_workflow("Order", args=[RawValue(good), RawValue(bad)], id=name, task_queue="idle"))
    page.goto(f"/everstep/namespaces/{NAMESPACE}/workflows/{run.id}")
    expect(page.locator("main")).to_contain_text("a kettle")
    expect(page.get_by_text("The codec server answered 400.").first).to_be_visible()
    cluster.run(run.terminate())


def test_needs_attention_decodes_failures_and_says_that_it_cannot_compare_them(page, cluster, secret_worker):
    name = f"buggy-{uuid.uuid4().hex[:8]}"
    runs = [cluster.run(secret_worker.start_workflow(Buggy.run, n, id=f"{name}-{n}", task_queue=QUEUE)) for n in (1, 2)]
    page.goto(f"/everstep/namespaces/{NAMESPACE}/attention")
    group = page.locator(".group", has_text="The workflow task of Buggy keeps failing")
    for text in ("no price for item 1", "no price for item 2", "the causes may differ"):
        expect(group).to_contain_text(text, timeout=20_000)
    for run in runs:
        cluster.run(run.terminate())
