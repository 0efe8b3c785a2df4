"""The single steps of a migration: what they refuse, find and take back."""

import asyncio
import json
import subprocess
from datetime import timedelta

import nexusrpc
import pytest
from servers import COMMANDS, EVERSTEP, Commands, Everstep, Temporal, eventually
from temporalio import workflow
from temporalio.api.workflowservice.v1 import SignalWorkflowExecutionRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
    WorkflowExecutionStatus,
)
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.service import RPCError, RPCStatusCode, TLSConfig
from temporalio.worker import UnsandboxedWorkflowRunner, Worker, WorkerDeploymentConfig
from workflows import QUEUE, Waiting, World

NAMESPACES = ["undone", "refused", "versioned", "saved"]


@pytest.fixture(scope="module")
def temporal(tmp_path_factory):
    flags = [flag for name in NAMESPACES for flag in ("--namespace", name)]
    with Temporal(tmp_path_factory.mktemp("servers") / "temporal", *flags, "--search-attribute", "Owner=Keyword") as it:
        yield it


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Everstep(tmp_path_factory.mktemp("servers") / "everstep") as server:
        yield server


def synchronous(test):
    """Lets pytest run a coroutine function that takes the two servers."""

    def run(temporal, cluster, tmp_path):
        asyncio.run(test(temporal, cluster, tmp_path))

    return run


async def start_waiting(client, *kinds):
    """Starts workflows, and returns when they have run their first task and are listed."""
    for what in kinds:
        handle = await client.start_workflow(Waiting.run, what, id=what, task_queue=QUEUE)
        await handle.query("__stack_trace")

    async def are_listed():
        return {run.id async for run in client.list_workflows()} >= set(kinds)

    await eventually(are_listed)


async def refusal(request):
    with pytest.raises(RPCError) as raised:
        await request
    return raised.value


@workflow.defn
class Caller:
    @workflow.run
    async def run(self):
        operation = nexusrpc.Operation(name="pay", input_type=str, output_type=str)
        client = workflow.create_nexus_client(endpoint="payments", service="payments")
        await client.execute_operation(operation, "10 €")


@synchronous
async def test_a_copy_is_closed_is_verified_and_can_be_undone(temporal, cluster, folder):
    source, commands = await Client.connect(temporal.address, namespace="undone"), Commands(cluster, temporal, "undone")
    async with World().worker(source):
        await start_waiting(source, "signal", "deleted")
    await commands.run("import copy")
    target = await Client.connect(cluster.address, namespace="undone")
    assert (await target.get_workflow_handle("signal").describe()).status == WorkflowExecutionStatus.RUNNING
    signal = target.get_workflow_handle("signal").signal(Waiting.release, rpc_timeout=timedelta(seconds=1))
    assert (await refusal(asyncio.wait_for(signal, 60))).status != RPCStatusCode.NOT_FOUND
    assert (await commands.run("import verify"))["counts"]["equal_runs"] == 2

    await source.get_workflow_handle("signal").signal(Waiting.release)
    temporal.cli("workflow delete -n undone --workflow-id deleted")

    async def is_deleted():
        return (await source.count_workflows()).count == 1

    await eventually(is_deleted)
    problems = {
        problem["id"]: problem["reason"] for problem in (await commands.run("import verify", code=1))["problems"]
    }
    assert "lacks event" in problems["signal"] and problems["deleted"] == "only the target has it"
    assert (await commands.run("import copy"))["counts"]["runs_deleted_at_the_source"] == 1
    await commands.run("import verify")

    assert "1 runs" in await commands.run("import undo", code=1)
    await commands.run("import undo", "--yes")
    assert (await refusal(target.count_workflows())).status == RPCStatusCode.NOT_FOUND
    await commands.run("import copy")
    await commands.run("import finish")
    assert "export" in await commands.run("import undo", "--yes", code=1)
    with Everstep(folder / "second") as second:
        assert "another target" in await Commands(second, temporal, "undone").run("import finish", code=1)
    await source.get_workflow_handle("signal").signal(Waiting.release)
    assert "lacks event" in (await commands.run("import verify", code=1))["problems"][0]["reason"]


@synchronous
async def test_what_cannot_move_is_named_and_stops_the_finish(temporal, cluster, _):
    source = await Client.connect(temporal.address, namespace="refused")
    commands = Commands(cluster, temporal, "refused")
    temporal.cli("operator nexus endpoint create --name payments --target-namespace refused --target-task-queue pay")
    hourly = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(hours=1))])
    action = ScheduleActionStartWorkflow(Waiting.run, "signal", id="hourly", task_queue=QUEUE)
    schedule = await source.create_schedule("hourly", Schedule(action, hourly, state=ScheduleState(note="ask Zoë")))
    await schedule.trigger()
    every_second = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))])
    overlapping = SchedulePolicy(overlap=ScheduleOverlapPolicy.ALLOW_ALL)
    one_action = ScheduleState(limited_actions=True, remaining_actions=1)
    action = ScheduleActionStartWorkflow(Waiting.run, "signal", id="once", task_queue=QUEUE)
    once = await source.create_schedule("once", Schedule(action, every_second, overlapping, one_action))
    runner = UnsandboxedWorkflowRunner()
    async with Worker(source, task_queue=QUEUE, workflows=[Caller, Waiting], workflow_runner=runner):
        caller = await source.start_workflow(Caller.run, id="caller", task_queue=QUEUE)

        async def is_calling():
            return (await caller.describe()).raw_description.pending_nexus_operations

        await eventually(is_calling)
        await start_waiting(source, "signal")
    for step in ("import check", "import copy", "import finish"):
        (problem,) = (await commands.run(step, code=1))["problems"]
        assert (problem["id"], problem["reason"]) == ("caller", "it waits for a Nexus operation")
    state = (await schedule.describe()).schedule.state
    assert (state.paused, state.note) == (False, "ask Zoë")
    assert (await once.describe()).info.num_actions == 1

    await commands.run("import finish", "--leave-refused")
    assert (await schedule.describe()).schedule.state.paused
    target = await Client.connect(cluster.address, namespace="refused")
    moved = await target.get_schedule_handle("hourly").describe()
    assert (moved.schedule.state.paused, moved.schedule.state.note) == (False, "ask Zoë")
    assert "payments" in cluster.cli("operator nexus endpoint list")
    await once.unpause()
    problems = (await commands.run("import verify", code=1))["problems"]
    assert {"kind": "schedule", "id": "once", "reason": "it is running at the source too"} in problems
    (running,) = moved.info.running_actions
    async with World().worker(target):
        await target.get_workflow_handle(running.workflow_id).signal(Waiting.release)

        async def schedule_knows_of_the_end():
            return not (await target.get_schedule_handle("hourly").describe()).info.running_actions

        await eventually(schedule_knows_of_the_end)


def versioned_worker(client, build_id):
    config = WorkerDeploymentConfig(WorkerDeploymentVersion("shop", build_id), True, VersioningBehavior.PINNED)
    return World().worker(client, deployment_config=config)


@synchronous
async def test_deployments_and_limits_of_queues_are_copied(temporal, cluster, _):
    source = await Client.connect(temporal.address, namespace="versioned")
    async with versioned_worker(source, "1"):

        async def is_registered():
            return "shop" in await asyncio.to_thread(temporal.cli, "worker deployment list -n versioned")

        await eventually(is_registered)
        current = "worker deployment set-current-version -n versioned --deployment-name shop --build-id 1 --yes"
        await asyncio.to_thread(temporal.cli, current)
        await start_waiting(source, "signal")
    queue = f"-n versioned --task-queue {QUEUE} --task-queue-type activity"
    temporal.cli(f"task-queue config set {queue} --queue-rps-limit 7")
    commands = Commands(cluster, temporal, "versioned")
    await commands.run("import copy")
    assert (await commands.run("import verify"))["counts"]["worker_deployments"] == 1
    limit = json.loads(cluster.cli(f"task-queue config get {queue} -o json"))
    assert limit["queueRateLimit"]["rateLimit"]["requestsPerSecond"] == 7
    version = cluster.cli("worker deployment describe-version -n versioned --deployment-name shop --build-id 1")
    assert QUEUE in version
    target = await Client.connect(cluster.address, namespace="versioned")
    pinned = (await target.get_workflow_handle("signal").describe()).raw_description.workflow_execution_info
    assert pinned.versioning_info.deployment_version.build_id == "1"


@synchronous
async def test_an_export_to_temporal_says_what_temporal_needs(temporal, cluster, _):
    cluster.cli("operator namespace create --namespace leaving")
    commands = Commands(cluster, temporal, "leaving")
    assert "enableGlobalNamespace" in (await commands.run("export check", code=1))["problems"][0]["reason"]
    assert "enableGlobalNamespace" in await commands.run("export finish", code=1)
    assert "enableGlobalNamespace" in await commands.run("export copy", code=1)
    cluster.cli("workflow start -n leaving --type Open --task-queue q")


def test_a_namespace_moves_between_two_clusters_while_its_workers_run(cluster, tmp_path):
    flags = ["--tls", "--namespace", "moving", "--search-attribute", "Owner=Keyword"]
    with Everstep(tmp_path / "source", *flags) as secure:
        asyncio.run(move_between_clusters(secure, cluster))


async def move_between_clusters(secure, cluster):
    authority, world = secure.folder / "db/tls/ca.pem", World()
    tls = TLSConfig(server_root_ca_cert=authority.read_bytes())
    source = await Client.connect(secure.address, namespace="moving", tls=tls)
    commands = Commands(cluster, secure, "moving", "--from-tls-ca", authority)
    async with world.worker(source):
        await start_waiting(source, "token", "retry", "child")

        async def has_token():
            return "token" in world.tokens

        await eventually(has_token)
        assert secure.address in await Commands(cluster, secure, "moving").run("import check", code=1)
        await commands.run("import finish")
        sealed = await refusal(source.get_workflow_handle("child").signal(Waiting.release))
        assert "sealed" in sealed.message
        await commands.run("import verify", "--allow-uncertain")
    target = await Client.connect(cluster.address, namespace="moving")
    world.is_repaired = True
    async with world.worker(target):
        await target.get_async_activity_handle(task_token=world.tokens["token"]).complete("yes")
        await target.get_workflow_handle("child of child").signal(Waiting.release)
        results = [await target.get_workflow_handle(name).result() for name in ("token", "child", "retry")]
    assert results[:2] == ["yes", "child: signal"] and results[2][0] > 1


@synchronous
async def test_history_files_can_be_read_and_searched(temporal, cluster, folder):
    source = await Client.connect(temporal.address, namespace="saved")
    async with World().worker(source):
        await start_waiting(source, "open", "closed")
        await source.get_workflow_handle("closed").signal(Waiting.release)
        await source.get_workflow_handle("closed").result()
    (folder / "histories").mkdir()
    for name, encoding in (("open", "utf-8"), ("closed", "utf-16")):
        shown = temporal.cli(f"workflow show -n saved --workflow-id {name} --output json")
        (folder / f"histories/{name}.json").write_text(shown, encoding)
    (folder / "histories/cut.json").write_text(shown[: len(shown) // 2])
    (line,) = (line for line in COMMANDS if line.startswith("everstep import files "))
    command = [EVERSTEP, *line.split()[1:], "--address", cluster.address, "-o", "json"]
    for _ in range(2):
        report = json.loads(subprocess.run(command, cwd=folder, capture_output=True, check=False).stdout)
        assert report["counts"]["runs"] == 2 and [problem["id"] for problem in report["problems"]] == [
            "histories/cut.json"
        ]
    target = await Client.connect(cluster.address, namespace="saved")
    assert [run.id async for run in target.list_workflows("Owner = 'closed'")] == ["closed"]
    assert await target.get_workflow_handle("closed").result() == "closed"
    assert "history files" in (await refusal(target.get_workflow_handle("open").terminate())).message


@synchronous
async def test_a_namespace_has_one_successor_and_keeps_the_ids_of_its_signals(_, cluster, folder):
    with Everstep(folder / "source", "--namespace", "one") as source, Everstep(folder / "rehearsal") as rehearsal:
        tried, real = Commands(source, rehearsal, "one"), Commands(source, cluster, "one")
        source.cli("workflow start -n one --type Open --task-queue q --workflow-id w")
        signal = SignalWorkflowExecutionRequest(namespace="one", signal_name="pay", request_id="first")
        signal.workflow_execution.workflow_id = "w"
        await (await Client.connect(source.address)).workflow_service.signal_workflow_execution(signal)
        await tried.run("export copy")
        await real.run("export finish")
        target = await Client.connect(cluster.address, namespace="one")
        await target.workflow_service.signal_workflow_execution(signal)
        assert (await target.get_workflow_handle("w").describe()).history_length == 3

        for step in ("export check", "export finish"):
            assert "another target" in await tried.run(step, code=1)
        assert "stays closed" in (await tried.run("export undo", "--yes"))["result"]
        await real.run("export finish")
        await real.run("export undo", "--force", "--yes")
        assert "both may be serving" in await real.run("export finish", code=1)
