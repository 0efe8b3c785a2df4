"""A side of a migration is restored or recovered, or loses a node."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import tarfile

import pytest
from older import Older
from servers import EVERSTEP, ROOT, Commands, Everstep, Temporal, eventually
from temporalio.api.workflowservice.v1 import SignalWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.service import RPCError


def run(source, target, namespace, step, *flags, code=0):
    return asyncio.run(Commands(source, target, namespace).run(f"export {step}", *flags, code=code))


def back_up(cluster, storage):
    """Returns the moment."""
    arguments = [EVERSTEP, "backup", "create", "--storage", storage, "--address", cluster.peer, "--json"]
    return json.loads(subprocess.check_output(arguments))["moment"]


def test_a_restored_source_is_read_anew_although_its_history_is_as_long_as_the_copy(tmp_path):
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        commands = Commands(source, target, "n")
        for name in ("open", "closed"):
            source.cli(f"workflow start -n n --type Open --task-queue q --workflow-id {name}")
        source.concurrency("set -n n -t q --workflow-type Open --per-key 1 --key acme=2")
        charge = "-n n --activity-id charge"
        start = f"activity start {charge} --type Charge --task-queue q --start-to-close-timeout 1h"
        source.cli(start)
        source.stop()
        shutil.copytree(source.folder / "db", tmp_path / "backup")
        source.restart()
        source.cli("workflow terminate -n n --workflow-id closed")
        source.cli("workflow signal -n n --workflow-id open --name old")
        source.cli("workflow start -n n --type Open --task-queue q --workflow-id lost")
        source.cli(f"activity terminate {charge}")
        source.cli(start)
        asyncio.run(commands.run("export copy"))
        source.stop()
        shutil.rmtree(source.folder / "db")
        (tmp_path / "backup").rename(source.folder / "db")
        source.restart()
        source.cli("workflow signal -n n --workflow-id open --name new")

        assert "has lost events" in asyncio.run(commands.run("export finish"))["notes"][0]
        assert asyncio.run(commands.run("export verify"))["counts"]["equal_runs"] == 2
        assert "Running" in target.cli(f"activity describe {charge}")
        (limit,) = target.concurrency("show -n n -t q")["limits"]
        assert (limit["per_key"], limit["keys"], limit["waiting"]) == (1, {"acme": 2}, 2)
        assert '"signalName": "new"' in target.cli("workflow show -n n --workflow-id open --output json")
        assert "Total: 2" in target.cli("""workflow count -n n --query 'ExecutionStatus = "Running"'""")


def test_after_a_loss_of_entries_no_copy_is_trusted(tmp_path):
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        commands = Commands(source, target, "n")
        for name in ("deleted", "newest"):
            source.cli(f"workflow start -n n --type Open --task-queue q --workflow-id {name}")
            source.cli(f"workflow terminate -n n --workflow-id {name}")
        asyncio.run(commands.run("export copy"))
        # The source still has the newest event, so only a comparison of all copies finds the older one.
        source.cli("workflow delete -n n --workflow-id deleted")
        source.resync()
        assert asyncio.run(commands.run("export finish"))["counts"]["runs_deleted_at_the_source"] == 1
        asyncio.run(commands.run("export verify"))

        target.resync()
        (problem,) = asyncio.run(commands.run("export verify", code=1))["problems"]
        assert "recovery or a resync" in problem["reason"]
        assert "may have lost" in asyncio.run(commands.run("export finish", code=1))


def test_finish_hands_nothing_over_to_a_target_that_may_have_lost_its_copies(tmp_path):
    async def interrupted_finish(action):
        """Returns the error of a `finish` that is stopped for the action, once it has sealed the source."""
        service = (await Client.connect(source.address)).workflow_service
        more = SignalWorkflowExecutionRequest(
            namespace="n", workflow_execution={"workflow_id": "open"}, signal_name="s"
        )
        process = await commands.start("export finish", "--rate", 10)
        with pytest.raises(RPCError, match="is sealed"):
            while process.returncode is None:
                await service.signal_workflow_execution(more)
                await asyncio.sleep(0.1)
        process.send_signal(signal.SIGSTOP)
        try:
            action()
        finally:
            process.send_signal(signal.SIGCONT)
        _, errors = await process.communicate()
        assert process.returncode == 1
        return errors.decode()

    def back_up_and_restore():
        back_up(target, storage)
        target.restore("first", storage)

    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        commands, storage = Commands(source, target, "n"), tmp_path / "backup"
        source.cli("workflow start -n n --type Open --task-queue q --workflow-id open")
        assert "a resync meanwhile" in asyncio.run(interrupted_finish(target.resync))
        assert "has been restored" in asyncio.run(interrupted_finish(back_up_and_restore))

        # For all that the source knows, the original has opened the namespace.
        for step in (["export undo", "--yes"], ["export finish"], ["export verify"]):
            assert "its original may be serving" in str(asyncio.run(commands.run(*step, code=1)))
        asyncio.run(commands.run("export undo", "--force", "--yes"))
        assert "It has the work" in asyncio.run(commands.run("export finish"))["result"]
        asyncio.run(commands.run("export verify"))


class Interrupted(Older):
    """Runs an action before the next list of open workflows, which follows a command's search for lost events."""

    action = None

    def relay(self, path, request, call):
        if path.endswith("ListOpenWorkflowExecutions") and (action := self.action):
            self.action = None
            action()
        return super().relay(path, request, call)


def copy_database(source, target):
    with contextlib.closing(sqlite3.connect(source)) as read, contextlib.closing(sqlite3.connect(target)) as written:
        read.backup(written)


def test_temporal_is_restored_while_a_command_runs(tmp_path):
    def restore():
        temporal.stop()
        copy_database(tmp_path / "backup", temporal.database)
        temporal.restart()

    def restore_and_signal():
        restore()
        temporal.cli("workflow signal -n n --workflow-id open --name newest")

    async def lists(count, status):
        client = await Client.connect(temporal.address, namespace="n")

        async def has_them():
            return (await client.count_workflows(f"ExecutionStatus = '{status}'")).count == count

        await eventually(has_them)

    async def copy_an_end_that_will_be_lost():
        temporal.cli("workflow terminate -n n --workflow-id closed")
        await lists(1, "Terminated")
        await commands.run("import copy")
        relay.action = restore_and_signal

    async def move():
        await lists(2, "Running")
        copy_database(temporal.database, tmp_path / "backup")
        await copy_an_end_that_will_be_lost()
        await commands.run("import copy")
        assert "has lost events" in str(await commands.run("import copy"))

        await copy_an_end_that_will_be_lost()
        assert "as in a restore" in await commands.run("import finish", code=1)
        copy_database(temporal.database, tmp_path / "backup")
        # This restore loses no event, only the successor.
        relay.action = restore
        assert "as in a restore" in await commands.run("import finish", code=1)
        await commands.run("import finish")
        assert (await commands.run("import verify"))["counts"]["equal_runs"] == 2
        assert "Total: 2" in target.cli("""workflow count -n n --query 'ExecutionStatus = "Running"'""")
        restore()
        assert "reopened or restored" in str(await commands.run("import verify", "--allow-uncertain", code=1))

    with (
        Temporal(tmp_path / "temporal", "--namespace", "n") as temporal,
        Interrupted(temporal) as relay,
        Everstep(tmp_path / "target") as target,
    ):
        commands = Commands(target, relay, "n")
        for name in ("open", "closed"):
            temporal.cli(f"workflow start -n n --type Open --task-queue q --workflow-id {name}")
        asyncio.run(move())


def test_a_restored_target_cannot_reopen_temporal_or_take_over_again(tmp_path):
    with Temporal(tmp_path / "temporal", "--namespace", "n") as temporal, Everstep(tmp_path / "target") as target:
        commands = Commands(target, temporal, "n")
        asyncio.run(commands.run("import copy"))
        back_up(target, tmp_path / "backup")
        asyncio.run(commands.run("import finish"))
        target.restore("restored", tmp_path / "backup")
        for step in (["import undo", "--yes"], ["import finish"]):
            assert "its original may be serving" in asyncio.run(commands.run(*step, code=1))
        # As if `finish` had been killed just after it had opened the original.
        temporal.cli("operator namespace update -n n --data everstep-handed-over=")
        assert "its original may be serving" in asyncio.run(commands.run("import finish", code=1))
        for step in (["import undo", "--force", "--yes"], ["import finish"], ["import verify"]):
            asyncio.run(commands.run(*step))


def test_a_node_that_would_miss_the_seal_stops_an_export(tmp_path):
    async def refused(other):
        assert "cannot bring node 3" in await Commands(source, other, "n").run("export finish", code=1)

    async def export():
        await asyncio.gather(refused(temporal), refused(target))
        source.cli("workflow start -n n --type Open --task-queue q --workflow-id open")
        commands = Commands(source, target, "n")
        assert "would need --allow-partial-seal" in str(await commands.run("export check"))
        await commands.run("export finish", "--allow-partial-seal")

    with (
        Everstep(tmp_path / "source", "--namespace", "n", nodes=3) as source,
        Everstep(tmp_path / "target") as target,
        Temporal(tmp_path / "temporal", can_import=True) as temporal,
    ):
        node = source.nodes()[2]
        source.address = source.nodes()[0]["api"]
        os.kill(node["pid"], signal.SIGSTOP)
        try:
            asyncio.run(export())
        finally:
            os.kill(node["pid"], signal.SIGCONT)


def test_a_restore_to_an_earlier_moment_seals_what_was_exported_later(tmp_path):
    start, storage = "workflow start --type Open --task-queue q -n", tmp_path / "backup"
    with (
        Everstep(tmp_path / "source", *(f"--namespace={name}" for name in ("gone", "back", "last"))) as source,
        Everstep(tmp_path / "target", "--namespace", "guest") as target,
    ):
        run(target, source, "guest", "copy")
        assert "only a copy" in run(source, target, "guest", "undo", "--force", "--yes", code=1)
        moment = back_up(source, storage)
        run(target, source, "guest", "finish")
        with Everstep(tmp_path / "third") as third:
            run(source, third, "guest", "finish")
        for name in ("gone", "back"):
            run(source, target, name, "finish")
        while_sealed = back_up(source, storage)
        run(source, target, "back", "undo", "--force", "--yes")
        back_up(source, storage)
        # This export is only in the backup of a later cluster.
        later = source.restore("later", storage, "--to", while_sealed)
        assert (later["exported_later"], later["export_given_up"]) == ([], ["back"])
        run(source, target, "last", "finish")
        back_up(source, storage)

        earlier = source.restore("earlier", storage, "--to", moment)
        assert earlier["exported_later"] == ["gone", "last", "guest"]
        source.cli(f"{start} back")
        run(target, source, "guest", "finish", code=1)
        run(source, target, "gone", "verify")
        assert "stems from a restore" in run(source, target, "gone", "undo", "--force", "--yes", code=1)
        source.cli(f"{start} gone")
        back_up(source, storage)
        assert (
            "gone" in source.restore("again", storage, "--to", moment, "--cluster", earlier["uuid"])["exported_later"]
        )


def test_both_continuous_backups_have_a_hand_over_when_finish_ends(tmp_path):
    backups = [tmp_path / "backup-of-source", tmp_path / "backup-of-target"]
    with (
        Everstep(tmp_path / "source", "--namespace", "n", "--backup", backups[0]) as source,
        Everstep(tmp_path / "target", "--backup", backups[1]) as target,
    ):
        source.cli("workflow start -n n --type Open --task-queue q --workflow-id open")
        run(source, target, "n", "finish")
        # The nodes must get no chance for a last copy.
        kept = [shutil.copytree(backup, backup.with_suffix(".kept")) for backup in backups]
        assert source.restore("restored", kept[0])["exported_later"] == []
        target.restore("restored", kept[1])
        target.cli("workflow signal -n n --workflow-id open --name paid")
        # A restore resyncs, and `verify` doubts every resync since the hand-over.
        verified = run(source, target, "n", "verify", code=1)
        assert verified["counts"]["equal_runs"] == 1
        assert [(it["kind"], it["uncertain"]) for it in verified["problems"]] == [("namespace", True)]


def test_a_resync_leaves_format_3_only_for_an_imported_namespace(tmp_path):
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        target.stop()
        shutil.rmtree(target.folder / "db")
        with tarfile.open(ROOT / "tests/formats/format-3.tar.xz") as released:
            released.extraction_filter = getattr(tarfile, "data_filter", None)
            released.extractall(tmp_path)
        (tmp_path / "data").rename(target.folder / "db")
        target.restart()
        target.resync()
        asyncio.run(Commands(source, target, "n").run("export finish"))
        assert target.status()["format"] == 3
        target.resync()
        assert target.status()["format"] == 5
