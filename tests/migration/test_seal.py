"""What a seal that is given up has done to the work that was running."""

import asyncio
from datetime import timedelta

from by_hand import run_task, schedule_activity, take, take_activity
from held import Held
from servers import PATIENCE, Commands, Everstep, eventually, namespaces
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
    RespondWorkflowTaskFailedRequest,
)
from temporalio.client import Client
from temporalio.common import RetryPolicy

UNDO, ACKNOWLEDGE = ["export undo", "--yes"], "--acknowledge-uncertain"
SHORT, ONCE = {"start_to_close_timeout": {"seconds": 8}}, {"retry_policy": {"maximum_attempts": 1}}


async def begin_activity(client, name, **options):
    await client.start_workflow("Order", id=name, task_queue=name)
    await run_task(client, name, schedule_activity(name, **options))
    return client.get_async_activity_handle(task_token=(await take_activity(client, name)).task_token)


async def kill_at(client, commands, step, *where):
    with Held(commands.own, *where) as relay:
        process = await Commands(relay, commands.other, client.namespace).start(*step)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        process.kill()
        await process.communicate()


async def seal(client, commands):
    await kill_at(client, commands, ["export finish"], "ListSchedules")


async def poll_workflow_task(client, queue):
    poll = PollWorkflowTaskQueueRequest(namespace=client.namespace, task_queue={"name": queue})
    return await take(client.workflow_service.poll_workflow_task_queue, poll)


async def begin_second_workflow_task(client, name):
    await client.start_workflow("Order", id=name, task_queue=name, task_timeout=timedelta(seconds=8))
    token = (await poll_workflow_task(client, name)).task_token
    failed = RespondWorkflowTaskFailedRequest(namespace=client.namespace, task_token=token)
    await client.workflow_service.respond_workflow_task_failed(failed)
    await poll_workflow_task(client, name)


def named_in(errors):
    return [line for line in errors.splitlines() if line.startswith("uncertain: ")]


async def harm_is_named_until_it_is_acknowledged(client, commands):
    async def has_timed_out():
        return (await client.count_activities("ExecutionStatus = 'TimedOut'")).count

    await begin_activity(client, "silent")
    await begin_activity(client, "retried", **SHORT, retry_policy={"initial_interval": {"seconds": 600}})
    await begin_activity(client, "deleted", **SHORT)
    await begin_activity(client, "last", **SHORT, **ONCE)
    await client.start_workflow("Order", id="expired", task_queue="nobody", run_timeout=timedelta(seconds=8))
    await client.start_workflow("Order", id="local", task_queue="local", task_timeout=timedelta(seconds=8))
    await poll_workflow_task(client, "local")
    await begin_second_workflow_task(client, "second")
    options = {"start_to_close_timeout": timedelta(seconds=8), "retry_policy": RetryPolicy(maximum_attempts=1)}
    await client.start_activity("Charge", id="standalone", task_queue="standalone", **options)
    await take_activity(client, "standalone")
    await client.start_workflow("Order", id="waiting", task_queue="nobody")
    await seal(client, commands)
    await eventually(has_timed_out)
    with Held(commands.own, "ListSchedules") as relay:
        undo = await Commands(relay, commands.other, client.namespace).start(*UNDO)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        await asyncio.to_thread(commands.own.cli, f"workflow delete -n {client.namespace} --workflow-id deleted")
        relay.is_released.set()
        first = (await undo.communicate())[1].decode()
    expected = {
        "silent": "a task was running during the seal",
        "retried": "is retried",
        "deleted": "is retried",
        "last": "a timeout has passed",
        "expired": "a timeout has passed",
        "local": "its local activities may run again",
        "second": "its local activities may run again",
        "standalone": "a timeout has passed",
    }
    for errors in (first, await commands.run("export finish", code=1)):
        found = {line.split('"')[1]: line for line in named_in(errors)}
        assert found.keys() == expected.keys() and all(text in found[name] for name, text in expected.items())
    await commands.run(*UNDO, ACKNOWLEDGE)


async def a_killed_undo_leaves_the_whole_seal_uncertain(client, commands):
    await client.start_workflow("Order", id="waiting", task_queue="nobody")
    await seal(client, commands)
    await kill_at(client, commands, UNDO, "GetWorkflowExecutionHistoryReverse")
    (finding,) = named_in(await commands.run(*UNDO, ACKNOWLEDGE, code=1))
    assert "before a command had looked at all work" in finding


async def verify_names_what_has_timed_out_before_a_second_finish(client, commands):
    await begin_second_workflow_task(client, "second")
    await client.start_activity("Charge", id="alone", task_queue="alone", start_to_close_timeout=timedelta(seconds=8))
    await take_activity(client, "alone")
    await seal(client, commands)
    await commands.run("export finish")
    found = {it["id"]: it["reason"] for it in (await commands.run("export verify", code=1))["problems"]}
    assert len(found) == 2 and "local activities" in found["second"] and "retries an attempt" in found["alone"]


async def nexus_handlers_are_named(client, commands):
    create = f"operator nexus endpoint create --name shop --target-namespace {client.namespace} --target-task-queue q"
    await asyncio.to_thread(commands.own.cli, create)
    await seal(client, commands)
    (finding,) = named_in(await commands.run(*UNDO, "--force", code=1))
    assert 'Nexus endpoint "shop"' in finding
    await commands.run("export finish", ACKNOWLEDGE)
    assert [it["id"] for it in (await commands.run("export verify", code=1))["problems"]] == ["shop"]


async def work_that_goes_on_is_not_named(client, commands):
    reporting, beating = await begin_activity(client, "reporting"), await begin_activity(client, "beating")
    await client.start_workflow("Order", id="deciding", task_queue="deciding", task_timeout=timedelta(minutes=2))
    token = (await poll_workflow_task(client, "deciding")).task_token
    await client.start_activity("Charge", id="alone", task_queue="alone", start_to_close_timeout=timedelta(hours=1))
    alone = client.get_async_activity_handle(task_token=(await take_activity(client, "alone")).task_token)
    await seal(client, commands)
    undo = await commands.start(*UNDO)
    await undo.stderr.readuntil(b"Workers need not wait")
    decided = RespondWorkflowTaskCompletedRequest(namespace=client.namespace, task_token=token)
    await client.workflow_service.respond_workflow_task_completed(decided)
    await asyncio.gather(reporting.complete("paid"), beating.heartbeat("half"), alone.complete("paid"))
    errors = (await undo.communicate())[1]
    assert undo.returncode == 0, errors


def test_undo_names_the_work_that_a_seal_has_harmed(tmp_path):
    async def run(case):
        await case(
            await Client.connect(source.address, namespace=case.__name__), Commands(source, target, case.__name__)
        )

    async def run_at_once():
        await asyncio.gather(*map(run, cases))

    cases = [
        harm_is_named_until_it_is_acknowledged,
        a_killed_undo_leaves_the_whole_seal_uncertain,
        verify_names_what_has_timed_out_before_a_second_finish,
        nexus_handlers_are_named,
        work_that_goes_on_is_not_named,
    ]
    with Everstep(tmp_path / "source", *namespaces(cases)) as source, Everstep(tmp_path / "target") as target:
        asyncio.run(run_at_once())
