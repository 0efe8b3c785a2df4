"""What belongs to a namespace as a whole: limits of task queues, and Nexus endpoints."""

import asyncio
import json

import grpc
from by_hand import run_task
from held import Kept
from servers import REPLACE_LIMITS, Commands, Everstep, Temporal, eventually
from temporalio.api.command.v1 import Command
from temporalio.api.common.v1 import Payload
from temporalio.client import Client


def limit(server, namespace, queue, kind="activity"):
    flags = f"-n {namespace} --task-queue {queue} --task-queue-type {kind}"
    return json.loads(server.cli(f"task-queue config get {flags} -o json"))["queueRateLimit"]["rateLimit"]


def set_limit(server, namespace, queue, kind="activity"):
    server.cli(
        f"task-queue config set -n {namespace} --task-queue {queue} --task-queue-type {kind} --queue-rps-limit 7"
    )


def endpoint(server, verb, namespace, queue):
    server.cli(f"operator nexus endpoint {verb} --name pay --target-namespace {namespace} --target-task-queue {queue}")


def test_settings_move_in_both_directions_and_clashes_are_named_beforehand(tmp_path):
    with (
        Temporal(tmp_path / "temporal", "--namespace", "coming", can_import=True) as temporal,
        Everstep(tmp_path / "everstep", "--namespace", "leaving") as cluster,
    ):
        asyncio.run(move_in(temporal, cluster))
        asyncio.run(move_out(temporal, cluster))


async def move_in(temporal, cluster):
    source = await Client.connect(temporal.address, namespace="coming")
    await source.start_workflow("Open", id="memo", task_queue="memos", memo={"kept": 1})
    null = Payload(metadata={"encoding": b"json/plain"}, data=b"null")
    update = {"upserted_memo": {"fields": {"kept": null}}}
    kind = "COMMAND_TYPE_MODIFY_WORKFLOW_PROPERTIES"
    await run_task(source, "memos", Command(command_type=kind, modify_workflow_properties_command_attributes=update))
    temporal.cli("schedule create -n coming -s nightly --interval 100h --type Night --task-queue nights")
    set_limit(temporal, "coming", "nights")
    endpoint(temporal, "create", "coming", "handlers")
    set_limit(temporal, "coming", "handlers", "nexus")
    endpoint(cluster, "create", "leaving", "others")

    async def are_listed():
        return "nightly" in temporal.cli("schedule list -n coming") and "memo" in temporal.cli(
            "workflow list -n coming"
        )

    await eventually(are_listed)
    commands = Commands(cluster, temporal, "coming")
    for step in ("check", "copy", "verify"):
        problems = json.dumps((await commands.run(f"import {step}", code=1))["problems"])
        assert "another destination" in problems and "memo" not in problems
    assert limit(cluster, "coming", "handlers", "nexus")["requestsPerSecond"] == 7
    assert limit(cluster, "coming", "nights")["requestsPerSecond"] == 7
    target = await Client.connect(cluster.address, namespace="coming")
    assert await (await target.get_workflow_handle("memo").describe()).memo() == {"kept": None}
    temporal.cli("schedule delete -n coming -s nightly")
    queue = "-n coming --task-queue nights --task-queue-type activity"
    temporal.cli(f"task-queue config set {queue} --queue-rps-limit default")
    await commands.run("import copy", code=1)
    assert "requestsPerSecond" not in cluster.cli(f"task-queue config get {queue} -o json")


async def move_out(temporal, cluster):
    set_limit(cluster, "leaving", "idle")
    set_limit(cluster, "leaving", "others", "nexus")
    commands = Commands(cluster, temporal, "leaving")
    careful = Commands(cluster, temporal, "leaving", without=REPLACE_LIMITS)
    for step in ("check", "finish"):
        problems = json.dumps((await careful.run(f"export {step}", code=1))["problems"])
        assert REPLACE_LIMITS in problems and "another destination" in problems
    assert "another destination" in json.dumps(await commands.run("export finish", code=1))
    cluster.cli("schedule create -n leaving -s exclusive --interval 3000d --type Open --task-queue q")
    cluster.cli("schedule trigger -n leaving -s exclusive")
    cluster.cli("workflow start -n leaving --type Open --task-queue nights")
    cluster.cli("schedule toggle -n leaving -s exclusive --pause")
    temporal.cli("operator nexus endpoint delete --name pay")
    cluster.concurrency("set -n leaving -t q --workflow-type Open --per-key 1")
    assert "Temporal has no such limit" in " ".join((await commands.run("export check"))["notes"])
    assert "--overlap-schedules" in await commands.run("export finish", "--acknowledge-uncertain", code=1)
    with Kept(temporal, "UpdateTaskQueueConfig", code=grpc.StatusCode.PERMISSION_DENIED) as relay:
        report = await Commands(cluster, relay, "leaving").run("export finish", "--overlap-schedules", code=1)
    assert "its limits cannot be set" in json.dumps(report["problems"])
    await commands.run("export finish", "--overlap-schedules")
    assert (await commands.run("export verify", "--allow-uncertain"))["problem_count"] == 1, "the endpoint's handlers"
    for queue, kind in (("idle", "activity"), ("others", "nexus")):
        assert limit(temporal, "leaving", queue, kind)["requestsPerSecond"] == 7
    temporal.cli("operator nexus endpoint delete --name pay")
    set_limit(temporal, "leaving", "nights")
    problems = json.dumps(await commands.run("export verify", code=1))
    assert "does not have it" in problems and "other limits" in problems
    assert "answers of its handlers" in await commands.run("export undo", "--force", "--yes", code=1)
    assert "both may be serving" in json.dumps(await commands.run("export verify", code=1))
