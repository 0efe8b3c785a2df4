"""A command stalls while another one goes on."""

import asyncio
import contextlib
import json
import time

import grpc
import pytest
from held import Held
from older import Relay
from servers import PATIENCE, Commands, Everstep, Temporal, copy_again, eventually
from temporalio.api.workflowservice.v1 import PatchScheduleRequest, UpdateNamespaceRequest


def create_schedule(server):
    async def is_listed():
        return "s" in server.cli("schedule list -n n").split()

    server.cli("schedule create -n n -s s --interval 3000d --type T --task-queue q")
    asyncio.run(eventually(is_listed))


def is_paused(server):
    return json.loads(server.cli("schedule describe -n n -s s -o json"))["schedule"]["state"].get("paused")


def test_an_undo_wins_every_race_with_finish(tmp_path):
    async def overtake(slow, fast):
        """Returns the errors of a step that stalls as it changes Temporal's successor, and those of the other step."""
        with Held(temporal, "UpdateNamespace", containing=b"everstep-successor") as relay:
            process = await Commands(target, relay, "n").start(*slow)
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            other = await direct.start(*fast)
            errors = (await other.communicate())[1]
            relay.is_released.set()
            return (await process.communicate())[1], errors

    def is_open():
        described = json.loads(temporal.cli("operator namespace describe -n n --output json"))
        return described["namespaceInfo"]["data"]["everstep-successor"] == ""

    async def race():
        assert b"everstep: " in (await overtake(["import finish"], ["import undo", "--yes"]))[0]
        assert is_open()
        await copy_again(direct)
        finish = await direct.start("import finish")
        await eventually(is_closed)
        finish.kill()
        await finish.communicate()
        assert b"an `undo` has begun" in (await overtake(["import undo", "--yes"], ["import finish"]))[1]
        assert is_open()

    async def is_closed():
        return not is_open()

    with Temporal(tmp_path / "temporal", "--namespace", "n") as temporal, Everstep(tmp_path / "target") as target:
        direct = Commands(target, temporal, "n")
        asyncio.run(race())


def test_an_undo_that_stalls_across_a_later_import_leaves_the_source_closed(tmp_path):
    async def stall(step, *where):
        relay = relays.enter_context(Held(temporal, *where))
        process = await Commands(target, relay, "n", "--trust-deadlines").start(*step)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        return relay, process

    async def overtake():
        _, finish = await stall(["import finish"], "PatchSchedule", "answer")
        finish.kill()
        await finish.communicate()
        undo, force = ["import undo", "--yes"], ["import undo", "--force", "--yes"]
        stalled = [
            await stall(undo, "UpdateNamespace", "request"),
            await stall(force, "UpdateNamespace", "refusal"),
            await stall(undo, "DescribeSchedule", "answer"),
            await stall(force, "PatchSchedule", "refusal"),
        ]
        relay, process = await stall(undo, "PatchSchedule", "refusal")
        await direct.run(*undo)
        temporal.cli("schedule toggle -n n -s s --pause")
        relay.is_released.set()
        await process.communicate()
        assert is_paused(temporal), "the user's pause must outlast the stalled command"
        temporal.cli("schedule toggle -n n -s s --unpause")
        await copy_again(direct)
        await direct.run("import finish")
        for relay, process in stalled:
            relay.is_released.set()
            await process.communicate()
            assert process.returncode == 1
            assert is_paused(temporal)

    with (
        Temporal(tmp_path / "temporal", "--namespace", "n") as temporal,
        Everstep(tmp_path / "target") as target,
        contextlib.ExitStack() as relays,
    ):
        create_schedule(temporal)
        direct = Commands(target, temporal, "n", "--trust-deadlines")
        asyncio.run(overtake())


def test_a_stalled_copy_does_not_overwrite_the_last_pass(tmp_path):
    async def overtake():
        with (
            Held(temporal, "DescribeSchedule", "answer") as of_copy,
            Held(temporal, "ListWorkflowExecutions", "answer") as of_finish,
        ):
            copy = await Commands(target, of_copy, "n").start("import copy")
            assert await asyncio.to_thread(of_copy.has_arrived.wait, PATIENCE)
            temporal.cli("schedule toggle -n n -s s --pause")
            finish = await Commands(target, of_finish, "n").start("import finish")
            assert await asyncio.to_thread(of_finish.has_arrived.wait, PATIENCE)
            for relay, process, code in ((of_copy, copy, 1), (of_finish, finish, 0)):
                relay.is_released.set()
                errors = (await process.communicate())[1]
                assert process.returncode == code, errors
        assert is_paused(target)

    with Temporal(tmp_path / "temporal", "--namespace", "n") as temporal, Everstep(tmp_path / "target") as target:
        create_schedule(temporal)
        asyncio.run(overtake())


def test_a_sealed_source_refuses_a_late_request_to_resume_a_schedule(tmp_path):
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        create_schedule(source)
        asyncio.run(Commands(source, target, "n").run("export finish"))
        with grpc.insecure_channel(source.address) as channel, pytest.raises(grpc.RpcError, match="is sealed"):
            channel.unary_unary("/temporal.api.workflowservice.v1.WorkflowService/PatchSchedule")(
                PatchScheduleRequest(namespace="n", schedule_id="s", patch={"unpause": "late"}).SerializeToString(),
                metadata=[("client-name", "everstep-migration")],
            )
        with grpc.insecure_channel(source.address) as channel, pytest.raises(grpc.RpcError, match="is sealed"):
            namespace_and_id = b"\x0a\x01n\x12\x01s"
            channel.unary_unary("/everstep.migration_service.v1.MigrationService/ResumeSchedule")(namespace_and_id)


class WithoutMetadata(Relay):
    def relay(self, path, request, call):
        return self.channel.unary_unary(path)(request)


def test_a_source_refuses_changes_that_come_too_late(tmp_path):
    def change(**headers):
        request = UpdateNamespaceRequest(namespace="n", update_info={"description": "late"}).SerializeToString()
        call = channel.unary_unary("/temporal.api.workflowservice.v1.WorkflowService/UpdateNamespace")
        call(request, metadata=[(f"everstep-{name}", str(value)) for name, value in headers.items()])

    with Everstep(tmp_path / "source", "--namespace", "n") as source, grpc.insecure_channel(source.address) as channel:
        change(time=time.time_ns() + 10**12)
        with pytest.raises(grpc.RpcError, match="under way for too long"):
            change(time=time.time_ns())
        with WithoutMetadata(source) as relay:
            assert "drops the gRPC metadata" in asyncio.run(Commands(relay, source, "n").run("export check", code=1))


async def reopen_before_the_cut(source, target, method, containing):
    """Returns the errors of a `finish` whose last change of the source is held back until `undo --force` has ended."""
    with Held(source, method, containing=containing) as relay:
        stalled = await Commands(target, relay, "n").start("import finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        await Commands(target, source, "n").run("import undo", "--force", "--yes")
        relay.is_released.set()
        return (await stalled.communicate())[1]


def test_a_late_cut_does_not_hide_that_the_source_has_served(tmp_path):
    seal_with_cut = b"\x08\x01\x10"
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        errors = asyncio.run(reopen_before_the_cut(source, target, "ChangeMigration", seal_with_cut))
        assert b"has been reopened" in errors


def test_a_late_hand_over_does_not_open_the_target_after_a_forced_undo(tmp_path):
    finish_import = b"\x62\x1d\x08"

    async def overtake():
        with Held(target, "ChangeMigration", "late", finish_import) as relay:
            finish = await Commands(source, relay, "n").start("export finish")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            finish.kill()
            await finish.communicate()
            await Commands(source, target, "n").run("export undo", "--force", "--yes")
            relay.is_released.set()
            assert await asyncio.to_thread(relay.has_passed.wait, PATIENCE)
        assert "NOT finished" in (await Commands(source, target, "n").run("export verify"))["result"]

    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        asyncio.run(overtake())


def test_a_stalled_forced_undo_leaves_a_later_hand_over_alone(tmp_path):
    async def overtake():
        with Held(source, "ChangeMigration", "answer") as relay:
            finish = await Commands(target, relay, "n").start("import finish")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            finish.kill()
            await finish.communicate()
        with Held(source, "ChangeMigration", "refusal") as relay:
            stalled = await Commands(target, relay, "n").start("import undo", "--force", "--yes")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            await Commands(target, source, "n").run("import finish")
            await asyncio.sleep(1)  # For so long, a check is reused.
            relay.is_released.set()
            assert b"another command has taken" in (await stalled.communicate())[1]
        await Commands(target, source, "n").run("import verify")

    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        asyncio.run(overtake())


def test_an_import_does_not_end_after_its_source_was_reopened_by_force(tmp_path):
    with Temporal(tmp_path / "temporal", "--namespace", "n") as temporal, Everstep(tmp_path / "target") as target:
        errors = asyncio.run(reopen_before_the_cut(temporal, target, "UpdateNamespace", b"everstep-handed-over"))
        assert b"both may be serving" in errors


def test_settings_that_change_until_the_seal_move_along(tmp_path):
    async def export(namespace, target):
        with Held(source, "ChangeMigration") as relay:
            finish = await Commands(relay, target, namespace).start("export finish")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            source.cli(f"operator namespace update -n {namespace} --description late --retention 9d")
            relay.is_released.set()
            errors = (await finish.communicate())[1]
            assert finish.returncode == 0, errors
        described = json.loads(target.cli(f"operator namespace describe -n {namespace} -o json"))
        assert described["namespaceInfo"]["description"] == "late"
        assert described["config"]["workflowExecutionRetentionTtl"] == "777600s"

    with (
        Everstep(tmp_path / "source", "--namespace", "one", "--namespace", "two") as source,
        Everstep(tmp_path / "target") as everstep,
        Temporal(tmp_path / "temporal", can_import=True) as temporal,
    ):
        asyncio.run(export("one", everstep))
        asyncio.run(export("two", temporal))


def test_an_export_does_not_end_after_its_source_was_reopened_by_force(tmp_path):
    async def overtake():
        with Held(temporal, "CreateSchedule", "refusal") as relay:
            stalled = await Commands(source, relay, "n").start("export finish")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            assert relay.time_remaining < 12, "the request must expire while the next command waits"
            await Commands(source, temporal, "n").run("export undo", "--force", "--yes")
            relay.is_released.set()
            assert b"another command has taken" in (await stalled.communicate())[1]

    with (
        Everstep(tmp_path / "source", "--namespace", "n") as source,
        Temporal(tmp_path / "temporal", can_import=True) as temporal,
    ):
        create_schedule(source)
        asyncio.run(overtake())


def test_a_stalled_undo_of_an_export_deletes_no_namespace_that_serves(tmp_path):
    async def overtake():
        await direct.run("export copy")
        with Held(temporal, "DeleteNamespace") as relay:
            stalled = await Commands(source, relay, "n").start("export undo", "--yes")
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            assert "an `undo` has begun" in await direct.run("export finish", code=1)
            await direct.run("export undo", "--yes")
            await copy_again(direct, "export")
            await direct.run("export finish")
            relay.is_released.set()
            await stalled.communicate()
        await direct.run("export verify")

    with (
        Everstep(tmp_path / "source", "--namespace", "n") as source,
        Temporal(tmp_path / "temporal", can_import=True) as temporal,
    ):
        source.cli("workflow start -n n --type Open --task-queue q --workflow-id open")
        direct = Commands(source, temporal, "n")
        asyncio.run(overtake())
