"""What can happen between the steps of a migration, and during an interrupted one."""

import asyncio
import contextlib
import http.server
import threading
from datetime import UTC, datetime, timedelta

from by_hand import COMPLETE, command, event_types, run_task, start_child
from servers import EVERSTEP, Commands, Everstep, Temporal, eventually
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    ResetWorkflowExecutionRequest,
    StartWorkflowExecutionRequest,
)
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
)
from temporalio.service import RPCError


def test_a_run_that_is_reset_after_its_copy_hands_its_child_to_the_new_run(tmp_path):
    with Everstep(tmp_path / "source", "--namespace", "n") as source, Everstep(tmp_path / "target") as target:
        asyncio.run(reset_after_copy(source, target))


async def reset_after_copy(source, target):
    commands, client = Commands(source, target, "n"), await Client.connect(source.address, namespace="n")
    base = await client.start_workflow("Parent", id="parent", task_queue="q")
    await run_task(client, "q", start_child("child", "ABANDON"))
    await run_task(client, "q")
    await base.terminate()
    await commands.run("export copy")
    reset = ResetWorkflowExecutionRequest(namespace="n", workflow_task_finish_event_id=9, request_id="r")
    reset.workflow_execution.workflow_id = "parent"
    new_run_id = (await client.workflow_service.reset_workflow_execution(reset)).run_id
    await commands.run("export finish")

    client = await Client.connect(target.address, namespace="n")
    described = await client.get_workflow_handle("parent", run_id=base.result_run_id).describe()
    assert described.raw_description.workflow_extended_info.reset_run_id == new_run_id
    await client.get_workflow_handle("child").terminate()

    async def parent_knows():
        return "CHILD_WORKFLOW_EXECUTION_TERMINATED" in await event_types(client, "parent")

    await eventually(parent_knows)


def test_of_two_importers_at_once_one_takes_over(tmp_path):
    with (
        Temporal(tmp_path / "temporal", "--namespace", "n") as temporal,
        Everstep(tmp_path / "one") as one,
        Everstep(tmp_path / "other") as other,
    ):
        temporal.cli("workflow start -n n --type Open --task-queue q --workflow-id w")

        async def finish(cluster):
            process = await Commands(cluster, temporal, "n").start("import finish")
            await process.communicate()
            return process.returncode

        async def both():
            return await asyncio.gather(finish(one), finish(other))

        assert sorted(asyncio.run(both())) == [0, 1]


def test_a_failure_that_a_schedule_has_not_noticed_yet_pauses_it_at_the_target(tmp_path):
    with Temporal(tmp_path / "temporal", "--namespace", "n") as temporal, Everstep(tmp_path / "everstep") as cluster:
        asyncio.run(fail_unnoticed(temporal, cluster))


async def fail_unnoticed(temporal, cluster):
    source = await Client.connect(temporal.address, namespace="n")
    action = ScheduleActionStartWorkflow("Job", id="job", task_queue="q", execution_timeout=timedelta(seconds=1))
    rarely = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(days=3650))])
    schedule = Schedule(action, rarely, SchedulePolicy(pause_on_failure=True))
    await source.create_schedule("nightly", schedule, trigger_immediately=True)

    async def has_timed_out():
        return (await source.count_workflows("ExecutionStatus = 'TimedOut'")).count == 1

    await eventually(has_timed_out)
    # This one fails while an interrupted `finish` has it paused.
    action.id, action.execution_timeout = "later", timedelta(seconds=5)
    interrupted = await source.create_schedule("interrupted", schedule, trigger_immediately=True)
    now = datetime.now(UTC).isoformat()
    await interrupted.pause(
        note=f"Paused for a migration by everstep. It ran until {now}, and was paused at {now}; earlier note: "
    )

    # Temporal does not follow overlapping runs, so their failures pause nothing.
    action.id, schedule.policy.overlap = "overlapping", ScheduleOverlapPolicy.ALLOW_ALL
    await source.create_schedule("overlapping", schedule, trigger_immediately=True)

    async def all_have_timed_out():
        return (await source.count_workflows("ExecutionStatus = 'TimedOut'")).count == 3

    await eventually(all_have_timed_out)
    await Commands(cluster, temporal, "n").run("import finish")
    target = await Client.connect(cluster.address, namespace="n")
    for name in ("nightly", "interrupted"):
        state = (await target.get_schedule_handle(name).describe()).schedule.state
        assert state.paused and state.note.startswith("paused due to workflow"), name
    overlapping = await target.get_schedule_handle("overlapping").describe()
    assert not overlapping.schedule.state.paused and not overlapping.info.running_actions


def test_an_export_leaves_no_message_in_a_quarantine(tmp_path, monkeypatch):
    monkeypatch.setenv("EVERSTEP_PLANTED_PANICS", "Deliver:receiver")
    with Everstep(tmp_path / "source", "--namespace", "n") as source:
        monkeypatch.delenv("EVERSTEP_PLANTED_PANICS")
        with Everstep(tmp_path / "target") as target:
            asyncio.run(quarantined_export(source, target))


async def finish_while_a_worker_polls(commands, client):
    """A task that is due after the seal does not start for a poll from before."""
    await client.start_workflow("Later", id="later", task_queue="later", start_delay=timedelta(seconds=8))
    request = PollWorkflowTaskQueueRequest(namespace=client.namespace, task_queue={"name": "later"}, identity="me")
    poll = client.workflow_service.poll_workflow_task_queue(request)
    await asyncio.gather(poll, commands.run("export finish"))
    assert await event_types(client, "later") == ["WORKFLOW_EXECUTION_STARTED", "WORKFLOW_TASK_SCHEDULED"]


async def quarantined_export(source, target):
    commands, client = Commands(source, target, "n"), await Client.connect(source.address, namespace="n")
    await client.start_workflow("Receiver", id="receiver", task_queue="nobody")
    await client.start_workflow("Sender", id="sender", task_queue="q")
    send = command("signal_external_workflow_execution", execution={"workflow_id": "receiver"}, signal_name="s")
    await run_task(client, "q", send)
    (problem,) = (await commands.run("export check", code=1))["problems"]
    assert '"receiver" is quarantined' in problem["reason"]
    await client.get_workflow_handle("sender").terminate()
    assert '"receiver" is quarantined' in await commands.run("export finish", code=1)
    await client.start_workflow("Other", id="not-sealed", task_queue="nobody")

    source.stop()
    source.restart()
    release = await asyncio.create_subprocess_exec(EVERSTEP, "quarantine", "release", "--all", "--address", source.peer)
    assert await release.wait() == 0
    await finish_while_a_worker_polls(commands, client)
    client = await Client.connect(target.address, namespace="n")
    assert (await event_types(client, "receiver")).count("WORKFLOW_EXECUTION_SIGNALED") == 1


def test_a_parent_that_times_out_during_an_interrupted_export_ends_its_children(tmp_path):
    with (
        Temporal(tmp_path / "temporal", can_import=True) as temporal,
        Everstep(tmp_path / "everstep", "--namespace", "n") as cluster,
    ):
        asyncio.run(interrupted_export(temporal, cluster))


async def interrupted_export(temporal, cluster):
    commands = Commands(cluster, temporal, "n")
    source, target = [await Client.connect(server.address, namespace="n") for server in (cluster, temporal)]
    await commands.run("export copy")
    ends = {
        "TERMINATE": "WORKFLOW_EXECUTION_TERMINATED",
        "REQUEST_CANCEL": "WORKFLOW_EXECUTION_CANCEL_REQUESTED",
        "ABANDON": "WORKFLOW_TASK_SCHEDULED",
    }
    await source.start_workflow("Parent", id="parent", task_queue="q", run_timeout=timedelta(seconds=40))
    await run_task(source, "q", *(start_child(policy, policy) for policy in ends))

    async def children_have_started():
        return (await event_types(source, "parent")).count("CHILD_WORKFLOW_EXECUTION_STARTED") == len(ends)

    async def events_at_target(workflow_id="parent"):
        with contextlib.suppress(RPCError):
            return await event_types(target, workflow_id)

    async def parent_has_timed_out():
        return (await events_at_target())[-1] == "WORKFLOW_EXECUTION_TIMED_OUT"

    await eventually(children_have_started)
    # The low rate leaves time to kill the command between the parent and its children.
    process = await commands.start("export finish", "--rate", 4)
    await eventually(events_at_target)
    process.kill()
    await process.communicate()
    assert not await events_at_target("TERMINATE") and not await parent_has_timed_out()
    await eventually(parent_has_timed_out)
    await commands.run("export finish")
    for policy, end in ends.items():
        assert (await events_at_target(policy))[-1] == end


class Receiver(http.server.ThreadingHTTPServer):
    """Records the completion callbacks that it gets, and refuses them while it is down."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            if self.server.is_up:
                self.server.received.append((self.path, self.headers["nexus-operation-state"]))
            self.send_response(200 if self.server.is_up else 503)
            self.end_headers()

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.is_up, self.received = False, []
        threading.Thread(target=self.serve_forever, daemon=True).start()


def test_the_source_delivers_only_the_callbacks_of_what_closed_before_the_hand_over(tmp_path):
    allowed = ["--dynamic-config-value", 'component.callbacks.allowedAddresses=[{"Pattern":"*","AllowInsecure":true}]']
    with (
        Everstep(tmp_path / "source", "--namespace", "n", *allowed) as source,
        Everstep(tmp_path / "target", *allowed) as target,
        Receiver() as receiver,
    ):
        asyncio.run(move_callbacks(source, target, receiver))


async def move_callbacks(source, target, receiver):
    commands, client = Commands(source, target, "n"), await Client.connect(source.address, namespace="n")
    for name in ("closed", "open"):
        request = StartWorkflowExecutionRequest(namespace="n", workflow_id=name, request_id=name)
        request.workflow_type.name, request.task_queue.name, request.workflow_run_timeout.seconds = "Open", name, 20
        request.completion_callbacks.add().nexus.url = f"http://127.0.0.1:{receiver.server_port}/{name}"
        await client.workflow_service.start_workflow_execution(request)
    await run_task(client, "closed", COMPLETE)
    await commands.run("export finish")
    await run_task(await Client.connect(target.address, namespace="n"), "open", COMPLETE)
    assert [problem["id"] for problem in (await commands.run("export verify", code=1))["problems"]] == ["closed"]
    receiver.is_up = True

    async def all_were_tried():
        (callback,) = (await client.get_workflow_handle("open").describe()).raw_description.callbacks
        return callback.attempt > 0 and len(receiver.received) >= 2

    await eventually(all_were_tried)
    assert sorted(receiver.received) == [("/closed", "succeeded"), ("/open", "succeeded")]
