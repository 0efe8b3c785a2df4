"""A command's request to a schedule is delayed, or crosses a user's. The cases mostly wait, so they run at once."""

import asyncio
import concurrent.futures
import contextlib
import itertools
import re
import time
import traceback
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from by_hand import COMPLETE, run_task
from held import Held, Kept
from older import Older, Relay
from servers import PATIENCE, Commands, Everstep, Temporal, copy_again, eventually, namespaces
from temporalio import client as sdk
from temporalio.api.workflowservice.v1 import (
    DescribeScheduleRequest,
    GetWorkflowExecutionHistoryReverseResponse,
    PatchScheduleRequest,
    PollWorkflowTaskQueueRequest,
    SignalWorkflowExecutionRequest,
    UpdateScheduleRequest,
    WorkflowServiceStub,
)
from temporalio.client import Client
from temporalio.service import RPCError

EVERY, JITTER = timedelta(seconds=2), timedelta(seconds=55)
OVERLAP = sdk.SchedulePolicy(overlap=sdk.ScheduleOverlapPolicy.ALLOW_ALL)
BUFFER_ALL = sdk.SchedulePolicy(overlap=sdk.ScheduleOverlapPolicy.BUFFER_ALL)
FAIL = {
    "command_type": "COMMAND_TYPE_FAIL_WORKFLOW_EXECUTION",
    "fail_workflow_execution_command_attributes": {"failure": {}},
}
FINISH, UNDO = ["import finish"], ["import undo", "--yes"]
DELAYED = "abcdefghijklmnop"
LAGGING = ["a", "b", "c", "d"]
TRUST, ACKNOWLEDGE, LET_SKIP = "--trust-deadlines", "--acknowledge-uncertain", "--let-schedules-skip"
CHANGED = "a user has changed its spec, overlap policy or limit"
CROSSED = "has crossed this command's request. The command repeats it"
OUTDATED = "has written an outdated note"
UNREADABLE = "does not show the history of the scheduler"
NO_FURTHER_STEP = 'takes no further step for the schedule "job"'
FIRST_PATCH, LAST_PATCH = b"Being resumed", b"Resumed by everstep"


class WithoutData(Relay):
    """Like Temporal Cloud, lets nobody write a namespace's data."""

    def relay(self, path, request, call):
        if path.endswith("UpdateNamespace"):
            call.abort(grpc.StatusCode.PERMISSION_DENIED, "Request unauthorized.")
        return super().relay(path, request, call)


class Overtaken(Relay):
    """Follows the first patch of a resumption with a user's pause, which displaces it in a busy scheduler."""

    def relay(self, path, request, call):
        if not path.endswith("PatchSchedule") or FIRST_PATCH not in request:
            return super().relay(path, request, call)
        send, own = self.channel.unary_unary(path), PatchScheduleRequest.FromString(request)
        ids = {"namespace": own.namespace, "schedule_id": own.schedule_id}
        past = {"start_time": datetime(2020, 1, 1, tzinfo=UTC), "end_time": datetime(2020, 1, 1, 0, 0, 18, tzinfo=UTC)}
        send(PatchScheduleRequest(**ids, patch={"backfill_request": [past]}).SerializeToString())
        time.sleep(0.01)
        answer = send(request)
        send(PatchScheduleRequest(**ids, patch={"pause": "stop"}).SerializeToString())
        return answer


class BetweenRuns(Relay):
    """Lists no schedule, like Temporal while the scheduler continues as new."""

    def relay(self, path, request, call):
        return b"" if path.endswith("ListSchedules") else super().relay(path, request, call)


class OlderBetweenRuns(BetweenRuns, Older):
    pass


class RolledOver(Relay):
    """Follows the first patch of a resumption with a user's stale update, and lets the scheduler continue as new."""

    def relay(self, path, request, call):
        if not path.endswith("PatchSchedule") or FIRST_PATCH not in request:
            return super().relay(path, request, call)
        own, service = PatchScheduleRequest.FromString(request), WorkflowServiceStub(self.channel)
        ids = {"namespace": own.namespace, "schedule_id": own.schedule_id}
        read = service.DescribeSchedule(DescribeScheduleRequest(**ids)).schedule
        answer = super().relay(path, request, call)
        service.UpdateSchedule(UpdateScheduleRequest(**ids, schedule=read))
        service.DescribeSchedule(DescribeScheduleRequest(**ids))
        scheduler = {"workflow_id": f"temporal-sys-scheduler:{own.schedule_id}"}
        signal = {"workflow_execution": scheduler, "signal_name": "force-continue-as-new"}
        service.SignalWorkflowExecution(SignalWorkflowExecutionRequest(namespace=own.namespace, **signal))
        service.DescribeSchedule(DescribeScheduleRequest(**ids))
        return answer


class TimedOut(Relay):
    """Shows a workflow task of the scheduler as timed out, once that has started the workflows of a backfill."""

    is_due = False

    def relay(self, path, request, call):
        answer = super().relay(path, request, call)
        self.is_due |= path.endswith("PatchSchedule") and LAST_PATCH in request
        if not self.is_due or not path.endswith("GetWorkflowExecutionHistoryReverse"):
            return answer
        failure = {"events": [{"event_type": "EVENT_TYPE_WORKFLOW_TASK_TIMED_OUT", "event_time": datetime.now(UTC)}]}
        return GetWorkflowExecutionHistoryReverseResponse(history=failure).SerializeToString() + answer


class WithoutHistory(Relay):
    """Refuses to read a scheduler's history, except for the first requests, or until a request contains some bytes."""

    def __init__(self, temporal, answered=0, until=None):
        super().__init__(temporal)
        self.reads, self.until = itertools.repeat(-1) if until else itertools.count(-answered), until

    def relay(self, path, request, call):
        if self.until and self.until in path.encode() + request:
            self.reads = itertools.count()
        if "GetWorkflowExecutionHistory" in path and b"temporal-sys-scheduler:" in request and next(self.reads) >= 0:
            call.abort(grpc.StatusCode.UNIMPLEMENTED, "unknown method")
        return super().relay(path, request, call)


class Slow(Relay):
    def __init__(self, temporal, method, delay):
        super().__init__(temporal)
        self.method, self.delay = method, delay

    def relay(self, path, request, call):
        time.sleep(self.delay.total_seconds() * path.endswith(self.method))
        return super().relay(path, request, call)


class Case:
    """A namespace with a schedule whose workflows may overlap and soon end, so that a repeated time shows."""

    def __init__(self, source, target, temporal, namespace, everstep=None):
        self.source, self.target, self.temporal, self.namespace = source, target, temporal, namespace
        self.everstep = everstep
        self.commands = Commands(target, source, namespace, TRUST)

    async def create(self, jitter=None, limit=0, policy=OVERLAP, timeout=EVERY / 2):
        self.client = await Client.connect(self.source.address, namespace=self.namespace)
        action = sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs", run_timeout=timeout)
        spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(EVERY)], jitter=jitter)
        state = sdk.ScheduleState(limited_actions=limit > 0, remaining_actions=limit)
        self.schedule = await self.client.create_schedule("job", sdk.Schedule(action, spec, policy, state))
        await eventually(self.times)

    async def times(self):
        runs = self.client.list_workflows("WorkflowType = 'Job'")
        return sorted([datetime.fromisoformat(run.id.removeprefix("job-")) async for run in runs])

    async def state(self):
        return (await self.schedule.describe()).schedule.state

    @contextlib.asynccontextmanager
    async def stalled(self, step, *where):
        with Held(self.source, *where) as relay:
            process = await Commands(self.target, relay, self.namespace, TRUST).start(*step)
            assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
            yield relay, process

    @contextlib.asynccontextmanager
    async def killed(self, step, method, containing=b""):
        """Kills a command while a request of it is under way, which arrives after the block."""
        async with self.stalled(step, method, "late", containing) as (relay, process):
            process.kill()
            await process.communicate()
            yield
            relay.is_released.set()
            assert await asyncio.to_thread(relay.has_passed.wait, PATIENCE)

    async def pause(self, method="PatchSchedule", flags=(), **options):
        await self.create(**options)
        async with self.killed([*FINISH, *flags], method):
            pass

    async def assert_each_time_has_run_once(self, keep=bool):
        """Temporal starts a backfill's times beside later ones, and lists workflows in any order."""
        since = datetime.now(UTC)

        async def lacks_no_time():
            times = list(filter(keep, await self.times()))
            gaps = {later - earlier for earlier, later in itertools.pairwise(times)}
            return gaps and times[-1] > since + EVERY and max(gaps) <= EVERY and gaps

        assert await eventually(lacks_no_time) == {EVERY}


async def resume_late_and_again(case):
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await asyncio.sleep(5)
    await case.commands.run(*UNDO)


async def a_delayed_resumption_skips_no_time(case):
    await case.pause()
    await resume_late_and_again(case)
    await case.assert_each_time_has_run_once()
    assert (await case.state()).note == LAST_PATCH.decode()


async def a_delayed_resumption_skips_no_time_with_jitter(case):
    await case.pause(jitter=EVERY)
    await resume_late_and_again(case)
    await case.assert_each_time_has_run_once()


async def a_long_pause_skips_no_time_with_jitter(case):
    await case.pause(jitter=EVERY)
    await asyncio.sleep(20)
    paused = (await case.times())[-1]
    passed = paused + (datetime.now(UTC) - paused) // EVERY * EVERY - EVERY
    assert "not checked" not in await case.commands.run(*UNDO)
    await case.client.get_workflow_handle(f"job-{passed:%Y-%m-%dT%H:%M:%SZ}").describe()
    await case.assert_each_time_has_run_once()


async def a_failure_of_the_scheduler_during_the_backfill_is_named(case):
    await case.pause()
    with TimedOut(case.source) as relay:
        commands = Commands(case.target, relay, case.namespace, TRUST)
        assert "may repeat or skip times" in await commands.run(*UNDO, code=1)
    await case.commands.run(*UNDO, "--force", ACKNOWLEDGE)


async def so_is_a_backfill_that_undo_cannot_follow(case):
    await case.pause()
    with WithoutHistory(case.source) as relay:
        commands = Commands(case.target, relay, case.namespace, TRUST)
        assert UNREADABLE in await commands.run(*UNDO, ACKNOWLEDGE, code=1)
        await commands.run(*UNDO, ACKNOWLEDGE)
    await case.assert_each_time_has_run_once()


async def so_is_a_users_pause_that_undo_cannot_see(case):
    await case.pause()
    await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
    await case.schedule.pause(note="stop")
    with WithoutHistory(case.source) as relay:
        assert UNREADABLE in await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, ACKNOWLEDGE, code=1)
    assert (await case.state()).note == "stop"


async def a_schedule_stays_paused_until_that_history_can_be_read(case):
    await case.pause()
    for step, answered in (([*FINISH, "--leave-refused"], 0), (UNDO, 0), (UNDO, 2)):
        with WithoutHistory(case.source, answered) as relay:
            refusal = await Commands(case.target, relay, case.namespace, TRUST).run(*step, code=1)
        assert NO_FURTHER_STEP in refusal and "uncertain: " not in refusal and (await case.state()).paused
    await case.commands.run(*UNDO)
    await case.assert_each_time_has_run_once()


async def finish_hands_nothing_over_if_that_history_is_hidden_from_the_pause_on(case):
    await case.create()
    with WithoutHistory(case.source, until=b"PatchSchedule") as relay:
        report = await Commands(case.target, relay, case.namespace, TRUST).run(*FINISH, code=1)
    assert "a history cannot be read" in str(report)
    await case.commands.run(*UNDO)
    await case.assert_each_time_has_run_once()


async def finish_names_a_pause_that_a_user_has_taken_over_unseen(case):
    await case.pause()
    await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
    await case.schedule.pause(note="stop")
    await asyncio.sleep(EVERY.seconds)
    with WithoutHistory(case.source) as relay:
        commands = Commands(case.target, relay, case.namespace, TRUST)
        assert UNREADABLE in await commands.run(*FINISH, code=1)
        await commands.run(*FINISH, ACKNOWLEDGE)


async def so_does_one_that_has_no_record_of_that_pause(case, step=FINISH, may_write_later=False):
    await case.create()
    with WithoutData(case.source) as case.source:
        async with case.killed(FINISH, "PatchSchedule"):
            pass
        await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
        await case.schedule.pause(note="stop")
        await asyncio.sleep(EVERY.seconds)
        with WithoutHistory(case.temporal if may_write_later else case.source) as relay:
            commands = Commands(case.target, relay, case.namespace, TRUST)
            assert UNREADABLE in await commands.run(*step, code=1)
            await commands.run(*step, ACKNOWLEDGE)


async def so_does_one_that_may_write_records_by_then(case):
    await so_does_one_that_has_no_record_of_that_pause(case, may_write_later=True)


async def so_does_an_undo_that_may_write_records_by_then(case):
    await so_does_one_that_has_no_record_of_that_pause(case, UNDO, may_write_later=True)


async def verify_doubts_a_skipped_trigger_without_that_history(case):
    await case.create(policy=sdk.SchedulePolicy(), timeout=None)
    await case.commands.run(*FINISH)
    await case.schedule.trigger()
    await case.schedule.describe()
    assert "may lack a trigger" in str(await case.commands.run("import verify", code=1))
    with WithoutHistory(case.source) as relay:
        report = await Commands(case.target, relay, case.namespace).run("import verify", code=1)
    assert any("a later trigger" in it["reason"] and it["uncertain"] for it in report["problems"])


async def verify_only_doubts_a_request_that_finish_has_repeated(case):
    await case.create(policy=sdk.SchedulePolicy(), timeout=None)
    await case.commands.run(*FINISH)
    client = await Client.connect(case.source.address, namespace=case.namespace, identity="a (repeated by everstep)")
    await client.get_schedule_handle("job").trigger()
    await case.schedule.describe()
    assert "`finish` has repeated one" in str(await case.commands.run("import verify", code=1))
    await case.commands.run("import verify", "--allow-uncertain")


async def without_that_history_a_schedule_moves_only_if_its_user_has_paused_it(case):
    with WithoutHistory(case.source) as relay:
        commands = Commands(case.target, relay, case.namespace, TRUST)
        await assert_that_it_moves_only_if_its_user_has_paused_it(case, commands, "history cannot be read", ACKNOWLEDGE)


async def an_export_is_refused_without_that_history(case):
    await case.create()
    with WithoutHistory(case.temporal) as relay:
        refusal = await Commands(case.source, relay, case.namespace).run("export finish", "--leave-refused", code=1)
    assert "does not show the histories" in refusal
    await case.assert_each_time_has_run_once()


async def verify_names_such_a_failure_after_an_export(case):
    await interrupt_export(case, FIRST_PATCH, "--overlap-schedules", policy=BUFFER_ALL, timeout=None)
    await asyncio.sleep(2 * EVERY.total_seconds())
    await case.commands.run("export finish")
    assert "may have yet to start" in str(await case.commands.run("export verify"))
    with TimedOut(case.temporal) as relay:
        relay.is_due = True
        commands = Commands(case.source, relay, case.namespace)
        assert "may repeat or skip times" in str(await commands.run("export verify", code=1))
    with WithoutHistory(case.temporal) as relay:
        assert UNREADABLE in str(await Commands(case.source, relay, case.namespace).run("export verify", code=1))


async def an_export_skips_no_time_with_jitter(case):
    await case.create(jitter=EVERY)
    await Commands(case.source, case.temporal, case.namespace).run("export finish")
    case.client = await Client.connect(case.temporal.address, namespace=case.namespace)
    await case.assert_each_time_has_run_once()


async def create_ahead(case, names, define):
    """Creates schedules that begin at `case.first`, and returns shortly before. Starts over if one came too late."""
    case.client = await Client.connect(case.source.address, namespace=case.namespace)
    for lead in (4, 12, 36):
        case.first = datetime.fromtimestamp(time.time() // 2 * 2 + lead, UTC)
        handles = [await case.client.create_schedule(name, define(name)) for name in names]
        described = await asyncio.gather(*(handle.describe() for handle in handles))
        if max(it.info.created_at for it in described) < case.first - EVERY / 2:
            await sleep_until(case.first - EVERY)
            return handles
        await asyncio.gather(*(handle.delete() for handle in handles))
    raise AssertionError("the server takes too long to create schedules")


async def sleep_until(moment):
    await asyncio.sleep((moment - datetime.now(UTC)).total_seconds())


def from_first(case, every, **options):
    interval = sdk.ScheduleIntervalSpec(every, timedelta(seconds=case.first.timestamp()) % every)
    return sdk.ScheduleSpec(intervals=[interval], start_at=case.first, **options)


async def create_with_one_delayed_time(case, limit=0, is_last=True, jitter=JITTER):
    """Each schedule's jitter differs between the servers. Returns when all times are due."""

    def define(name):
        every, end_at = (JITTER, case.first + EVERY) if is_last else (timedelta(days=1), None)
        action = sdk.ScheduleActionStartWorkflow("Job", id=name, task_queue="jobs", run_timeout=EVERY / 2)
        state = sdk.ScheduleState(limited_actions=limit > 0, remaining_actions=limit)
        return sdk.Schedule(action, from_first(case, every, jitter=jitter, end_at=end_at), OVERLAP, state)

    await create_ahead(case, DELAYED, define)
    return case.first + JITTER


async def export(commands):
    await (await commands.start("export finish")).communicate()  # It may leave schedules paused.
    await commands.run("export finish")


async def assert_that_each_has_run_once(case, server, due):
    async def have_run():
        runs = [run.id.split("-", 1) async for run in target.list_workflows("WorkflowType = 'Job'")]
        ids = sorted(name for name, nominal in runs if datetime.fromisoformat(nominal) > case.first - EVERY)
        return set(ids) == set(DELAYED) and "".join(ids)

    await sleep_until(due + EVERY)
    target = await Client.connect(server.address, namespace=case.namespace)
    assert await eventually(have_run) == DELAYED


async def export_and_assert_that_each_has_run_once(case, own, other, due):
    await export(Commands(own, other, case.namespace, TRUST))
    await assert_that_each_has_run_once(case, other, due)


async def an_export_repeats_no_time_that_temporal_delays_more(case):
    """Temporal's cache of times begins at `start_at`."""
    due = await create_with_one_delayed_time(case)
    await asyncio.sleep(20)
    await export_and_assert_that_each_has_run_once(case, case.source, case.temporal, due)


async def a_move_back_repeats_no_time_that_everstep_delays_more(case):
    due = await create_with_one_delayed_time(case)
    await asyncio.sleep(12)
    await case.commands.run(*FINISH)
    await asyncio.to_thread(case.temporal.cli, f"operator namespace delete --namespace {case.namespace} --yes")
    await copy_again(Commands(case.target, case.temporal, case.namespace), "export")
    await export_and_assert_that_each_has_run_once(case, case.target, case.temporal, due)


async def a_further_move_repeats_no_time_that_everstep_delays_more(case):
    """Everstep would not start the workflow again, but use up an action."""
    due = await create_with_one_delayed_time(case, limit=2)
    await asyncio.sleep(12)
    await case.commands.run(*FINISH)
    await export_and_assert_that_each_has_run_once(case, case.target, case.everstep, due)
    last = await Client.connect(case.everstep.address, namespace=case.namespace)
    for name in DELAYED:
        assert (await last.get_schedule_handle(name).describe()).schedule.state.remaining_actions == 1


async def create_with_a_time_that_is_delayed_for_days(case):
    every, action = timedelta(days=1000), sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs")
    (case.schedule,) = await create_ahead(
        case, ["job"], lambda _: sdk.Schedule(action, from_first(case, every, jitter=every))
    )
    await sleep_until(case.first + EVERY / 2)


async def interrupt_wait(commands, *step):
    process = await commands.start(*step)
    await process.stderr.readuntil(b"Workers need not wait")
    process.kill()
    await process.communicate()


async def an_export_hands_over_before_it_waits_for_a_delayed_time(case):
    await create_with_a_time_that_is_delayed_for_days(case)
    commands = Commands(case.source, case.temporal, case.namespace)
    report = await commands.run("export finish", code=1)
    assert "serves the namespace" in report["result"] and "jitter delays" in report["problems"][0]["reason"]
    await interrupt_wait(commands, "export finish")
    assert "left it paused" in str(await commands.run("export verify", code=1))
    await (await Client.connect(case.temporal.address, namespace=case.namespace)).get_schedule_handle("job").unpause()
    assert "has yet to resume" in str(await commands.run("export verify", code=1))
    assert "skips the times from" in await commands.run("export finish", code=1)
    assert "skips the times from" in str(await commands.run("export verify", code=1))
    await commands.run("export finish", ACKNOWLEDGE)
    await commands.run("export verify")


async def give_up(case, after=timedelta()):
    """Lets `finish` pause all schedules, and then fail for a late client."""
    client = await Client.connect(case.source.address, namespace=case.namespace)
    async with case.stalled(FINISH, "PatchSchedule", "answer" if after else "request") as (relay, finish):
        await client.start_workflow("Late", id="late", task_queue="late")
        await asyncio.sleep(after.total_seconds())
        relay.is_released.set()
        errors = (await finish.communicate())[1]
    assert finish.returncode == 1
    return errors


async def undo_names_the_times_that_wait_since_a_finish_was_given_up(case):
    await case.create(policy=BUFFER_ALL, timeout=None)
    assert b"uncertain: " in await give_up(case, after=2 * EVERY)
    assert "may have yet to start times of the pause" in await case.commands.run(*UNDO, code=1)
    await case.commands.run(*UNDO, ACKNOWLEDGE)


async def a_finish_that_is_given_up_does_not_wait_for_a_delayed_time(case):
    await create_with_a_time_that_is_delayed_for_days(case)
    assert b"cannot be resumed before" in await give_up(case)
    careful = Commands(case.target, case.source, case.namespace)
    await interrupt_wait(careful, *UNDO, "--force")
    await careful.run(*FINISH)


async def finish_stops_if_temporal_hides_whether_a_delayed_time_remains(case):
    await create_with_a_time_that_is_delayed_for_days(case)
    await case.schedule.update(lambda it: sdk.ScheduleUpdate(it.description.schedule))
    for toggle in (case.schedule.pause, case.schedule.unpause):
        await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
        await toggle()
    for step in ("import check", "import finish"):
        (problem,) = (await case.commands.run(step, code=1))["problems"]
        assert "does not show whether that time has yet to start" in problem["reason"]
    assert not (await case.state()).paused


async def that_refusal_ends_when_the_time_is_due(case):
    """A paused scheduler goes on listing the time as a future one."""
    due = await create_with_one_delayed_time(case, is_last=False)
    await asyncio.sleep(4)
    await update_all(case.source, case.namespace)
    for schedule in map(case.client.get_schedule_handle, DELAYED):
        await schedule.describe()
        await schedule.pause()
    await sleep_until(due)
    await case.commands.run(*FINISH)


async def an_export_names_the_delayed_time_of_a_paused_schedule(case):
    await create_with_a_time_that_is_delayed_for_days(case)
    await case.schedule.pause()
    for step in ("export check", "export finish"):
        assert "even if you unpause" in str(await Commands(case.source, case.temporal, case.namespace).run(step))


async def update_all(server, namespace, shift=timedelta()):
    def set_jitter(it):
        # The SDK sends no conflict token, so an update that crosses an action would give it back to the limit.
        if any(due < datetime.now(UTC) + timedelta(seconds=5) for due in it.description.info.next_action_times):
            return None
        spec = it.description.schedule.spec
        spec.intervals[0].offset = ((spec.intervals[0].offset or timedelta()) + shift) % spec.intervals[0].every
        spec.start_at += shift
        spec.jitter = JITTER
        return sdk.ScheduleUpdate(it.description.schedule)

    client = await Client.connect(server.address, namespace=namespace)
    for name in DELAYED:
        await client.get_schedule_handle(name).update(set_jitter)


async def assert_that_each_has_taken_one_action(case, server, due):
    """No server would start a workflow twice by itself, but it would use up an action."""
    await assert_that_each_has_run_once(case, server, due)
    client = await Client.connect(server.address, namespace=case.namespace)
    for name in DELAYED:
        assert (await client.get_schedule_handle(name).describe()).schedule.state.remaining_actions == 1


async def add_jitter_after_a_time(case, limit=2):
    """Also moves the time, so that its workflow's id does not show that it has started."""
    due = await create_with_one_delayed_time(case, limit, is_last=False, jitter=None)
    await assert_that_each_has_run_once(case, case.source, due - JITTER)
    await update_all(case.source, case.namespace, shift=timedelta(seconds=-1))
    return due


async def an_import_repeats_no_time_that_new_jitter_would_delay(case):
    due = await add_jitter_after_a_time(case)
    await case.commands.run(*FINISH)
    await assert_that_each_has_taken_one_action(case, case.target, due)


async def nor_does_an_export_whose_unpause_comes_after_that_delay(case):
    due = await create_with_one_delayed_time(case, jitter=None)
    await assert_that_each_has_run_once(case, case.source, due - JITTER)
    await update_all(case.source, case.namespace)
    with Held(case.temporal, "PatchSchedule", "late", FIRST_PATCH) as relay:
        finish = await Commands(case.source, relay, case.namespace).start("export finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        await asyncio.sleep(2)  # The other schedules get as far.
        finish.kill()
        await finish.communicate()
        await sleep_until(due)
        relay.is_released.set()
        assert await asyncio.to_thread(relay.has_passed.wait, PATIENCE)
        await export_and_assert_that_each_has_run_once(case, case.source, case.temporal, due)


async def nor_does_a_move_between_clusters_while_a_user_pauses_it(case):
    async def toggle(server, method):
        client = await Client.connect(server.address, namespace=case.namespace)
        await asyncio.gather(*(method(client.get_schedule_handle(name)) for name in DELAYED))

    due = await add_jitter_after_a_time(case)
    await toggle(case.source, sdk.ScheduleHandle.pause)
    await case.commands.run(*FINISH)
    await toggle(case.target, sdk.ScheduleHandle.unpause)
    await assert_that_each_has_taken_one_action(case, case.target, due)


async def nor_does_one_that_finds_no_actions_left(case):
    def allow_one(it):
        it.description.schedule.state.remaining_actions = 1
        return sdk.ScheduleUpdate(it.description.schedule)

    due = await add_jitter_after_a_time(case, limit=1)
    await case.commands.run(*FINISH)
    client = await Client.connect(case.target.address, namespace=case.namespace)
    await asyncio.gather(*(client.get_schedule_handle(name).update(allow_one) for name in DELAYED))
    await assert_that_each_has_taken_one_action(case, case.target, due)


async def nor_does_an_undo(case):
    due = await add_jitter_after_a_time(case)
    await give_up(case)
    await case.commands.run(*UNDO)
    await assert_that_each_has_taken_one_action(case, case.source, due)


async def an_overdue_time_does_not_wait_for_a_delayed_one(case):
    """The two would overlap. The second time's jitter ends at the next time, which is years away."""
    case.client, first = await Client.connect(case.source.address, namespace=case.namespace), int(time.time()) + 14
    every = timedelta(days=1000)
    intervals = [sdk.ScheduleIntervalSpec(every, timedelta(seconds=at) % every) for at in (first, first + 1)]
    action = sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs")
    await case.client.create_schedule("job", sdk.Schedule(action, sdk.ScheduleSpec(intervals=intervals, jitter=every)))
    async with case.killed(FINISH, "PatchSchedule"):
        pass
    await asyncio.sleep(first + 1 - time.time())
    await interrupt_wait(case.commands, *UNDO)
    assert await eventually(case.times) == [datetime.fromtimestamp(first, UTC)]


async def updates_around_a_move_drop_no_delayed_time(case):
    due = await create_with_one_delayed_time(case, limit=2, is_last=False)
    await asyncio.sleep(4)
    await update_all(case.source, case.namespace)
    if case.source is case.temporal:
        await give_up(case)
        await case.commands.run(*UNDO)
    else:
        await export(Commands(case.source, case.temporal, case.namespace))
    await update_all(case.temporal, case.namespace)
    await assert_that_each_has_taken_one_action(case, case.temporal, due)


async def updates_around_an_export_drop_no_delayed_time(case):
    await updates_around_a_move_drop_no_delayed_time(case)


async def an_import_takes_over_what_an_export_has_left_paused(case):
    due = await create_with_one_delayed_time(case, limit=2, is_last=False)
    await asyncio.sleep(12)
    await (await Commands(case.source, case.temporal, case.namespace).start("export finish")).communicate()
    await Commands(case.target, case.temporal, case.namespace).run(*FINISH)
    await assert_that_each_has_taken_one_action(case, case.target, due)


async def a_delayed_resumption_keeps_to_a_limit(case):
    await case.pause(limit=1000)
    await resume_late_and_again(case)
    await case.assert_each_time_has_run_once()
    await case.schedule.pause()
    described = await case.schedule.describe()
    assert described.info.num_actions + described.schedule.state.remaining_actions == 1000


async def create_as_paused_behind_a_time(case, policy=OVERLAP, limit=5):
    """The note then ends a millisecond before that time."""
    case.client = await Client.connect(case.source.address, namespace=case.namespace, identity="everstep-migration")
    case.first = datetime.now(UTC).replace(microsecond=0) - 5 * EVERY
    ran_until, paused = case.first - timedelta(milliseconds=1), case.first + EVERY
    times = f"It ran until {ran_until.isoformat()}, and was paused at {paused.isoformat()}"
    state = sdk.ScheduleState(f"Paused for a migration by everstep. {times}; earlier note: ", True, limit > 0, limit)
    action = sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs")
    definition = sdk.Schedule(action, from_first(case, timedelta(days=1)), policy, state)
    case.schedule = await case.client.create_schedule("job", definition)

    async def is_listed():
        return [entry async for entry in await case.client.list_schedules()]

    await eventually(is_listed)


async def a_time_that_was_overdue_at_the_pause_is_taken_and_deducted(case, kind=Relay):
    await create_as_paused_behind_a_time(case)
    with kind(case.source) as relay:
        await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, "--force")
    assert await eventually(case.times) == [case.first] and (await case.state()).remaining_actions == 4


async def so_is_it_where_a_backfill_excludes_its_start(case):
    await a_time_that_was_overdue_at_the_pause_is_taken_and_deducted(case, Older)


async def an_import_is_refused_if_a_trigger_hides_such_a_time(case):
    await create_as_paused_behind_a_time(case)
    await case.schedule.trigger()
    await eventually(case.times)
    assert "an action has overtaken times" in str(await case.commands.run("import check", code=1))


async def such_a_time_is_taken_after_the_workflow_of_a_later_trigger(case):
    """An old version does not tell whether times wait behind a running workflow."""

    async def has_started():
        return case.first in await case.times()

    await create_as_paused_behind_a_time(case, BUFFER_ALL, limit=0)
    await case.schedule.trigger()
    (triggered,) = await eventually(case.times)
    with Older(case.source) as relay:
        await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, "--force", ACKNOWLEDGE)
    await case.client.get_workflow_handle(f"job-{triggered:%Y-%m-%dT%H:%M:%SZ}").terminate()
    await eventually(has_started)


async def a_delayed_time_is_named_if_an_old_version_may_drop_it_for_a_request(case):
    await create_with_a_time_that_is_delayed_for_days(case)
    own = await Client.connect(case.source.address, namespace=case.namespace, identity="everstep-migration")
    note = f"Being resumed by everstep, which has made up for the times until {case.first.isoformat()}; earlier note: "
    await own.get_schedule_handle("job").unpause(note=note)
    with Older(case.source) as relay:
        errors = await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, "--force", code=1)
    assert "which jitter was delaying as it was resumed" in errors


async def resume_slowly(case, method, delay, code):
    await case.pause(limit=1000)
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await asyncio.sleep(EVERY.seconds)
    with Slow(case.source, method, delay) as relay:
        return await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, code=code)


async def the_count_of_missed_times_outlasts_actions_on_a_slow_server(case):
    await resume_slowly(case, "ListScheduleMatchingTimes", EVERY / 3, code=0)
    await case.assert_each_time_has_run_once()


async def times_are_named_if_actions_overtake_every_update(case):
    assert "takes actions faster" in await resume_slowly(case, "UpdateSchedule", 1.5 * EVERY, code=1)
    await case.commands.run(*UNDO, ACKNOWLEDGE)


async def a_delayed_resumption_on_everstep_skips_no_time(case):
    await case.pause("SuspendSchedule", jitter=EVERY)
    async with case.killed(UNDO, "ResumeSchedule"):
        await asyncio.sleep(5)
    assert "before a command had looked at all work" in await case.commands.run(*UNDO, code=1)
    await case.assert_each_time_has_run_once()
    assert (await case.state()).note is None


async def a_request_that_comes_after_the_next_command_repeats_no_time(case):
    await case.pause()
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await case.commands.run(*UNDO)
    await case.assert_each_time_has_run_once()


async def no_command_goes_on_while_a_request_may_arrive(case):
    careful = Commands(case.target, case.source, case.namespace)
    await case.create()
    async with case.killed(FINISH, "PatchSchedule"):
        for step in (FINISH, [*UNDO, "--force"], UNDO):
            assert TRUST in await careful.run(*step, code=1)
    await case.commands.run(*UNDO)
    await careful.run(*UNDO, "--force")
    await case.assert_each_time_has_run_once()


async def a_finish_hands_nothing_over_after_an_unanswered_request(case):
    await case.create()
    with Held(case.source, "PatchSchedule", "refusal") as relay:
        finish = await Commands(case.target, relay, case.namespace).start(*FINISH)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        relay.is_released.set()
        assert TRUST.encode() in (await finish.communicate())[1]
    assert (finish.returncode, (await case.state()).paused) == (1, False)
    await case.assert_each_time_has_run_once()


async def nor_does_one_that_may_not_write_the_namespaces_data(case):
    await case.create()
    with WithoutData(case.source) as case.source:
        careful = Commands(case.target, case.source, case.namespace)
        async with case.killed(FINISH, "PatchSchedule"):
            assert TRUST in await careful.run(*UNDO, "--force", code=1)
        assert TRUST in await careful.run(*FINISH, code=1)
        await Commands(case.target, case.source, case.namespace, TRUST).run(*UNDO)
    await case.assert_each_time_has_run_once()


async def an_undo_that_may_not_write_awaits_a_pause_within_its_deadline(case):
    await case.create()
    with WithoutData(case.source) as case.source:
        async with case.killed(FINISH, "PatchSchedule"):
            undo = await Commands(case.target, case.source, case.namespace, TRUST).start(*UNDO)
            await undo.stderr.readuntil(b"have expired")
        await undo.communicate()
    assert undo.returncode == 0
    await case.assert_each_time_has_run_once()


async def a_schedule_that_is_not_found_once_is_resumed(case):
    await case.pause()
    with Kept(case.source, "DescribeSchedule", code=grpc.StatusCode.NOT_FOUND) as relay:
        await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO)
    await case.assert_each_time_has_run_once()


async def so_is_one_that_the_list_has_lost_during_its_pause(case):
    await case.pause()
    with BetweenRuns(case.source) as relay:
        assert "not checked" not in await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO, "--force")
    assert not (await case.state()).paused


async def so_is_one_whose_workflow_task_has_failed_once(case):
    await case.pause()
    message = "Unable to query workflow due to Workflow Task in failed state."
    with Kept(case.source, "DescribeSchedule", code=grpc.StatusCode.FAILED_PRECONDITION, message=message) as relay:
        await Commands(case.target, relay, case.namespace, TRUST).run(*UNDO)
    assert not (await case.state()).paused


async def continue_as_new(case):
    async def has_continued():
        query = "TemporalNamespaceDivision = 'TemporalScheduler' AND ExecutionStatus = 'ContinuedAsNew'"
        return (await case.client.count_workflows(query)).count

    await case.state()
    await case.client.get_workflow_handle("temporal-sys-scheduler:job").signal("force-continue-as-new")
    await eventually(has_continued)


async def a_schedule_is_found_between_two_runs_of_its_scheduler(case, kind=BetweenRuns):
    await case.create()
    await continue_as_new(case)
    with kind(case.source) as relay:
        assert (await Commands(case.target, relay, case.namespace).run("import copy"))["counts"]["schedules"] == 1


async def so_is_one_with_standard_visibility(case):
    await a_schedule_is_found_between_two_runs_of_its_scheduler(case, OlderBetweenRuns)


async def an_export_does_not_end_while_a_schedule_may_be_created(case):
    await case.create()
    with Kept(case.temporal, "CreateSchedule", b"Paused for a migration") as relay:
        assert TRUST in await Commands(case.source, relay, case.namespace).run("export finish", code=1)
    await Commands(case.source, case.temporal, case.namespace, TRUST).run("export finish")
    case.client = await Client.connect(case.temporal.address, namespace=case.namespace)
    await case.assert_each_time_has_run_once()


async def take_over(case, step, then=()):
    assert (await case.state()).paused  # Temporal would drop a pause that it has not handled before the unpause.
    await asyncio.sleep(3)
    await case.schedule.unpause()
    assert not (await case.state()).paused
    for signal in then:
        await case.client.get_workflow_handle("temporal-sys-scheduler:job").signal(signal)
        await case.state()
    errors = await case.commands.run(*step, code=1)
    assert errors.count("skips the times from") == 1
    await case.commands.run(*step, ACKNOWLEDGE)
    return errors


async def finish_names_the_times_that_a_users_unpause_has_skipped(case):
    await case.pause()
    await take_over(case, FINISH)


async def a_killed_command_takes_nothing_uncertain_with_it(case):
    await case.pause()
    await set_offset(case, 1)
    async with case.killed(UNDO, "PatchSchedule", LAST_PATCH):
        pass
    for step in (UNDO, [*UNDO, "--force"], FINISH):
        assert CHANGED in await case.commands.run(*step, code=1)
    await case.commands.run(*UNDO, "--force", ACKNOWLEDGE)
    await case.commands.run(*UNDO)


async def nor_does_one_that_may_not_record_it(case):
    await case.create()
    with WithoutData(case.source) as case.source:
        case.commands = Commands(case.target, case.source, case.namespace, TRUST)
        async with case.killed(FINISH, "PatchSchedule"):
            pass
        await set_offset(case, 1)
        assert CHANGED in await case.commands.run(*UNDO, code=1)
        assert (await case.state()).paused
        await case.commands.run(*UNDO, ACKNOWLEDGE)
        assert not (await case.state()).paused


async def undo_names_those_times_after_later_ones_have_used_up_the_limit(case):
    async def is_used_up():
        return (await case.state()).remaining_actions == 0

    await pause_before_first(case, EVERY, limit=3, overlap=OVERLAP.overlap)
    await sleep_until(case.first + EVERY)
    await case.schedule.unpause()
    await eventually(is_used_up)
    assert "skips the times from" in await case.commands.run(*UNDO, code=1)


async def undo_names_those_times_in_a_later_run_of_the_scheduler(case):
    await case.pause()
    await take_over(case, UNDO, then=["force-continue-as-new"])


async def so_does_one_that_may_not_write_the_namespaces_data(case):
    await case.create()
    with WithoutData(case.source) as case.source:
        case.commands = Commands(case.target, case.source, case.namespace, TRUST)
        async with case.killed(FINISH, "PatchSchedule"):
            pass
        await take_over(case, UNDO, then=["force-continue-as-new"])


async def so_does_a_finish_that_may_write_it_at_last(case):
    await case.create()
    with WithoutData(case.source) as case.source:
        async with case.killed(FINISH, "PatchSchedule"):
            pass
    await case.commands.run("import copy")
    await take_over(case, FINISH, then=["force-continue-as-new"] * 3)


async def no_command_that_may_write_it_at_last_forgets_a_request(case):
    await case.create()
    careful = Commands(case.target, case.source, case.namespace)
    with WithoutData(case.source) as case.source:
        async with case.killed(FINISH, "PatchSchedule"):
            await careful.run("import copy")
    assert (await case.state()).paused
    await asyncio.sleep(EVERY.seconds + 1)
    for step in (FINISH, FINISH):
        assert TRUST in await careful.run(*step, code=1)
    await case.schedule.unpause()
    for step in ([*UNDO, "--force"], UNDO):
        assert TRUST in await careful.run(*step, code=1)
    assert "skips the times from" in await case.commands.run(*UNDO, "--force", code=1)


async def outrun_the_pause(case):
    for _ in range(25):
        await case.state()
        await case.client.get_workflow_handle("temporal-sys-scheduler:job").signal("force-continue-as-new")
        await asyncio.sleep(1)  # Temporal holds back a run that follows the last one sooner.


async def finish_doubts_a_users_pause_beyond_the_runs_that_it_reads(case):
    await case.pause()
    await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
    await case.schedule.pause(note="stop")
    await outrun_the_pause(case)
    assert "ended or replaced an interrupted command's pause" in await case.commands.run(*FINISH, code=1)
    await case.commands.run(*FINISH, ACKNOWLEDGE)


async def and_what_has_crossed_its_own_pause_there(case):
    await case.pause()
    await outrun_the_pause(case)
    assert UNREADABLE in await case.commands.run(*FINISH, ACKNOWLEDGE, code=1)
    await case.commands.run(*FINISH, ACKNOWLEDGE)


async def undo_names_a_limit_that_was_lowered_for_nothing(case):
    await case.pause(limit=1000)
    async with case.killed(UNDO, "UpdateSchedule"):
        pass
    assert "its limit may have been lowered" in await take_over(case, UNDO)


async def but_not_one_whose_update_an_unpause_has_overtaken(case):
    await case.pause(limit=1000)
    async with case.stalled(UNDO, "UpdateSchedule") as (relay, undo):
        await case.schedule.unpause()
        relay.is_released.set()
        errors = (await undo.communicate())[1]
    assert b"skips the times from" in errors and b"its limit may have been lowered" not in errors


async def cross_the_backfill(case, toggle):
    """A user ends the pause while the command's patch is under way, and times pass before and after that."""
    await case.pause()
    async with case.stalled(UNDO, "PatchSchedule", "request", FIRST_PATCH) as (relay, undo):
        await asyncio.sleep(EVERY.seconds + 0.2)
        await toggle(case.schedule)
        await asyncio.sleep(EVERY.seconds + 0.2)
        relay.is_released.set()
        errors = (await undo.communicate())[1]
    assert undo.returncode == 1 and errors.count(b"skips the times from") == 1, errors
    await case.commands.run(*UNDO, ACKNOWLEDGE)


async def an_unpause_that_crosses_the_backfill_repeats_no_time(case):
    await cross_the_backfill(case, sdk.ScheduleHandle.unpause)
    times = await case.times()
    assert len(set(times)) == len(times)


async def a_pause_that_crosses_the_backfill_hides_no_skipped_time(case):
    await cross_the_backfill(case, sdk.ScheduleHandle.pause)
    assert (await case.state()).paused


async def interrupt_export(case, patch, *flags, **options):
    await case.create(**options)
    with Held(case.temporal, "PatchSchedule", "refusal", patch) as relay:
        finish = await Commands(case.source, relay, case.namespace).start("export finish", *flags)
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        finish.kill()
        await finish.communicate()
    case.client = await Client.connect(case.temporal.address, namespace=case.namespace)
    case.schedule = case.client.get_schedule_handle("job")
    case.commands = Commands(case.source, case.temporal, case.namespace, TRUST)


async def an_export_names_the_times_that_a_users_unpause_has_skipped(case):
    await interrupt_export(case, FIRST_PATCH)
    await take_over(case, ["export finish"])


async def an_export_does_not_bring_back_a_schedule_that_has_run_at_the_target(case):
    await interrupt_export(case, LAST_PATCH)
    await case.schedule.delete()
    await case.commands.run("export finish")
    with pytest.raises(RPCError, match=r"not found|already completed"):
        await case.schedule.describe()


async def create_twin(case):
    target = await Client.connect(case.temporal.address, namespace=case.namespace)
    action = sdk.ScheduleActionStartWorkflow("Other", id="other", task_queue="other")
    return await target.create_schedule("job", sdk.Schedule(action, sdk.ScheduleSpec()))


async def an_export_refuses_a_schedule_whose_id_is_taken(case):
    await case.create()
    commands = Commands(case.source, case.temporal, case.namespace)
    await commands.run("export copy")
    await create_twin(case)
    for step in ("export check", "export finish"):
        assert "with this id" in (await commands.run(step, code=1))["problems"][0]["reason"]
    assert not (await case.state()).paused


async def it_does_so_after_the_cut_too(case):
    await case.create()
    with Held(case.temporal, "CreateSchedule", "request", b"Paused for a migration") as relay:
        finish = await Commands(case.source, relay, case.namespace, TRUST).start("export finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        twin = await create_twin(case)
        relay.is_released.set()
        assert b"with this id" in (await finish.communicate())[0] and finish.returncode == 1
    await twin.delete()
    await Commands(case.source, case.temporal, case.namespace, TRUST).run("export finish")
    case.client = await Client.connect(case.temporal.address, namespace=case.namespace)
    await case.assert_each_time_has_run_once()


async def an_export_displaces_no_workflow_of_a_client_that_is_early(case):
    async def start(server):
        client = await Client.connect(server.address, namespace=case.namespace)
        return await client.start_workflow("Job", id="job", task_queue="jobs")

    await start(case.source)
    with Held(case.temporal, "UpdateNamespace", "answer", b"everstep-cut") as relay:
        commands = Commands(case.source, relay, case.namespace, TRUST)
        finish = await commands.start("export finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        early = await start(case.temporal)
        relay.is_released.set()
        assert b"with this id" in (await finish.communicate())[0] and finish.returncode == 1
    await early.signal("still there")


async def nor_one_that_has_started_before_finish(case):
    async def is_listed():
        return (await target.count_workflows()).count

    commands = Commands(case.source, case.temporal, case.namespace)
    await commands.run("export copy")
    target = await Client.connect(case.temporal.address, namespace=case.namespace)
    await target.start_workflow("Job", id="job", task_queue="jobs")
    await eventually(is_listed)
    assert "a client has started the workflow" in await commands.run("export finish", code=1)


async def a_schedule_is_paused_again_after_its_limit_was_lowered(case):
    """The count of the missed times cancels out the requests in the schedule's revision, if there are as many."""

    def allow_four(it):
        it.description.schedule.state = sdk.ScheduleState("mine", limited_actions=True, remaining_actions=4)
        it.description.schedule.spec.start_at = datetime.now(UTC) + timedelta(seconds=10)
        return sdk.ScheduleUpdate(it.description.schedule)

    await case.create()
    began = time.monotonic()
    await case.schedule.update(allow_four)
    async with case.killed(FINISH, "PatchSchedule"):
        pass
    await asyncio.sleep(began + 10 - time.monotonic())
    await case.commands.run(*UNDO, "--force")
    assert (await case.state()).remaining_actions == 0
    await case.commands.run(*FINISH)


async def a_finish_completes_an_interrupted_resumption(case):
    await case.pause()
    async with case.killed(["import undo", "--force", "--yes"], "PatchSchedule", FIRST_PATCH):
        await asyncio.sleep(5)
    await case.commands.run(*FINISH)
    case.client = await Client.connect(case.target.address, namespace=case.namespace)
    await case.assert_each_time_has_run_once()


async def a_trigger_during_the_pause_hides_no_time(case):
    await case.pause()
    await asyncio.sleep(5 - time.time() % 2 + 2)  # A trigger in an odd second has an id of its own.
    await case.schedule.trigger()
    await case.commands.run(*UNDO)
    await case.assert_each_time_has_run_once(keep=lambda it: it.second % 2 == 0)


async def the_target_takes_no_time_again_that_jitter_has_delayed_less(case):
    await case.create(jitter=EVERY, limit=1000)
    definition, names = (await case.schedule.describe()).schedule, [f"job-{number}" for number in range(10)]
    definition.state.remaining_actions, definition.action.workflow = 1000, "Other"
    for name in names:
        definition.action.id = name
        await case.client.create_schedule(name, definition)
    await case.commands.run(*FINISH)
    target = await Client.connect(case.target.address, namespace=case.namespace)
    for schedule in map(target.get_schedule_handle, names):

        async def each_used_action_has_started(schedule=schedule):
            described = await schedule.describe()
            return described.info.num_actions + described.schedule.state.remaining_actions == 1000

        await schedule.pause()
        await eventually(each_used_action_has_started)


async def a_failure_between_the_requests_of_undo_pauses_the_schedule(case):
    async def is_paused():
        return (await case.state()).paused

    await case.pause(policy=sdk.SchedulePolicy(pause_on_failure=True), timeout=None)
    await run_task(case.client, "jobs", COMPLETE)
    async with case.stalled(UNDO, "PatchSchedule", "request", LAST_PATCH) as (relay, undo):
        await run_task(case.client, "jobs", FAIL)
        await eventually(is_paused)
        relay.is_released.set()
        await undo.communicate()
    assert await is_paused()


async def no_time_that_would_wait_is_deducted_from_a_limit(case, policy=BUFFER_ALL):
    await case.pause(flags=[LET_SKIP], policy=policy, limit=100, timeout=None)
    await case.commands.run(*UNDO, LET_SKIP, ACKNOWLEDGE)
    described = await case.schedule.describe()
    assert not described.schedule.state.paused
    assert described.info.num_actions + described.schedule.state.remaining_actions == 100


async def nor_is_one_that_a_later_time_would_replace(case):
    policy = sdk.SchedulePolicy(overlap=sdk.ScheduleOverlapPolicy.CANCEL_OTHER)
    await no_time_that_would_wait_is_deducted_from_a_limit(case, policy)


async def an_idle_schedule_with_a_limit_makes_up_for_its_first_time(case):
    await case.pause(flags=[LET_SKIP], policy=BUFFER_ALL, limit=100)
    assert "cannot be resumed without skipping" in await case.commands.run(*UNDO, code=1)
    assert (await case.state()).paused
    await case.commands.run(*UNDO, LET_SKIP, ACKNOWLEDGE)
    await case.schedule.pause()
    described = await case.schedule.describe()
    assert described.info.num_actions + described.schedule.state.remaining_actions == 100
    assert any(it.started_at - it.scheduled_at > 3 * EVERY for it in described.info.recent_actions)


async def a_schedule_that_could_skip_times_is_not_paused(case):
    await case.create(policy=BUFFER_ALL, limit=100)
    is_import = case.source is case.temporal
    commands = case.commands if is_import else Commands(case.source, case.temporal, case.namespace)
    for step in ("check", "finish"):
        report = await commands.run(f"{'import' if is_import else 'export'} {step}", code=1)
        assert any(LET_SKIP in problem["reason"] for problem in report["problems"])
    assert (await case.state()).note is None


async def nor_is_it_exported(case):
    await a_schedule_that_could_skip_times_is_not_paused(case)


async def pause_before_first(case, every=timedelta(days=1), limit=0, lead=20, **policy):
    """Creates a schedule that begins at `case.first`, and lets `finish` pause it. Starts over if that came too late."""

    async def is_listed():
        return [it async for it in await case.client.list_schedules()]

    case.client = await Client.connect(case.source.address, namespace=case.namespace)
    action = sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs", run_timeout=every)
    state = sdk.ScheduleState(limited_actions=limit > 0, remaining_actions=limit)
    for seconds in (lead, 2 * lead, 4 * lead):
        case.first = datetime.fromtimestamp(int(time.time()) + seconds, UTC)
        schedule = sdk.Schedule(action, from_first(case, every), sdk.SchedulePolicy(**policy), state)
        case.schedule = await case.client.create_schedule("job", schedule)
        await eventually(is_listed)
        async with case.killed(FINISH, "PatchSchedule"):
            pass
        described = await case.schedule.describe()
        if described.schedule.state.paused and datetime.now(UTC) < case.first:
            return
        await case.schedule.delete()
        for action_taken in described.info.recent_actions:
            await asyncio.to_thread(
                case.source.cli, f"workflow delete -n {case.namespace} -w {action_taken.action.workflow_id}"
            )
        await case.commands.run(*UNDO, "--force")
    raise AssertionError("the command takes too long to pause a schedule")


async def a_single_time_that_passes_as_the_pause_ends_is_taken(case):
    await pause_before_first(case, limit=1, lead=35)
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await sleep_until(case.first + EVERY / 2)
    await case.commands.run(*UNDO)
    assert await eventually(case.times) == [case.first]
    assert (await case.state()).remaining_actions == 0


async def times_that_overlap_only_in_a_backfill_are_named(case):
    await case.pause(policy=sdk.SchedulePolicy())
    poll = PollWorkflowTaskQueueRequest(namespace=case.namespace, task_queue={"name": "jobs"}, identity="worker")
    with contextlib.suppress(RPCError):
        await case.client.workflow_service.poll_workflow_task_queue(poll, timeout=timedelta(seconds=5))
    assert "they cannot all start at once" in await case.commands.run(*UNDO, code=1)


async def trigger_after_a_missed_time(case, **policy):
    await pause_before_first(case, **policy)
    await sleep_until(case.first + EVERY)
    await case.schedule.trigger()
    await eventually(case.times)
    return await case.commands.run(*UNDO, code=1)


async def so_are_those_that_a_later_trigger_displaces(case):
    assert "they cannot all start at once" in await trigger_after_a_missed_time(case)


async def a_missed_time_does_not_terminate_a_later_workflow(case):
    assert "would stop the workflow" in await trigger_after_a_missed_time(
        case, overlap=sdk.ScheduleOverlapPolicy.TERMINATE_OTHER
    )
    assert (await case.schedule.describe()).info.num_actions == 1


async def a_trigger_that_crosses_the_backfill_is_named(case):
    await case.pause(policy=sdk.SchedulePolicy())
    async with case.stalled(UNDO, "PatchSchedule", "request", FIRST_PATCH) as (relay, undo):
        await case.schedule.trigger()
        relay.is_released.set()
        assert b"were made up for" in (await undo.communicate())[1] and undo.returncode == 1


async def so_is_one_that_crosses_that_of_a_killed_undo(case):
    await case.pause(policy=sdk.SchedulePolicy())
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await case.schedule.trigger()
    assert "were made up for" in await case.commands.run(*UNDO, code=1)


async def those_that_would_have_overlapped_without_workers_are_not(case):
    await case.pause(policy=sdk.SchedulePolicy())
    await case.commands.run(*UNDO)


async def a_waiting_trigger_is_not_taken_for_a_skipped_time(case):
    await case.create(policy=BUFFER_ALL, limit=1, timeout=None)
    await asyncio.sleep(2 * EVERY.seconds)
    await case.schedule.trigger()
    await case.schedule.describe()
    (problem,) = (await case.commands.run("import check", code=1))["problems"]
    assert "trigger" in problem["reason"]


async def a_paused_schedule_does_not_move_without_its_waiting_times(case):
    await case.create(policy=BUFFER_ALL, timeout=None)
    await asyncio.sleep(2 * EVERY.seconds)
    await case.schedule.pause()
    (problem,) = (await case.commands.run(*FINISH, code=1))["problems"]
    assert "it is paused, and has waiting actions" in problem["reason"]


async def an_update_cannot_bring_back_a_state_from_before_the_move(case):
    async def update(client, described):
        request = UpdateScheduleRequest(namespace=case.namespace, schedule_id="job", schedule=described.schedule)
        request.conflict_token = described.conflict_token
        await client.workflow_service.update_schedule(request)

    await case.create()
    await case.commands.run("import copy")
    target = await Client.connect(case.target.address, namespace=case.namespace)
    moved = target.get_schedule_handle("job")
    stale = [(await it.describe()).raw_description for it in (case.schedule, moved)]
    with pytest.raises(RPCError, match="read the schedule again"):
        await update(target, stale[1])
    await edit(case, lambda it: it.action, workflow="New")
    await case.commands.run(*FINISH)
    for described in stale:
        with pytest.raises(RPCError, match="mismatched conflict token"):
            await update(target, described)
    await update(target, (await moved.describe()).raw_description)


async def verify_names_what_a_schedule_has_started_after_the_hand_over(case):
    async def has_started_more():
        return len(await case.times()) > moved

    await case.create(timeout=None)
    await case.schedule.pause()
    await case.commands.run(*FINISH)
    moved = len(await case.times())
    await case.schedule.unpause()
    await eventually(has_started_more)
    await case.schedule.pause()
    assert "a schedule has started it" in str(await case.commands.run("import verify", "--allow-uncertain", code=1))


async def verify_doubts_a_backfilled_time_that_starts_on_both_sides(case):
    async def has_started_another():
        return len(await case.times()) > 1

    await case.pause(policy=BUFFER_ALL, timeout=None)
    await asyncio.sleep(EVERY.total_seconds())
    assert f"uncertain: {case.source.address} may have yet" in await case.commands.run(*UNDO, "--force", code=1)
    await case.commands.run(*UNDO, "--force", ACKNOWLEDGE)
    await case.commands.run(*FINISH)
    (running,) = (await case.schedule.describe()).info.running_actions
    await case.client.get_workflow_handle(running.workflow_id).terminate()
    await eventually(has_started_another)
    assert "of a schedule for a backfill" in str(await case.commands.run("import verify", code=1))


async def edit(case, part, **values):
    def apply(it):
        vars(part(it.description.schedule)).update(values)
        return sdk.ScheduleUpdate(it.description.schedule)

    await case.schedule.update(apply)
    await case.schedule.describe()  # Temporal would drop an update that it has not handled before the next.


async def set_offset(case, seconds):
    await edit(case, lambda it: it.spec.intervals[0], offset=timedelta(seconds=seconds))


async def assert_that_a_change_is_named(case, step):
    assert CHANGED in await case.commands.run(*step, code=1)
    assert not (await case.state()).paused
    await case.commands.run(*step, ACKNOWLEDGE)


async def a_new_spec_during_the_pause_is_named(case):
    await case.pause()
    await set_offset(case, 1)
    await assert_that_a_change_is_named(case, UNDO)


async def so_is_one_that_was_changed_back(case):
    await case.pause()
    await set_offset(case, 1)
    await set_offset(case, 0)
    await assert_that_a_change_is_named(case, UNDO)


async def so_is_one_between_the_requests_of_undo(case):
    await case.pause()
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        pass
    await set_offset(case, 1)
    await assert_that_a_change_is_named(case, UNDO)


async def so_is_one_during_the_pause_of_an_export(case):
    await interrupt_export(case, FIRST_PATCH)
    await set_offset(case, 1)
    await assert_that_a_change_is_named(case, ["export finish"])


async def a_new_limit_during_the_pause_stops_finish(case):
    await case.pause(limit=1000)
    await edit(case, lambda it: it.state, remaining_actions=2000)
    finish = await case.commands.start(*FINISH)
    report, errors = await finish.communicate()
    assert finish.returncode == 1 and b"a user has updated it" in report and b"skips the times of its pause" in errors
    assert not (await case.state()).paused


async def a_new_action_during_the_pause_of_an_export_skips_no_time(case):
    await interrupt_export(case, FIRST_PATCH)
    await edit(case, lambda it: it.action, task_queue="new")
    assert "if that update was meant to pause it" in await case.commands.run("export finish", code=1)
    await case.assert_each_time_has_run_once()


async def a_pause_that_an_update_has_kept_is_named(case):
    """The limit leaves no time that could be missed."""
    await case.pause(limit=1)
    await edit(case, lambda it: it.state, note="mine")
    assert "stays paused" in await case.commands.run(*UNDO, code=1)
    await case.commands.run(*UNDO, ACKNOWLEDGE)


async def write_the_note_back_after(case, step):
    stale = (await case.schedule.describe()).schedule
    await case.commands.run(*step)
    await case.schedule.update(lambda _: sdk.ScheduleUpdate(stale))
    assert (await case.state()).paused


async def a_stale_update_is_named_and_repeats_no_time(case, is_unpaused=False):
    await case.pause()
    await write_the_note_back_after(case, UNDO)
    if is_unpaused:
        await case.schedule.unpause()
    for _ in range(2):
        assert OUTDATED in await case.commands.run(*UNDO, "--force", code=1)
    await case.commands.run(*UNDO, "--force", ACKNOWLEDGE)
    times, state = await case.times(), await case.state()
    assert len(set(times)) == len(times) and state.paused != is_unpaused and "migration" not in state.note


async def so_is_one_whose_pause_a_user_has_ended(case):
    await a_stale_update_is_named_and_repeats_no_time(case, is_unpaused=True)


async def so_is_one_that_brings_only_the_limit_back(case):
    await case.pause(limit=1000)
    stale = (await case.schedule.describe()).schedule
    await case.commands.run(*UNDO)
    stale.state.paused = False
    await case.schedule.update(lambda _: sdk.ScheduleUpdate(stale))
    await continue_as_new(case)
    assert OUTDATED in await case.commands.run(*UNDO, "--force", code=1)


async def so_is_one_that_crosses_the_next_pause(case):
    await case.pause()
    stale = (await case.schedule.describe()).schedule
    await case.commands.run(*UNDO)
    async with case.stalled(FINISH, "PatchSchedule") as (relay, finish):
        await case.schedule.update(lambda _: sdk.ScheduleUpdate(stale))
        assert (await case.state()).paused
        relay.is_released.set()
        assert OUTDATED.encode() in (await finish.communicate())[1] and finish.returncode == 1
    await case.commands.run(*FINISH, ACKNOWLEDGE)


async def so_is_one_that_crosses_the_last_request_of_a_killed_undo(case):
    await case.pause()
    stale = (await case.schedule.describe()).schedule
    async with case.killed(UNDO, "PatchSchedule", LAST_PATCH):
        await case.schedule.update(lambda _: sdk.ScheduleUpdate(stale))
        assert (await case.state()).paused
    assert OUTDATED in await case.commands.run(*UNDO, code=1)
    await case.commands.run(*UNDO, ACKNOWLEDGE)


async def an_export_finds_its_request_in_an_earlier_run_of_the_scheduler(case):
    await case.create()
    with RolledOver(case.temporal) as relay:
        assert OUTDATED in await Commands(case.source, relay, case.namespace).run("export finish", code=1)


async def verify_names_one_after_an_export(case):
    await interrupt_export(case, FIRST_PATCH)
    await write_the_note_back_after(case, ["export finish"])
    assert OUTDATED in str(await case.commands.run("export verify", "--allow-uncertain"))
    await case.schedule.unpause()
    assert OUTDATED in str(await case.commands.run("export verify", code=1))


async def a_backfill_in_progress_is_refused(case):
    await case.create()
    await case.schedule.backfill(
        sdk.ScheduleBackfill(datetime(2020, 1, 1, tzinfo=UTC), datetime(2021, 1, 1, tzinfo=UTC))
    )

    async def has_begun():
        return (await case.schedule.describe()).info.num_actions > 20

    await eventually(has_begun)
    (problem,) = (await case.commands.run("import check", code=1))["problems"]
    # Some of its actions may be waiting at that moment, which is reported first.
    assert "a backfill is in progress" in problem["reason"] or "triggered, backfilled" in problem["reason"]
    await case.schedule.delete()


async def a_users_pause_that_crosses_finish_moves_along(case):
    await case.create()
    async with case.stalled(FINISH, "PatchSchedule") as (relay, finish):
        await case.schedule.pause(note="stop")
        relay.is_released.set()
        errors = (await finish.communicate())[1]
        assert finish.returncode == 1 and CROSSED.encode() in errors, errors
    await case.commands.run(*FINISH, ACKNOWLEDGE)
    target = await Client.connect(case.target.address, namespace=case.namespace)
    for state in (await case.state(), (await target.get_schedule_handle("job").describe()).schedule.state):
        assert (state.paused, state.note) == (True, "stop")


async def so_is_one_in_an_earlier_run_of_the_scheduler(case):
    await a_users_pause_that_crosses_a_killed_undo_is_repeated(case, then=continue_as_new)


async def a_users_pause_that_crosses_a_killed_undo_is_repeated(case, then=None):
    await case.pause()
    async with case.killed(UNDO, "PatchSchedule", LAST_PATCH):
        await case.schedule.pause(note="stop")
        if then:
            await then(case)
    assert CROSSED in await case.commands.run(*UNDO, code=1)
    await case.commands.run(*UNDO, ACKNOWLEDGE)
    assert await case.state() == sdk.ScheduleState("stop", paused=True)


async def finish_repeats_it_too_from_an_earlier_run_of_the_scheduler(case):
    await case.pause()
    async with case.killed([*UNDO, "--force"], "PatchSchedule", LAST_PATCH):
        await case.schedule.pause(note="stop")
    await continue_as_new(case)
    assert CROSSED in await case.commands.run(*FINISH, code=1)
    await case.commands.run(*FINISH, ACKNOWLEDGE)
    target = await Client.connect(case.target.address, namespace=case.namespace)
    assert (await target.get_schedule_handle("job").describe()).schedule.state == sdk.ScheduleState("stop", paused=True)


async def a_users_pause_does_not_hide_a_backfill_that_a_killed_finish_has_displaced(case):
    async def has_run():
        return (await case.times()).count(displaced)

    busy, displaced = datetime(2020, 1, 1, tzinfo=UTC), datetime(2021, 1, 1, tzinfo=UTC)
    await case.create()
    async with case.killed(FINISH, "PatchSchedule"):
        # A busy scheduler gets the next two patches in one task, and drops the first.
        await case.schedule.backfill(sdk.ScheduleBackfill(busy, busy + 9 * EVERY))
        await asyncio.sleep(0.01)
        await case.schedule.backfill(sdk.ScheduleBackfill(displaced - EVERY / 2, displaced))
    await case.schedule.describe()  # Temporal would drop a request that it has not handled before the next.
    await case.schedule.pause(note="stop")
    await (await case.commands.start(*UNDO)).communicate()  # It names the times of the pause, if there were any.
    assert await eventually(has_run) == 1
    assert await case.state() == sdk.ScheduleState("stop", paused=True)


async def an_update_that_crosses_a_killed_undo_is_named(case):
    await case.pause()
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        await edit(case, lambda it: it.action, workflow="New")
    assert "as it was resumed" in await case.commands.run(*UNDO, code=1)


async def a_schedule_that_is_created_anew_as_paused_stays_so(case):
    await case.pause()
    async with case.killed(UNDO, "PatchSchedule", FIRST_PATCH):
        anew = (await case.schedule.describe()).schedule
        anew.state = sdk.ScheduleState("stop", paused=True)
        await case.schedule.delete()
        await case.client.create_schedule("job", anew)
    assert CROSSED in await case.commands.run(*UNDO, code=1)
    assert await case.state() == anew.state


async def finish_stops_if_a_user_unpauses_after_the_last_pass(case):
    await case.create()
    async with case.stalled(FINISH, "ListWorkerDeployments") as (relay, finish):
        assert (await case.state()).paused
        await case.schedule.unpause()
        relay.is_released.set()
        errors = (await finish.communicate())[1]
    assert finish.returncode == 1 and b"a user has changed the schedule" in errors, errors


async def so_does_it_if_a_users_backfill_waits_then(case):
    await case.create(policy=sdk.SchedulePolicy(overlap=sdk.ScheduleOverlapPolicy.SKIP), timeout=None)
    async with case.stalled(FINISH, "ListWorkerDeployments") as (relay, finish):
        past = datetime(2020, 1, 1, tzinfo=UTC)
        await case.schedule.backfill(sdk.ScheduleBackfill(past, past + EVERY, sdk.ScheduleOverlapPolicy.BUFFER_ALL))
        relay.is_released.set()
        errors = (await finish.communicate())[1]
    assert finish.returncode == 1 and b"a user has changed the schedule" in errors, errors


async def a_backfill_that_a_users_pause_displaces_is_named(case):
    await case.pause()
    await asyncio.sleep(3 * EVERY.seconds)
    with Overtaken(case.source) as relay:
        undo = await Commands(case.target, relay, case.namespace, TRUST).start(*UNDO)
        began, errors = datetime.now(UTC), (await undo.communicate())[1].decode()
    named = re.search(r"skips the times from (\S+)", errors)
    until = min(datetime.fromisoformat(named[1]), began) if named else began

    async def has_the_others():
        return (await case.times())[-1] > until - 2 * EVERY

    await eventually(has_the_others)
    assert (await case.state()).paused and undo.returncode == int(bool(named) or CROSSED in errors)


async def a_users_pause_outlasts_a_repeated_request(case):
    await case.pause()
    async with case.stalled(UNDO, "PatchSchedule", "refusal") as (relay, undo):
        await case.schedule.pause(note="stop")
        relay.is_released.set()
        await undo.communicate()
    assert (await case.state()).paused


async def a_users_update_outlasts_the_count_of_missed_times(case):
    await case.pause(limit=1000)
    async with case.stalled(UNDO, "UpdateSchedule") as (relay, undo):
        await edit(case, lambda it: it.action, workflow="New")
        relay.is_released.set()
        await undo.communicate()
    updated = (await case.schedule.describe()).schedule
    assert (undo.returncode, updated.action.workflow, updated.state.paused) == (1, "New", False)


async def a_schedule_on_the_chasm_scheduler_moves_only_if_its_user_has_paused_it(case):
    await assert_that_it_moves_only_if_its_user_has_paused_it(case, case.commands, "CHASM scheduler")


async def assert_that_it_moves_only_if_its_user_has_paused_it(case, commands, reason, *flags):
    async def is_movable():
        check = await commands.start("import check")
        await check.communicate()
        return check.returncode == 0

    await case.create()
    for step in ("import check", *FINISH):
        problems = (await commands.run(step, code=1))["problems"]
        assert any(reason in problem["reason"] for problem in problems)
    assert await case.state() == sdk.ScheduleState(), "the command has not touched it"
    await case.schedule.pause(note="for the move")
    await eventually(is_movable)
    await commands.run(*FINISH, *flags)
    await commands.run("import verify", "--allow-uncertain")
    target = await Client.connect(case.target.address, namespace=case.namespace)
    moved = await target.get_schedule_handle("job").describe()
    assert (moved.schedule.state.note, moved.info.num_actions) == ("for the move", len(await case.times()))


async def an_export_to_the_chasm_scheduler_is_refused(case):
    async def goes_on():
        return max(await case.times(), default=finished) > finished + EVERY

    await case.create()
    commands = Commands(case.source, case.temporal, case.namespace)
    (problem,) = (await commands.run("export finish", code=1))["problems"]
    assert "CHASM scheduler" in problem["reason"] and not (await case.state()).paused
    assert "CHASM scheduler" in await commands.run("export finish", "--leave-refused", code=1)
    await commands.run("export finish", "--leave-refused", ACKNOWLEDGE)
    assert "has given up" in str(await commands.run("export verify", code=1))
    case.client, finished = await Client.connect(case.temporal.address, namespace=case.namespace), datetime.now(UTC)
    await eventually(goes_on)


def test_no_time_is_skipped_or_repeated_and_no_change_of_a_user_is_lost(tmp_path):
    on_temporal = [
        a_delayed_resumption_skips_no_time,
        a_delayed_resumption_skips_no_time_with_jitter,
        a_long_pause_skips_no_time_with_jitter,
        a_failure_of_the_scheduler_during_the_backfill_is_named,
        so_is_a_backfill_that_undo_cannot_follow,
        so_is_a_users_pause_that_undo_cannot_see,
        a_schedule_stays_paused_until_that_history_can_be_read,
        finish_hands_nothing_over_if_that_history_is_hidden_from_the_pause_on,
        finish_names_a_pause_that_a_user_has_taken_over_unseen,
        so_does_one_that_has_no_record_of_that_pause,
        so_does_one_that_may_write_records_by_then,
        so_does_an_undo_that_may_write_records_by_then,
        verify_doubts_a_skipped_trigger_without_that_history,
        verify_only_doubts_a_request_that_finish_has_repeated,
        without_that_history_a_schedule_moves_only_if_its_user_has_paused_it,
        a_move_back_repeats_no_time_that_everstep_delays_more,
        a_further_move_repeats_no_time_that_everstep_delays_more,
        a_finish_that_is_given_up_does_not_wait_for_a_delayed_time,
        undo_names_the_times_that_wait_since_a_finish_was_given_up,
        updates_around_a_move_drop_no_delayed_time,
        an_import_repeats_no_time_that_new_jitter_would_delay,
        nor_does_an_undo,
        finish_stops_if_temporal_hides_whether_a_delayed_time_remains,
        that_refusal_ends_when_the_time_is_due,
        an_overdue_time_does_not_wait_for_a_delayed_one,
        an_undo_that_may_not_write_awaits_a_pause_within_its_deadline,
        a_delayed_resumption_keeps_to_a_limit,
        a_time_that_was_overdue_at_the_pause_is_taken_and_deducted,
        so_is_it_where_a_backfill_excludes_its_start,
        an_import_is_refused_if_a_trigger_hides_such_a_time,
        such_a_time_is_taken_after_the_workflow_of_a_later_trigger,
        a_delayed_time_is_named_if_an_old_version_may_drop_it_for_a_request,
        the_count_of_missed_times_outlasts_actions_on_a_slow_server,
        times_are_named_if_actions_overtake_every_update,
        a_request_that_comes_after_the_next_command_repeats_no_time,
        no_command_goes_on_while_a_request_may_arrive,
        a_finish_hands_nothing_over_after_an_unanswered_request,
        nor_does_one_that_may_not_write_the_namespaces_data,
        finish_names_the_times_that_a_users_unpause_has_skipped,
        undo_names_those_times_in_a_later_run_of_the_scheduler,
        so_does_one_that_may_not_write_the_namespaces_data,
        finish_doubts_a_users_pause_beyond_the_runs_that_it_reads,
        and_what_has_crossed_its_own_pause_there,
        so_does_a_finish_that_may_write_it_at_last,
        no_command_that_may_write_it_at_last_forgets_a_request,
        undo_names_those_times_after_later_ones_have_used_up_the_limit,
        undo_names_a_limit_that_was_lowered_for_nothing,
        but_not_one_whose_update_an_unpause_has_overtaken,
        a_killed_command_takes_nothing_uncertain_with_it,
        nor_does_one_that_may_not_record_it,
        a_schedule_that_could_skip_times_is_not_paused,
        a_single_time_that_passes_as_the_pause_ends_is_taken,
        a_schedule_is_paused_again_after_its_limit_was_lowered,
        a_schedule_that_is_not_found_once_is_resumed,
        so_is_one_that_the_list_has_lost_during_its_pause,
        so_is_one_whose_workflow_task_has_failed_once,
        a_schedule_is_found_between_two_runs_of_its_scheduler,
        so_is_one_with_standard_visibility,
        a_finish_completes_an_interrupted_resumption,
        a_trigger_during_the_pause_hides_no_time,
        the_target_takes_no_time_again_that_jitter_has_delayed_less,
        a_failure_between_the_requests_of_undo_pauses_the_schedule,
        no_time_that_would_wait_is_deducted_from_a_limit,
        nor_is_one_that_a_later_time_would_replace,
        an_idle_schedule_with_a_limit_makes_up_for_its_first_time,
        times_that_overlap_only_in_a_backfill_are_named,
        so_are_those_that_a_later_trigger_displaces,
        a_missed_time_does_not_terminate_a_later_workflow,
        a_trigger_that_crosses_the_backfill_is_named,
        so_is_one_that_crosses_that_of_a_killed_undo,
        those_that_would_have_overlapped_without_workers_are_not,
        a_waiting_trigger_is_not_taken_for_a_skipped_time,
        a_paused_schedule_does_not_move_without_its_waiting_times,
        an_update_cannot_bring_back_a_state_from_before_the_move,
        a_pause_that_an_update_has_kept_is_named,
        verify_names_what_a_schedule_has_started_after_the_hand_over,
        verify_doubts_a_backfilled_time_that_starts_on_both_sides,
        a_new_spec_during_the_pause_is_named,
        so_is_one_that_was_changed_back,
        so_is_one_between_the_requests_of_undo,
        a_new_limit_during_the_pause_stops_finish,
        a_stale_update_is_named_and_repeats_no_time,
        so_is_one_whose_pause_a_user_has_ended,
        so_is_one_that_crosses_the_next_pause,
        so_is_one_that_crosses_the_last_request_of_a_killed_undo,
        so_is_one_that_brings_only_the_limit_back,
        a_backfill_in_progress_is_refused,
        a_users_pause_that_crosses_finish_moves_along,
        a_users_pause_that_crosses_a_killed_undo_is_repeated,
        finish_repeats_it_too_from_an_earlier_run_of_the_scheduler,
        so_is_one_in_an_earlier_run_of_the_scheduler,
        a_backfill_that_a_users_pause_displaces_is_named,
        an_unpause_that_crosses_the_backfill_repeats_no_time,
        a_pause_that_crosses_the_backfill_hides_no_skipped_time,
        finish_stops_if_a_user_unpauses_after_the_last_pass,
        so_does_it_if_a_users_backfill_waits_then,
        a_users_pause_does_not_hide_a_backfill_that_a_killed_finish_has_displaced,
        an_update_that_crosses_a_killed_undo_is_named,
        a_schedule_that_is_created_anew_as_paused_stays_so,
        a_users_pause_outlasts_a_repeated_request,
        a_users_update_outlasts_the_count_of_missed_times,
    ]
    on_everstep = [
        a_delayed_resumption_on_everstep_skips_no_time,
        an_export_skips_no_time_with_jitter,
        verify_names_such_a_failure_after_an_export,
        an_export_is_refused_without_that_history,
        nor_does_an_export_whose_unpause_comes_after_that_delay,
        an_export_hands_over_before_it_waits_for_a_delayed_time,
        updates_around_an_export_drop_no_delayed_time,
        nor_does_a_move_between_clusters_while_a_user_pauses_it,
        nor_does_one_that_finds_no_actions_left,
        an_export_names_the_delayed_time_of_a_paused_schedule,
        an_import_takes_over_what_an_export_has_left_paused,
        an_export_repeats_no_time_that_temporal_delays_more,
        an_export_does_not_end_while_a_schedule_may_be_created,
        an_export_does_not_bring_back_a_schedule_that_has_run_at_the_target,
        an_export_names_the_times_that_a_users_unpause_has_skipped,
        so_is_one_during_the_pause_of_an_export,
        an_export_refuses_a_schedule_whose_id_is_taken,
        it_does_so_after_the_cut_too,
        nor_is_it_exported,
        an_export_displaces_no_workflow_of_a_client_that_is_early,
        nor_one_that_has_started_before_finish,
        a_new_action_during_the_pause_of_an_export_skips_no_time,
        verify_names_one_after_an_export,
        an_export_finds_its_request_in_an_earlier_run_of_the_scheduler,
        a_waiting_trigger_is_not_taken_for_a_skipped_time,
        a_backfill_in_progress_is_refused,
    ]

    async def run(case, source, places):
        """The servers cannot keep up with the schedules of all cases."""
        async with places:
            try:
                await case(Case(source, target, temporal, case.__name__, everstep))
            except Exception as error:
                traceback.print_exception(error)
                failures.append(f"{case.__name__}: {error!r}")
            for server in (temporal, everstep, target):
                with contextlib.suppress(RPCError):
                    client = await Client.connect(server.address, namespace=case.__name__)
                    await client.get_schedule_handle("job").delete(rpc_timeout=EVERY / 2)

    async def run_at_once():
        asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(32))
        places = asyncio.Semaphore(20)
        async with asyncio.TaskGroup() as group:
            for source, cases in ((everstep, on_everstep), (temporal, on_temporal)):
                for case in cases:
                    group.create_task(run(case, source, places))
                    await asyncio.sleep(0.15)  # Temporal starts the schedulers of only ten namespaces in a second.

    with (
        Temporal(tmp_path / "temporal", *namespaces(on_temporal), can_import=True) as temporal,
        Everstep(tmp_path / "source", *namespaces(on_everstep)) as everstep,
        Everstep(tmp_path / "target") as target,
    ):
        failures = []
        asyncio.run(run_at_once())
        assert not failures, "; ".join(failures)


def test_temporals_chasm_scheduler_is_not_relied_on(tmp_path):
    async def run_at_once():
        await asyncio.gather(
            a_schedule_on_the_chasm_scheduler_moves_only_if_its_user_has_paused_it(Case(temporal, own, None, "in")),
            an_export_to_the_chasm_scheduler_is_refused(Case(own, own, temporal, "out")),
        )

    settings = ("enableChasm", "enableCHASMSchedulerCreation", "enableCHASMSchedulerRouting")
    flags = [flag for name in settings for flag in ("--dynamic-config-value", f"history.{name}=true")]
    with (
        Temporal(tmp_path / "temporal", "--namespace", "in", *flags, can_import=True) as temporal,
        Everstep(tmp_path / "own", "--namespace", "out") as own,
    ):
        asyncio.run(run_at_once())


async def let_schedules_lag(case):
    """Creates schedules with five times each, and returns the first time."""
    case.client = await Client.connect(case.source.address, namespace=case.namespace)
    first = datetime.fromtimestamp(time.time() // 2 * 2 + 4, UTC)
    spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(EVERY)], start_at=first, end_at=first + 4 * EVERY)
    for name in LAGGING:
        action = sdk.ScheduleActionStartWorkflow("Job", id=name, task_queue="jobs")
        await case.client.create_schedule(name, sdk.Schedule(action, spec, OVERLAP))
    await asyncio.sleep(6)
    return first


async def an_import_takes_the_times_that_a_scheduler_is_behind(case):
    async def have_ended():
        infos = [(await target.get_schedule_handle(name).describe()).info for name in LAGGING]
        return not any(info.next_action_times for info in infos) and datetime.now(UTC) > first + 5 * EVERY and infos

    first = await let_schedules_lag(case)
    await case.commands.run(*FINISH)
    target = await Client.connect(case.target.address, namespace=case.namespace)
    assert {info.num_actions for info in await eventually(have_ended)} == {5}


async def undo_awaits_a_pause_that_a_scheduler_has_yet_to_handle(case):
    """A real `finish` would have to be killed at a moment that depends on the lag, so this sends its request."""

    async def have_ended():
        return {(await case.client.get_schedule_handle(name).describe()).info.num_actions for name in LAGGING} == {5}

    await let_schedules_lag(case)
    for name in LAGGING:
        left = (await case.client.get_schedule_handle(name).describe()).info.next_action_times
        ran_until = left[0] - EVERY / 2 if left else datetime.now(UTC)
        times = f"It ran until {ran_until.isoformat()}, and was paused at {datetime.now(UTC).isoformat()}"
        patch = {"pause": f"Paused for a migration by everstep. {times}; earlier note: "}
        await case.client.workflow_service.patch_schedule(
            PatchScheduleRequest(namespace=case.namespace, schedule_id=name, identity="everstep-migration", patch=patch)
        )
    await case.commands.run(*UNDO, "--force")
    await eventually(have_ended)


def test_a_scheduler_that_lags_skips_no_time(tmp_path):
    async def run_at_once():
        await asyncio.gather(*(case(Case(temporal, target, None, case.__name__)) for case in cases))

    cases = [
        an_import_takes_the_times_that_a_scheduler_is_behind,
        undo_awaits_a_pause_that_a_scheduler_has_yet_to_handle,
    ]
    slow = ["--dynamic-config-value", "worker.schedulerNamespaceStartWorkflowRPS=0.7"]
    with (
        Temporal(tmp_path / "temporal", *slow, *namespaces(cases)) as temporal,
        Everstep(tmp_path / "target") as target,
    ):
        asyncio.run(run_at_once())
