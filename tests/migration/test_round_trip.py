"""Moves a namespace under load from Temporal to three Everstep nodes and back, with kills at each step."""

import asyncio
import collections
import contextlib
import itertools
import os
import random
import sys
from datetime import datetime, timedelta

from servers import ROOT, Commands, Everstep, Temporal, eventually
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest, SignalWorkflowExecutionRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    WorkflowUpdateStage,
)
from temporalio.service import RPCError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner
from workflows import QUEUE, WORKFLOWS, Account, Tick, Waiting, World

sys.path.append(str(ROOT / "samples/orders"))
from common import Order
from workflow import OrderWorkflow

SCALE = int(os.environ.get("MIGRATION_SCALE", "1"))
ACCOUNTS = [f"account {number}" for number in range(5 * SCALE)]
ORDER_WORKERS = ("payment_worker", "inventory_worker", "shipping_worker", "email_worker", "workflow")
TICK = timedelta(seconds=2)


class Application:
    """Workers and clients, which can be pointed at another server."""

    def __init__(self, ledger):
        self.world, self.ledger, self.client = World(), ledger, None
        self.deposits = collections.defaultdict(list)
        self.orders = []
        self.stopped = contextlib.AsyncExitStack()

    async def point_at(self, server):
        await self.stopped.aclose()
        self.client = await Client.connect(server.address)
        await self.stopped.enter_async_context(self.world.worker(self.client))
        environment = os.environ | {"EVERSTEP_ADDRESS": server.address, "ORDERS_LEDGER": str(self.ledger)}
        programs = [ROOT / f"samples/orders/{name}.py" for name in ORDER_WORKERS]
        workers = [await asyncio.create_subprocess_exec(sys.executable, path, env=environment) for path in programs]
        self.stopped.push_async_callback(self.stop_all, workers)

    @staticmethod
    async def stop_all(workers):
        for worker in workers:
            worker.terminate()
        await asyncio.gather(*(worker.wait() for worker in workers))

    async def until_acknowledged(self, send):
        while True:
            with contextlib.suppress(RPCError):
                return await send()
            await asyncio.sleep(0.1)

    async def deposit(self, account, number):
        """Repeats a signal with one request id until a server has acknowledged it."""
        request = SignalWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=WorkflowExecution(workflow_id=account),
            signal_name="deposit",
            request_id=f"{account}/{number}",
        )
        request.input.payloads.extend(await self.client.data_converter.encode([number]))
        await self.until_acknowledged(
            lambda: self.client.workflow_service.signal_workflow_execution(request, timeout=timedelta(seconds=3))
        )
        self.deposits[account].append(number)

    async def load(self, stop):
        for number in itertools.count():
            if stop.is_set():
                return
            await asyncio.gather(*(self.deposit(account, number) for account in ACCOUNTS))
            await asyncio.sleep(1)

    async def order(self):
        for _ in range(5 * SCALE):
            number = len(self.orders) + 1
            order = Order(number, "Zoë", "a kettle", 999)
            await self.client.start_workflow(OrderWorkflow.run, order, id=f"order {number}", task_queue="orders")
            self.orders.append(number)

    async def result(self, workflow_id):
        return await asyncio.wait_for(self.client.get_workflow_handle(workflow_id).result(), 180)

    async def release(self, workflow_id):
        await self.client.get_workflow_handle(workflow_id).signal(Waiting.release)


async def fill(application):
    client = application.client
    for account in ACCOUNTS:
        await client.start_workflow(Account.run, [], id=account, task_queue=QUEUE)
    for what in ("token", "retry", "child", "timer", "update", "reset"):
        await client.start_workflow(Waiting.run, what, id=what, task_queue=QUEUE)
    await client.start_workflow(Tick.run, id="delayed", task_queue=QUEUE, start_delay=timedelta(seconds=45))
    await client.start_workflow(Tick.run, id="cron", task_queue=QUEUE, cron_schedule="@every 5s")
    accepted = WorkflowUpdateStage.ACCEPTED
    await client.get_workflow_handle("update").start_update(Waiting.await_release, id="u", wait_for_stage=accepted)
    await client.get_workflow_handle("reset").query("__stack_trace")
    await reset(client, "reset", 4)
    schedule = Schedule(
        action=ScheduleActionStartWorkflow(Tick.run, id="tick", task_queue=QUEUE),
        spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=TICK)]),
        policy=SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL),
    )
    await client.create_schedule("ticks", schedule)


async def with_kills(commands, cluster, step, *flags, within):
    """Kills the command at random moments and a leader each time, and then lets the command end."""
    for _ in range(1 if SCALE == 1 else 4):
        await asyncio.gather(commands.kill(step, *flags, after=random.uniform(*within)), cluster.kill_leader())
    report, _ = await asyncio.gather(commands.run(step, "--trust-deadlines", *flags), cluster.kill_leader())
    return report


async def move_to_everstep(application, temporal, cluster):
    commands = Commands(cluster, temporal, "default")
    assert "namespace delete" in await commands.run("import check", code=1)
    cluster.cli("operator namespace delete --namespace default --yes")
    assert (await commands.run("import check"))["counts"]["open_runs"] >= len(ACCOUNTS)
    await with_kills(commands, cluster, "import copy", "--rate", 50 * SCALE, within=(0.2, 1))
    assert "still" in await commands.run("import finish", code=1)
    await application.order()
    await application.point_at(cluster)
    # A task that was lost with a stopping worker counts as running, and has to time out.
    stopped = ["--workers-stop-together", "--let-activities-time-out"]
    await with_kills(commands, cluster, "import finish", *stopped, within=(5, 7))
    uncertain = (await commands.run("import verify", "--allow-uncertain"))["problems"]
    assert "token" in [problem["id"] for problem in uncertain]


async def check_what_only_everstep_keeps(application):
    """Attempts, heartbeat details and task tokens do not survive the way back."""
    await application.client.get_async_activity_handle(task_token=application.world.tokens["token"]).complete("yes")
    assert await application.result("token") == "yes"
    application.world.is_repaired = True
    attempt, last_heartbeat = await application.result("retry")
    assert attempt > 3 and last_heartbeat == attempt - 1
    assert [run.id async for run in application.client.list_workflows("Owner = 'timer'")] == ["timer"]


async def reset(client, workflow_id, event_id):
    request = ResetWorkflowExecutionRequest(
        namespace="default",
        workflow_execution=WorkflowExecution(workflow_id=workflow_id),
        workflow_task_finish_event_id=event_id,
        request_id="r",
    )
    await client.workflow_service.reset_workflow_execution(request)


async def move_back(application, temporal, cluster):
    commands = Commands(cluster, temporal, "default")
    parent = await application.client.get_workflow_handle("child").fetch_history()
    await reset(application.client, "child", parent.events[-1].event_id)
    assert "namespace delete" in await commands.run("export check", code=1)
    refusal = await commands.run("export undo", "--yes", code=1)
    assert "is left alone" in refusal and "delete" not in refusal
    temporal.cli("operator namespace delete --namespace default --yes")
    cluster.cli("workflow pause --workflow-id update")
    assert [problem["id"] for problem in (await commands.run("export check", code=1))["problems"]] == ["update"]
    cluster.cli("workflow unpause --workflow-id update")
    await commands.run("export check")
    await with_kills(commands, cluster, "export copy", within=(0.2, 1))
    await application.order()
    await application.stopped.aclose()

    async def activities_have_ended():
        """A task that was lost with a killed leader or a stopping worker counts as running until it times out."""
        return (await commands.run("export check"))["counts"]["running_activities"] == 0

    await eventually(activities_have_ended)
    await with_kills(commands, cluster, "export finish", within=(1, 9))
    doubts = (await commands.run("export verify", "--allow-uncertain"))["problems"]
    assert all("a workflow task has timed out" in it["reason"] for it in doubts), "a killed leader can lose only those"
    await application.point_at(temporal)


async def check_the_end(application):
    client, booked = application.client, application.world.booked
    for workflow_id in ("child of child", "update", "reset"):
        await application.release(workflow_id)
    for account in ACCOUNTS:
        await client.get_workflow_handle(account).signal(Account.close)
    for account in ACCOUNTS:
        assert await application.result(account) == application.deposits[account]
        assert await application.result(f"statement of {account}") == application.deposits[account]
    results = [await application.result(name) for name in ("child", "timer", "update", "reset", "delayed")]
    assert results == ["child: signal", "timer", "update", "reset", "delayed"]
    assert await client.get_workflow_handle("update").get_update_handle("u").result() == "released"
    for number in application.orders:
        assert (await application.result(f"order {number}")).startswith(f"payment-{number:04}")
    await client.get_schedule_handle("ticks").pause()
    await client.get_workflow_handle("cron").terminate()

    async def all_have_closed():
        return (await client.count_workflows("ExecutionStatus = 'Running'")).count == 0

    await eventually(all_have_closed)
    assert booked.pop("cron") > 3
    assert {entry: count for entry, count in booked.items() if count > 1} == {}
    ticks = sorted(datetime.fromisoformat(entry.removeprefix("tick-")) for entry in booked if entry.startswith("tick-"))
    assert len(ticks) > 20 and {later - earlier for earlier, later in itertools.pairwise(ticks)} == {TICK}
    replayer = Replayer(workflows=[*WORKFLOWS, OrderWorkflow], workflow_runner=UnsandboxedWorkflowRunner())
    await replayer.replay_workflows(client.list_workflows().map_histories())


async def round_trip(application, temporal, cluster):
    await application.point_at(temporal)
    await fill(application)
    stop = asyncio.Event()
    load = asyncio.create_task(application.load(stop))
    try:
        await asyncio.sleep(5)
        await move_to_everstep(application, temporal, cluster)
        await check_what_only_everstep_keeps(application)
        await move_back(application, temporal, cluster)
        await asyncio.sleep(3)
        stop.set()
        await load
        await check_the_end(application)
    finally:
        load.cancel()
        await application.stopped.aclose()


def test_a_namespace_under_load_moves_to_everstep_and_back(tmp_path):
    with (
        Temporal(
            tmp_path / "temporal", "--search-attribute", "Owner=Keyword", can_import=True, partitions=4
        ) as temporal,
        Everstep(tmp_path / "everstep", "--hide-replicas", nodes=3) as cluster,
    ):
        asyncio.run(round_trip(Application(tmp_path / "ledger"), temporal, cluster))
