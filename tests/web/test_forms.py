"""Submits every form of the UI, through its confirmation."""

import json
import re
from datetime import timedelta

from playwright.sync_api import expect
from steps import NAMESPACE, WORKFLOWS, dialog, link, new_id
from temporalio.api.workflowservice.v1 import (
    CreateWorkerDeploymentVersionRequest,
    SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
    StartBatchOperationRequest,
)
from workflows import Order, Wallet

# What opens or sends a form that changes something.
BUTTONS = """main form[method=post] button:not(.dialog *, [type=button]), main a[data-dialog]:not(.reset),
    main button[popovertarget]:not(.dialog *, form[method=get] *)"""

# A page may draw its notice, and then load anew.
NOTE_LEAVING = "navigation.onnavigate = event => { window.isLeaving = !event.destination.sameDocument }"
OUTCOME = """answer => !window.isLeaving && (document.querySelector('.refusal')?.textContent
    || document.querySelector(answer) && 'answer'
    || document.querySelector('.dialog:popover-open:not([data-sent])') && 'dialog')"""


class Forms:
    """Notes the buttons that each kind of page has shown, and those that were used."""

    def __init__(self, page):
        self.page, self.seen, self.used, self.kind = page, set(), set(), ""
        page.add_init_script(NOTE_LEAVING)

    def visit(self, kind, path):
        assert self.page.goto(path).ok, path
        self.kind = kind
        self.seen |= {(kind, name) for name in self.page.locator(BUTTONS).all_text_contents()}

    def submit(self, kind, path, name, /, within="main", answer="#messages .notice", **fields):
        page = self.page
        self.visit(kind, path)
        page.get_by_role("button", name="Dismiss").evaluate_all("all => all.forEach(it => it.click())")
        expect(page.locator("#messages .notice")).to_have_count(0)
        button = page.locator(BUTTONS).filter(has_text=re.compile(f"^{name}$")).and_(page.locator(f"{within} *")).first
        button.evaluate("button => button.closest('details')?.setAttribute('open', '')")
        form = button.locator("xpath=ancestor::form")
        while True:
            for field, value in fields.items():
                if form.locator(f"[name={field}]:not([type=hidden])").count():
                    form.locator(f"[name={field}]").first.fill(value)
            button.evaluate("button => button.closest('.dialog')?.setAttribute('data-sent', '')")
            button.click()
            outcome = page.wait_for_function(OUTCOME, arg=answer).json_value()
            if outcome == "answer":
                break
            assert outcome == "dialog", (kind, name)
            form = dialog(page).and_(page.locator(":not([data-sent])"))
            # A handle, because the locator no longer finds a dialog that is marked.
            button = form.locator("button.main, ul.choices a").first.element_handle()
        self.used.add((kind, name))


def workflows(forms, cluster):
    name = new_id("forms")
    start = {"id": name, "type": "Wallet", "queue": "orders", "input": "null"}
    forms.submit("start", f"{WORKFLOWS}/+start", "Start", **start)
    forms.submit("run", link(name), "Signal", name="open")
    forms.submit("run", link(name), "Update", name="pay", input="1")
    queries = f"{forms.page.url}/queries"
    for action in ("Run query", "Show the call stack"):
        forms.submit("run", queries, action, answer="#answer pre", name="total")
    for action in ("Pause", "Resume: continue this workflow", "Reset", "Terminate", "Delete"):
        forms.submit("run", link(name), action, reason="a test")
    forms.submit("run", link(cluster.start(Wallet.run, None, new_id("forms")).id), "Request cancellation")

    retrying = link(cluster.start(Order.run, True, new_id("forms")).id)
    forms.page.goto(retrying)
    expect(forms.page.get_by_text("Last failure").first).to_be_visible()
    for action in ("Retry now", "Pause", "Resume"):
        forms.submit("run", retrying, action, within="#pending-activities")
    group = ".group:has-text('The activity charge keeps retrying')"
    for action in ("Retry now", "Reset", "Terminate"):
        forms.page.goto(f"{NAMESPACE}/attention")
        cluster.start(Order.run, True, name := new_id("forms"))
        expect(forms.page.locator(group)).to_contain_text(name, timeout=20_000)
        forms.submit("attention", f"{NAMESPACE}/attention", action, within=group, reason="a test")

    for action in ("Signal", "Cancel", "Terminate", "Reset", "Delete"):
        handle = cluster.start(Wallet.run, None, new_id("forms"))
        forms.submit("list", f"{WORKFLOWS}?query={handle.id}", action, reason="a test", signal="open")
    forms.submit("list", f"{WORKFLOWS}?query={name}", "Save this view", name=name)
    forms.submit("list", f"{WORKFLOWS}?query={name}", "Remove this view")

    history = json.dumps({"events": [{"eventId": "1", "eventType": "EVENT_TYPE_WORKFLOW_EXECUTION_STARTED"}]})
    forms.submit("open", "/everstep/open", "Show", answer="#exported .event", history=history)


def batch(forms, cluster):
    job = new_id("slow")
    executions = [{"workflow_id": f"{job}-{number}"} for number in range(100)]
    request = StartBatchOperationRequest(namespace="default", job_id=job, reason="a test", executions=executions)
    request.max_operations_per_second, request.termination_operation.identity = 1, "test"
    cluster.run(cluster.client.workflow_service.start_batch_operation(request))
    forms.submit("batch", f"{NAMESPACE}/batches/{job}", "Stop")
    expect(forms.page.locator("h1")).to_contain_text("Stopped")
    expect(forms.page.locator("main dl")).to_contain_text(re.compile(r"Total100.*Never reached\d\d"))
    expect(forms.page.locator("#unreached")).to_contain_text(f"{job}-15")


def activities(forms, cluster):
    for action in ("Request cancellation", "Terminate"):
        options = {"id": new_id("forms"), "task_queue": "nobody", "start_to_close_timeout": timedelta(seconds=9)}
        handle = cluster.run(cluster.client.start_activity("charge", **options))
        forms.submit("activity", f"{NAMESPACE}/activities/{handle.id}/{handle.run_id}", action)


def schedules(forms, home):
    schedule, fields = f"{home}/schedules/daily", {"id": "daily", "type": "T", "queue": "nobody", "cron": "0 2 * * *"}
    forms.submit("schedule form", f"{home}/schedules/+new", "Create", **fields)
    forms.submit("schedule form", f"{schedule}/edit", "Save", notes="edited")
    forms.submit("schedule form", f"{schedule}/edit", "Save", within="#as-json")
    for outcome in ("has started its workflow", "Nothing was started"):
        forms.submit("schedule", schedule, "Trigger")
        expect(forms.page.locator("#messages")).to_contain_text(outcome)
    forms.submit("schedule", schedule, "Backfill", **{"from": "2026-03-01", "to": "2026-03-03"})
    for action in ("Pause", "Resume"):
        forms.submit("schedule", schedule, action)
        forms.page.add_init_script("onload = () => document.querySelector('[name=schedule][type=checkbox]')?.click()")
    for action in ("Pause selected", "Resume selected", "Pause all", "Resume all"):
        forms.submit("schedules", f"{home}/schedules", action)
    forms.submit("schedule", schedule, "Delete")


def settings(forms, home):
    for name, fields in [
        ("Edit", {"retention": "1d", "description": "Ours"}),
        ("Edit", {"description": ""}),
        ("Add a search attribute", {"name": "Amount"}),
        ("Remove", {}),
        ("Archive closed workflows", {}),
        ("Stop archiving", {}),
    ]:
        forms.submit("settings", f"{home}/settings", name, **fields)
    expect(forms.page.locator("main dl")).not_to_contain_text("Description")
    # Taking a higher limit back lowers it, which needs a confirmation.
    for name in ("Change", "Unset"):
        forms.submit(
            "live", f"{home}/settings/live", name, within="tr:has(td:text-is('limits.blob_bytes'))", value="3MiB"
        )
    forms.submit("queue", f"{home}/task-queues/q", "Add a limit", total="5")
    forms.page.goto(f"{home}/task-queues")
    expect(forms.page.get_by_role("link", name="q", exact=True)).to_be_visible()
    for name in ("Change", "Add an exception", "Unset", "Remove"):
        forms.submit("queue", f"{home}/task-queues/q", name, per_key="2", key="acme", of_key="1")


def deployment(forms, cluster, namespace):
    calls, path = cluster.client.workflow_service, f"/everstep/namespaces/{namespace}/deployments/shop"
    ahead = {"namespace": namespace, "deployment_name": "shop", "allow_no_pollers": True, "identity": "test"}
    current = SetWorkerDeploymentCurrentVersionRequest(**ahead, build_id="a")
    cluster.run(calls.set_worker_deployment_current_version(current))
    cluster.run(
        calls.set_worker_deployment_ramping_version(SetWorkerDeploymentRampingVersionRequest(**ahead, build_id="b"))
    )
    for name in ("Ramp", "End ramp", "Make current", "Roll back"):
        forms.submit("deployment", path, name, percentage="5")
    unused = {"deployment_name": "shop", "build_id": "c"}
    create = CreateWorkerDeploymentVersionRequest(namespace=namespace, deployment_version=unused, request_id="c")
    cluster.run(calls.create_worker_deployment_version(create))
    forms.submit("deployment", path, "Delete")


def of_the_cluster(forms):
    name = new_id("forms")
    forms.submit("endpoints", "/everstep/endpoints", "Create endpoint", name=name, namespace="default", queue="q")
    for action in ("Set callers", "Edit", "Delete"):
        forms.submit("endpoints", "/everstep/endpoints", action, within=f"tr:has-text('{name}')", description="Pays")
    for action in ("Prefer", "Drain", "Let it lead again"):
        forms.submit("cluster", "/everstep/cluster", action)


def test_every_form_is_submitted(page, cluster):
    forms, namespace = Forms(page), new_id("forms")
    home = f"/everstep/namespaces/{namespace}"
    forms.submit("namespaces", "/everstep", "Create a namespace", name=namespace)
    workflows(forms, cluster)
    batch(forms, cluster)
    activities(forms, cluster)
    schedules(forms, home)
    settings(forms, home)
    deployment(forms, cluster, namespace)
    of_the_cluster(forms)
    assert forms.seen == forms.used

    page.goto(NAMESPACE)
    names = {name for _, name in forms.used}
    for path in page.locator("header a").evaluate_all("links => links.map(link => link.pathname)"):
        forms.visit("any", path)
    assert {name for _, name in forms.seen} == names
