"""What a seal that is given up has done to the work that was running."""

import asyncio
from datetime import timedelta

from by_hand import run_task, schedule_activity, take, take_activity
from held import Held
from servers import PATIENCE, Commands, Everstep, eventually
from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest
from temporalio.client import Client
from temporalio.common import RetryPolicy

UNDO, ACKNOWLEDGE = ["export undo", "--yes"], "--acknowledge-uncertain"
SHORT, ONCE = {"start_to_close_timeout": {"seconds": 8}}, {"retry_policy": {"maximum_attempts": 1}}


async def begin_activity(client, name, **options):
    await client.start_workflow("Order", id=name, task_queue=name)
    await run_task(client, name, schedule_activity(name, **options))
    return client.get_async_activity_handle(task_token=(await take_activity(client, name)).task_token)


async def kill_at(source, target, namespace, step, *where):
    with Held(source, *where) as relay:
        process = await Commands(relay, target, namespace).start(*step)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        process.kill()
        await process.communicate()


async def seal(source, target, namespace):
    await kill_at(source, target, namespace, ["export finish"], "ListSchedules")


async def harm_is_named_until_it_is_acknowledged(source, target):
    client, commands = await Client.connect(source.address, namespace="harmed"), Commands(source, target, "harmed")
    await begin_activity(client, "silent")
    await begin_activity(client, "retried", **SHORT)
    await begin_activity(client, "last", **SHORT, **ONCE)
    await client.start_workflow("Order", id="expired", task_queue="nobody", run_timeout=timedelta(seconds=8))
    await client.start_workflow("Order", id="local", task_queue="local", task_timeout=timedelta(seconds=8))
    poll = PollWorkflowTaskQueueRequest(namespace="harmed", task_queue={"name": "local"})
    await take(client.workflow_service.poll_workflow_task_queue, poll)
    options = {"start_to_close_timeout": timedelta(seconds=8), "retry_policy": RetryPolicy(maximum_attempts=1)}
    await client.start_activity("Charge", id="standalone", task_queue="standalone", **options)
    await take_activity(client, "standalone")
    await client.start_workflow("Order", id="waiting", task_queue="nobody")
    await seal(source, target, "harmed")

    async def has_timed_out():
        return (await client.count_activities("ExecutionStatus = 'TimedOut'")).count

    await eventually(has_timed_out)
    await kill_at(source, target, "harmed", UNDO, "GetWorkflowExecutionHistoryReverse")
    expected = {
        "silent": "a task was running during the seal",
        "retried": "is retried",
        "last": "a timeout has passed",
        "expired": "a timeout has passed",
        "local": "its local activities may run again",
        "standalone": "a timeout has passed",
    }
    for step in (["export finish"], UNDO):
        named = [line for line in (await commands.run(*step, code=1)).splitlines() if line.startswith("uncertain: ")]
        found = {line.split('"')[1]: line for line in named}
        assert len(named) == len(expected) and all(text in found[name] for name, text in expected.items())
    await commands.run(*UNDO, ACKNOWLEDGE)


async def work_that_goes_on_is_not_named(source, target):
    client = await Client.connect(source.address, namespace="unharmed")
    reporting, beating = await begin_activity(client, "reporting"), await begin_activity(client, "beating")
    await seal(source, target, "unharmed")
    undo = await Commands(source, target, "unharmed").start(*UNDO)
    await undo.stderr.readuntil(b"Workers need not wait")
    await asyncio.gather(reporting.complete("paid"), beating.heartbeat("half"))
    errors = (await undo.communicate())[1]
    assert undo.returncode == 0, errors


def test_undo_names_the_work_that_a_seal_has_harmed(tmp_path):
    async def both():
        cases = (harm_is_named_until_it_is_acknowledged, work_that_goes_on_is_not_named)
        await asyncio.gather(*(case(source, target) for case in cases))

    with (
        Everstep(tmp_path / "source", "--namespace", "harmed", "--namespace", "unharmed") as source,
        Everstep(tmp_path / "target") as target,
    ):
        asyncio.run(both())
