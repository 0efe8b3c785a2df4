"""Moves what has no history: standalone activities, standalone Nexus operations and batch operations."""

import asyncio
import contextlib
from datetime import timedelta

from by_hand import take_activity
from servers import Commands, Everstep, Temporal, eventually
from temporalio.api.enums.v1 import BatchOperationState
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

STANDALONE = ["--dynamic-config-value", "activity.enableStandalone=true"]
STANDALONE += ["--dynamic-config-value", "history.enableChasm=true"]
CLOSED = ("completed", "failed", "terminated")


async def start(client, name, **options):
    return await client.start_activity(
        "Charge", name, id=name, task_queue=name, start_to_close_timeout=timedelta(hours=1), **options
    )


async def take(client, name):
    return client.get_async_activity_handle(task_token=(await take_activity(client, name)).task_token)


async def fill(client):
    """Returns the task token of the activity that is left running."""
    for name in ("completed", "terminated", "deleted", "waiting", "running"):
        await start(client, name)
    await start(client, "failed", retry_policy=RetryPolicy(maximum_attempts=1))
    await start(client, "retried", retry_policy=RetryPolicy(initial_interval=timedelta(seconds=2)))
    await (await take(client, "completed")).complete("10 €")
    await (await take(client, "failed")).fail(ApplicationError("declined"))
    await client.get_activity_handle("terminated").terminate(reason="too late")
    attempt = await take(client, "retried")
    await attempt.heartbeat("half")
    await attempt.fail(ApplicationError("again"))
    batch = api.StartBatchOperationRequest(
        namespace="n", job_id="job", reason="tidy", visibility_query="WorkflowId = 'none'"
    )
    batch.termination_operation.identity = "Zoë"
    await client.workflow_service.start_batch_operation(batch)

    async def are_listed():
        listed = await client.workflow_service.list_batch_operations(api.ListBatchOperationsRequest(namespace="n"))
        has_ended = [job.state for job in listed.operation_info] == [
            BatchOperationState.BATCH_OPERATION_STATE_COMPLETED
        ]
        return has_ended and (await client.count_activities("ExecutionStatus != 'Running'")).count == len(CLOSED)

    await eventually(are_listed)
    return (await take_activity(client, "running")).task_token


async def describe_closed(client):
    service = client.workflow_service
    found = [await service.describe_batch_operation(api.DescribeBatchOperationRequest(namespace="n", job_id="job"))]
    for name in CLOSED:
        request = api.DescribeActivityExecutionRequest(
            namespace="n", activity_id=name, include_input=True, include_outcome=True
        )
        described = await service.describe_activity_execution(request)
        info = described.info
        found += [described.run_id, described.input, described.outcome, info.status, info.attempt, info.retry_policy]
        found += [info.schedule_time, info.last_started_time, info.close_time, info.last_worker_identity]
    return found


async def move(commands, source, target, before_finish=None):
    token = await fill(source)
    assert (await commands.run("import check"))["counts"]["standalone_activities"] == 7
    await commands.run("import copy")
    await source.workflow_service.delete_activity_execution(
        api.DeleteActivityExecutionRequest(namespace="n", activity_id="deleted")
    )

    async def is_deleted():
        return (await source.count_activities()).count == 6

    await eventually(is_deleted)
    await source.get_async_activity_handle(task_token=token).heartbeat("later")
    assert [problem["id"] for problem in (await commands.run("import verify", code=1))["problems"]] == ["running"]
    if before_finish:
        await before_finish(commands, source, token)
    await commands.run("import finish")
    (problem,) = (await commands.run("import verify", code=1))["problems"]
    assert (problem["id"], problem["uncertain"]) == ("running", True)

    assert await describe_closed(target) == await describe_closed(source)
    assert (await target.count_activities()).count == 6
    await target.get_async_activity_handle(task_token=token).complete("by token")
    assert await target.get_activity_handle("running").result() == "by token"
    counts = (await commands.run("import verify"))["counts"]
    assert (counts["standalone_activities"], counts["batch_operations"]) == (6, 1)
    await (await take(target, "waiting")).complete("at last")
    assert await target.get_activity_handle("waiting").result() == "at last"
    second = await take_activity(target, "retried")
    assert (second.attempt, second.heartbeat_details.payloads[0].data) == (2, b'"half"')
    return token


async def write_while_finish_waits(commands, source, token):
    process = await commands.start("import finish")
    while b"to see whether the worker" not in (line := await process.stderr.readline()):
        assert line, "the command waits for the workers of the activities"
    await source.get_async_activity_handle(task_token=token).heartbeat("unnoticed")
    _, errors = await process.communicate()
    assert process.returncode == 1 and b"still uses the standalone activity" in errors


def test_they_move_from_temporal(tmp_path):
    async def run(temporal, cluster):
        source, target = [await Client.connect(server.address, namespace="n") for server in (temporal, cluster)]
        commands = Commands(cluster, temporal, "n")
        token = await move(commands, source, target, before_finish=write_while_finish_waits)
        await source.get_async_activity_handle(task_token=token).complete("too late")
        assert "after the hand-over" in (await commands.run("import verify", code=1))["problems"][0]["reason"]

    with (
        Temporal(tmp_path / "temporal", "--namespace", "n", *STANDALONE) as temporal,
        Everstep(tmp_path / "everstep") as cluster,
    ):
        asyncio.run(run(temporal, cluster))


def test_they_move_between_two_clusters(tmp_path):
    async def run(old, new):
        source, target = [await Client.connect(server.address, namespace="n") for server in (old, new)]
        commands = Commands(new, old, "n")
        old.cli("operator nexus endpoint create --name pay --target-namespace n --target-task-queue pay")
        operation = {"namespace": "n", "operation_id": "o"}
        await source.workflow_service.start_nexus_operation_execution(
            api.StartNexusOperationExecutionRequest(**operation, endpoint="pay", service="s", operation="charge")
        )
        (problem,) = (await commands.run("import finish", code=1))["problems"]
        assert (problem["kind"], problem["reason"]) == ("standalone Nexus operation", "it is running")

        async def terminate():
            request = api.TerminateNexusOperationExecutionRequest(**operation, reason="moving")
            with contextlib.suppress(RPCError):
                return [await source.workflow_service.terminate_nexus_operation_execution(request)]

        await eventually(terminate)
        old.cli("operator nexus endpoint delete --name pay")
        await commands.run("import undo", "--force", "--yes", "--acknowledge-uncertain")
        await move(commands, source, target)
        request = api.DescribeNexusOperationExecutionRequest(**operation, include_outcome=True)
        before, after = [
            await it.workflow_service.describe_nexus_operation_execution(request) for it in (source, target)
        ]
        assert (after.info, after.failure) == (before.info, before.failure)

    with Everstep(tmp_path / "old", "--namespace", "n") as old, Everstep(tmp_path / "new") as new:
        asyncio.run(run(old, new))
