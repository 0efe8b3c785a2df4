"""Sources that are old or whose lists have gaps, what an export must foresee, and archives."""

import asyncio
import contextlib
import json
import sqlite3
import uuid
from datetime import timedelta

from by_hand import (
    COMPLETE,
    command,
    event_types,
    poll_activity,
    run_task,
    schedule_activity,
    start_child,
    take_activity,
)
from older import Older
from servers import Commands, Everstep, Temporal, eventually
from temporalio import client as sdk
from temporalio.client import Client


async def listed(client, count, query=""):
    async def are_listed():
        return (await client.count_workflows(query)).count == count

    await eventually(are_listed)


def reasons(report):
    return {problem["id"]: problem["reason"] for problem in report["problems"]}


def from_an_old_source(tmp_path, move):
    with (
        Temporal(tmp_path / "t", "--namespace", "shop") as temporal,
        Everstep(tmp_path / "e") as cluster,
        Older(temporal) as older,
    ):
        asyncio.run(move(temporal, older, cluster))


def test_an_old_source_hides_no_worker_and_no_waiting_action(tmp_path):
    async def move(temporal, older, cluster):
        source, commands = await Client.connect(temporal.address, namespace="shop"), Commands(cluster, older, "shop")
        await source.start_workflow("Order", id="order", task_queue="orders")
        await run_task(source, "orders", schedule_activity("payments"), identity="")
        await take_activity(source, "payments")
        await listed(source, 1)
        report = await commands.run("import check")
        assert (report["source_version"], report["counts"]["open_runs"]) == ("1.20.4", 1)
        assert report["counts"]["expected_pause_seconds"] > 72
        await commands.run("import copy")
        finish = asyncio.create_task(commands.run("import finish", code=1))
        while not finish.done():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(poll_activity(source, "payments"), 1)
        assert 'still polls the task queue "payments"' in await finish

        temporal.cli(
            "schedule create -n shop -s busy --interval 1s --overlap-policy BufferAll --type T --task-queue none"
        )

        async def has_waiting_actions():
            info = (await source.get_schedule_handle("busy").describe()).raw_description.info
            return info.buffer_size > 2

        await eventually(has_waiting_actions)
        await commands.run("import check")
        await source.get_schedule_handle("busy").pause()
        await asyncio.sleep(4)
        await source.get_schedule_handle("busy").unpause()
        assert "has skipped" in reasons(await Commands(cluster, temporal, "shop").run("import check", code=1))["busy"]
        assert "last changed" in reasons(await commands.run("import check", code=1))["busy"]
        older.version = "1.19.1"
        assert "needs Temporal 1.20 or later" in await commands.run("import check", code=1)

    from_an_old_source(tmp_path, move)


def test_the_waiting_times_of_an_old_source_start_at_the_target(tmp_path):
    async def move(temporal, older, cluster):
        source, commands = await Client.connect(temporal.address, namespace="shop"), Commands(cluster, older, "shop")
        create = "schedule create -n shop --interval 1s --overlap-policy BufferAll --type T"
        temporal.cli("schedule create -n shop --interval 3000d --overlap-policy AllowAll --type T -s free -t none")
        temporal.cli(f"{create} -s busy -t busy")
        await listed(source, 1)
        assert "no last result" in " ".join((await commands.run("import finish"))["notes"])
        target = await Client.connect(cluster.address, namespace="shop")
        for _ in range(3):
            await run_task(target, "busy", COMPLETE)
        first, _, third, *_ = (await target.get_schedule_handle("busy").describe()).info.recent_actions
        assert third.scheduled_at - first.scheduled_at == timedelta(seconds=2)
        await commands.run("import verify")
        await source.get_schedule_handle("busy").trigger()
        assert "may lack a trigger" in reasons(await commands.run("import verify", code=1))["busy"]

    from_an_old_source(tmp_path, move)


def sql(temporal, statement, *values):
    with contextlib.closing(sqlite3.connect(temporal.folder / "temporal.db", timeout=30)) as database, database:
        assert database.execute(statement, values).rowcount > 0


def test_what_the_lists_lack_is_found_by_its_references(tmp_path):
    async def move(temporal, older, cluster):
        source, commands = await Client.connect(temporal.address, namespace="shop"), Commands(cluster, older, "shop")
        await source.start_workflow("Order", id="parent", task_queue="parents")
        await run_task(source, "parents", start_child("child", "TERMINATE"), identity="")
        await source.start_workflow("Loop", id="loop", task_queue="loops")
        await run_task(source, "loops", command("continue_as_new_workflow_execution"), identity="")
        action = sdk.ScheduleActionStartWorkflow("Bill", id="bill", task_queue="bills")
        spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(timedelta(days=3000))])
        await source.create_schedule("bills", sdk.Schedule(action, spec), trigger_immediately=True)
        await run_task(source, "bills", command("continue_as_new_workflow_execution"), identity="")
        await run_task(
            source,
            "bills",
            command("complete_workflow_execution", result={"payloads": [{"data": b"May"}]}),
            identity="",
        )
        await listed(source, 6)
        sql(temporal, "DELETE FROM executions_visibility WHERE workflow_id IN ('child', 'loop') AND close_time IS NULL")
        assert (await commands.run("import copy"))["counts"]["runs_found_by_reference"] == 2
        for step in ("check", "finish", "verify"):
            report = await commands.run(f"import {step}")
            assert "that Temporal lists or refers to" in report["result"]
            assert any(note.startswith("not checked") for note in report["notes"])
        assert report["counts"]["equal_runs"] == 6
        target = await Client.connect(cluster.address, namespace="shop")
        await target.get_schedule_handle("bills").trigger()
        started = (await run_task(target, "bills")).history.events[0].workflow_execution_started_event_attributes
        assert started.last_completion_result.payloads[0].data == b"May"
        assert "CHILD_WORKFLOW_EXECUTION_TERMINATED" not in await event_types(target, "parent")
        await source.get_workflow_handle("child").signal("late")
        assert list(reasons(await commands.run("import verify", code=1))) == ["child"]

    from_an_old_source(tmp_path, move)


def test_an_unlisted_child_of_an_unlisted_run_is_refused_at_every_step(tmp_path):
    async def move(temporal, cluster):
        source, commands = await Client.connect(temporal.address, namespace="shop"), Commands(cluster, temporal, "shop")
        first = await source.start_workflow("Dispatch", id="parent", task_queue="parents")
        await run_task(source, "parents", start_child("child", "ABANDON"), identity="")
        await run_task(source, "parents", command("continue_as_new_workflow_execution"), identity="")
        await run_task(source, "parents", COMPLETE, identity="")
        await source.get_workflow_handle("child").signal("large", "x" * 2_200_000)
        await listed(source, 2, "CloseTime IS NOT NULL")
        await listed(source, 3)
        sql(
            temporal, "DELETE FROM executions_visibility WHERE workflow_id = 'child' OR run_id = ?", first.result_run_id
        )
        for step in ["copy", "copy", "finish"]:
            assert "limits.blob_bytes" in reasons(await commands.run(f"import {step}", code=1))["child"]

    flags = ["--namespace", "shop", "--dynamic-config-value", "limit.blobSize.error=3145728"]
    with Temporal(tmp_path / "t", *flags) as temporal, Everstep(tmp_path / "e") as cluster:
        asyncio.run(move(temporal, cluster))


def test_an_export_names_before_the_cut_what_temporal_would_refuse_or_fail(tmp_path):
    async def move(temporal, cluster):
        source, commands = await Client.connect(cluster.address, namespace="shop"), Commands(cluster, temporal, "shop")
        cluster.cli("""workflow start -n shop -w tagged --type T -t none --search-attribute 'Campaign="spring"'""")
        cluster.cli("operator search-attribute remove -n shop --name Campaign --yes")
        await source.start_workflow("Order", id="retrying", task_queue="orders")
        options = {"schedule_to_start_timeout": {"seconds": 20}, "retry_policy": {"initial_interval": {"seconds": 600}}}
        await run_task(source, "orders", schedule_activity("payments", **options))
        await source.get_async_activity_handle(task_token=(await take_activity(source, "payments")).task_token).fail(
            RuntimeError()
        )
        named = reasons(await commands.run("export check", code=1))
        assert "Campaign" in named["tagged"]
        assert "schedule-to-start" in named["retrying"]
        assert (await commands.run("export finish", code=1))["result"].startswith("Nothing was handed over")
        await source.get_workflow_handle("tagged").signal("still open")

    flags = ["--namespace", "shop", "--search-attribute", "Campaign=Keyword"]
    with Temporal(tmp_path / "t", can_import=True) as temporal, Everstep(tmp_path / "e", *flags) as cluster:
        asyncio.run(move(temporal, cluster))


def batches(run_id):
    """Returns a history without a workflow id, and without the id of its task's Started event."""
    queue = {"taskQueue": {"name": "q"}}
    events = [
        (
            "ExecutionStarted",
            queue | {"workflowType": {"name": "T"}, "workflowTaskTimeout": "10s", "originalExecutionRunId": run_id},
        ),
        ("TaskScheduled", queue | {"startToCloseTimeout": "10s"}),
        ("TaskStarted", {"scheduledEventId": 2}),
        ("TaskCompleted", {"scheduledEventId": 2}),
        ("ExecutionCompleted", {}),
    ]
    return [
        {
            "events": [
                {
                    "eventId": at,
                    "eventTime": "2023-08-01T10:00:00Z",
                    "eventType": f"Workflow{kind}",
                    f"workflow{kind}EventAttributes": values,
                }
            ]
        }
        for at, (kind, values) in enumerate(events, 1)
    ]


def test_archives_keep_their_workflow_ids_and_their_parts(tmp_path):
    async def move(cluster):
        commands = Commands(cluster, cluster, "saved")
        commands.replacements["histories"] = str(tmp_path / "archive")
        assert list(reasons(await commands.run("import files", code=1)).values()) == [
            "the next part of its history is missing"
        ]
        runs = (await Client.connect(cluster.address, namespace="saved")).list_workflows()
        assert {run.id: run.history_length async for run in runs} == {"in-files": 5, "in-s3": 5}
        commands.replacements["histories"] += "/123_0.history"
        assert 'as the workflow "in-files"' in (await commands.run("import files", code=1))["problems"][0]["reason"]

    in_files, in_s3, cut = (str(uuid.uuid4()) for _ in range(3))
    files = {
        "123_0.history": batches(in_files),
        "456_789.visibility": {"workflowId": "in-files", "runId": in_files, "workflowTypeName": "T"},
        "s3/0": {"header": {"workflowId": "in-s3"}, "body": batches(in_s3)[:2]},
        "s3/1": {"header": {"workflowId": "in-s3", "isLast": True}, "body": batches(in_s3)[2:]},
        "cut/0": {"header": {"workflowId": "cut"}, "body": batches(cut)[:2]},
    }
    for name, content in files.items():
        (tmp_path / "archive" / name).parent.mkdir(exist_ok=True)
        (tmp_path / "archive" / name).write_text(json.dumps(content))
    with Everstep(tmp_path / "e") as cluster:
        asyncio.run(move(cluster))
