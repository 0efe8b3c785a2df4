"""What the pause of `finish` must not cost. The cases mostly wait, so they run at once, each in its own namespace."""

import asyncio
import itertools
import time
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from by_hand import COMPLETE, event_types, poll_activity, run_task, schedule_activity, take, take_activity
from held import Held, Kept
from older import Older
from servers import PATIENCE, REPLACE_LIMITS, Commands, Everstep, Temporal, copy_again, eventually, namespaces
from temporalio import client as sdk
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.client import ScheduleOverlapPolicy as Overlap

ACTIVITY = "TASK_QUEUE_TYPE_ACTIVITY"
BRIEF = {"start_to_close_timeout": {"seconds": 70}}


async def run_at_once(source, own, cases_by_server):
    """Gives each case a client of the source, and the commands for the own cluster and its other server."""
    async with asyncio.TaskGroup() as group:
        for other, cases in cases_by_server.items():
            for case in cases:
                client = await Client.connect(source.address, namespace=case.__name__)
                group.create_task(case(client, Commands(own, other, case.__name__)))


async def has_workflows(source):
    return (await source.count_workflows()).count > 0


async def run_activity(source, *activities, identity=""):
    """Lets a workflow schedule activities on the queue "orders", starts one, and returns its token."""
    await source.start_workflow("Order", id="order", task_queue="orders")
    await run_task(source, "orders", *activities, identity=identity)
    await eventually(lambda: has_workflows(source))
    return (await take_activity(source, "orders")).task_token


async def waits_for_the_worker(commands, *flags):
    finish = await commands.start("import finish", *flags)
    await finish.stderr.readuntil(b"waiting ")
    assert b'whether the worker "me" polls' in await finish.stderr.readline()
    finish.kill()
    await finish.communicate()


async def rate_limit(client):
    request = api.DescribeTaskQueueRequest(
        namespace=client.namespace, task_queue={"name": "orders"}, task_queue_type=ACTIVITY, report_config=True
    )
    limit = (await client.workflow_service.describe_task_queue(request)).config.queue_rate_limit
    return (limit.rate_limit.requests_per_second, limit.metadata.reason) if limit.HasField("rate_limit") else None


async def set_rate_limit(client, rate):
    limit = {"rate_limit": {"requests_per_second": rate}, "reason": "the bank"}
    request = api.UpdateTaskQueueConfigRequest(
        namespace=client.namespace, task_queue="orders", task_queue_type=ACTIVITY, update_queue_rate_limit=limit
    )
    await client.workflow_service.update_task_queue_config(request)
    await until_limit_is(client, rate)


async def until_limit_is(client, rate):
    """Temporal's descriptions lag behind an update."""

    async def is_shown():
        return (await rate_limit(client) or [None])[0] == rate

    await eventually(is_shown)


async def let_activity_wait(source):
    await source.start_workflow("Order", id="order", task_queue="orders")
    await run_task(source, "orders", schedule_activity("orders"), identity="")
    await eventually(lambda: has_workflows(source))


async def a_worker_that_was_only_busy_gets_no_moved_activity(source, commands):
    await let_activity_wait(source)
    await commands.run("import finish")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(poll_activity(source, "orders"), 4)
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    assert (await take_activity(target, "orders")).attempt == 1
    await commands.run("import verify")


async def a_closed_queue_keeps_its_own_limit(source, commands):
    await let_activity_wait(source)
    await set_rate_limit(source, 2.5)
    await commands.run("import finish")
    assert (await rate_limit(source))[0] == 0
    await commands.run("import undo", "--force", "--yes")
    assert "both may be serving" in str(await commands.run("import verify", code=1))
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    assert await rate_limit(source) == await rate_limit(target) == (2.5, "the bank")
    assert (await take_activity(source, "orders")).attempt == 1


async def no_limit_is_replaced_without_consent(source, commands):
    careful = Commands(commands.own, commands.other, source.namespace, without=REPLACE_LIMITS)
    await let_activity_wait(source)
    assert REPLACE_LIMITS in " ".join((await careful.run("import check"))["notes"])
    assert REPLACE_LIMITS in await careful.run("import finish", code=1)
    assert await rate_limit(source) is None
    await commands.run("import finish")
    assert REPLACE_LIMITS in await careful.run("import undo", "--force", "--yes", code=1)
    assert (await rate_limit(source))[0] == 0
    await commands.run("import undo", "--force", "--yes")
    assert await rate_limit(source) is None


async def a_queue_that_was_never_closed_is_not_taken_for_a_reopened_one(source, commands):
    await let_activity_wait(source)
    with Kept(commands.other, "UpdateTaskQueueConfig", code=grpc.StatusCode.PERMISSION_DENIED) as relay:
        await Commands(commands.own, relay, source.namespace).run("import finish", "--busy-workers-stopped")
    await commands.run("import verify")


async def a_refused_finish_hides_no_limit_from_the_next(source, commands):
    await source.start_workflow("Order", id="order", task_queue="workflows")
    await run_task(source, "workflows", schedule_activity("orders"), identity="")
    await eventually(lambda: has_workflows(source))
    await set_rate_limit(source, 5)
    await Commands(commands.own, commands.other, source.namespace, without=REPLACE_LIMITS).run("import finish", code=1)
    await source.get_workflow_handle("order").terminate()
    await commands.run("import finish")
    assert await rate_limit(await Client.connect(commands.own.address, namespace=source.namespace)) == (5, "the bank")


async def finish_stops_if_a_user_reopens_a_queue(source, commands):
    await let_activity_wait(source)
    with Held(commands.other, "UpdateTaskQueueConfig", "answer") as relay:
        finish = await Commands(commands.own, relay, source.namespace).start("import finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        await set_rate_limit(source, 7)
        relay.is_released.set()
        assert b"a user has changed the limit" in (await finish.communicate())[1]
    assert (finish.returncode, await rate_limit(source)) == (1, (7, "the bank"))
    await commands.run("import finish")
    await set_rate_limit(source, 8)
    assert "has reopened the task queue" in await commands.run("import finish", code=1)


async def no_undo_goes_on_while_a_request_may_close_a_queue(source, commands):
    await let_activity_wait(source)
    with Held(commands.other, "UpdateTaskQueueConfig", "late") as relay:
        finish = await Commands(commands.own, relay, source.namespace).start("import finish")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        finish.kill()
        await finish.communicate()
        assert "--trust-deadlines" in await commands.run("import undo", "--yes", code=1)
        relay.is_released.set()
        assert await asyncio.to_thread(relay.has_passed.wait, PATIENCE)
    await until_limit_is(source, 0)
    await commands.run("import undo", "--yes", "--trust-deadlines")
    assert await rate_limit(source) is None


async def an_internal_error_is_no_answer(source, commands):
    await let_activity_wait(source)
    with Kept(commands.other, "UpdateTaskQueueConfig") as relay:
        errors = await Commands(commands.own, relay, source.namespace).run("import finish", code=1)
    assert "--trust-deadlines" in errors and "--busy-workers-stopped" not in errors


async def a_late_request_does_not_erase_which_queues_are_closed(source, commands):
    await let_activity_wait(source)
    await commands.run("import finish")
    cleared_record = rb"everstep-fenced-task-queues[-\d]+$"
    with Kept(commands.other, "UpdateNamespace", cleared_record) as relay:
        await Commands(commands.own, relay, source.namespace).run("import undo", "--force", "--yes")
        await asyncio.to_thread(commands.own.cli, f"operator namespace delete --namespace {source.namespace} --yes")
        await copy_again(commands)
        await commands.run("import finish")
        relay.pass_on()
    await commands.run("import undo", "--force", "--yes")
    assert await rate_limit(source) is None


async def an_old_source_needs_the_operators_word(source, commands):
    await let_activity_wait(source)
    assert "--busy-workers-stopped" in " ".join((await commands.run("import check"))["notes"])
    assert "cannot be closed" in await commands.run("import finish", "--workers-stop-together", code=1)
    await commands.run("import finish", "--busy-workers-stopped")
    assert await rate_limit(source) is None


async def a_refused_finish_leaves_a_buffer_of_one_movable(source, commands):
    await run_activity(source, schedule_activity("orders"))
    schedule = await create_schedule(source, "one", Overlap.BUFFER_ONE, timedelta(seconds=15))
    await waits_for_the_worker(commands)
    await asyncio.sleep(15 - time.time() % 15 + 1)
    await commands.run("import undo", "--yes", "--acknowledge-uncertain")
    await eventually(lambda: waiting(schedule))
    await commands.run("import check")


async def a_stopped_workflow_worker_does_not_vouch_for_its_process(source, commands):
    await run_activity(source, schedule_activity("orders"), identity="me")
    await waits_for_the_worker(commands)
    finish = await commands.start("import finish", "--workers-stop-together")
    assert b"whether the worker" not in (await finish.communicate())[1]
    assert finish.returncode == 0


async def no_activity_times_out_in_the_wait_without_consent(source, commands):
    await run_activity(source, schedule_activity("orders", **BRIEF))
    assert "--let-activities-time-out" in " ".join((await commands.run("import check"))["notes"])
    assert 'the workflow "order" would time out' in await commands.run("import finish", code=1)
    await waits_for_the_worker(commands, "--let-activities-time-out")
    assert "has begun, but not ended" in str(await commands.run("import verify", code=1))


async def a_last_attempt_moves_before_it_times_out(source, commands):
    token = await run_activity(source, schedule_activity("orders", retry_policy={"maximum_attempts": 1}, **BRIEF))
    await commands.run("import finish")
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    await target.get_async_activity_handle(task_token=token).complete("paid")
    await source.get_async_activity_handle(task_token=token).heartbeat("still here")
    assert "a worker has run its activity" in str(await commands.run("import verify", code=1))


async def verify_finds_a_last_attempt_that_has_timed_out(source, commands):
    options = {"retry_policy": {"maximum_attempts": 1}, "heartbeat_timeout": {"seconds": 45}}
    token = await run_activity(source, schedule_activity("orders", **options))
    await commands.run("import finish")
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    await target.get_async_activity_handle(task_token=token).complete("paid")
    await asyncio.sleep(3)
    await source.get_async_activity_handle(task_token=token).heartbeat("still here")
    await eventually(lambda: has_timed_out(source))
    assert "a worker has run its activity" in str(await commands.run("import verify", code=1))


async def verify_finds_a_result_that_has_never_arrived(source, commands):
    options = {"retry_policy": {"maximum_attempts": 1}, "start_to_close_timeout": {"seconds": 55}}
    await run_activity(source, schedule_activity("orders", **options))
    await commands.run("import finish")
    assert "verify again" in await doubt(commands)
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    await eventually(lambda: has_timed_out(target))
    assert "may have done its work" in str(await commands.run("import verify", "--allow-uncertain", code=1))


async def doubt(commands):
    """Returns the reason of the only problem, which must be an uncertain one."""
    (problem,) = (await commands.run("import verify", code=1))["problems"]
    assert problem["uncertain"] and (await commands.run("import verify", "--allow-uncertain"))["problems"]
    return problem["reason"]


async def verify_doubts_an_attempt_that_is_retried_without_its_result(source, commands):
    await run_activity(source, schedule_activity("orders", start_to_close_timeout={"seconds": 45}), identity="me")
    await commands.run("import finish", "--workers-stop-together", "--let-activities-time-out")
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    second = await take_activity(target, "orders")
    assert "retries an attempt" in await doubt(commands)
    await target.get_async_activity_handle(task_token=second.task_token).complete("paid again")
    assert "retries an attempt" in await doubt(commands)


async def verify_doubts_a_later_attempt_that_is_retried_too(source, commands):
    options = {"start_to_close_timeout": {"seconds": 45}, "retry_policy": {"initial_interval": {"seconds": 1}}}
    token = await run_activity(source, schedule_activity("orders", **options), identity="me")
    await source.get_async_activity_handle(task_token=token).fail(RuntimeError("declined"))
    await take_activity(source, "orders")
    await commands.run("import finish", "--workers-stop-together", "--let-activities-time-out")
    await take_activity(await Client.connect(commands.own.address, namespace=source.namespace), "orders")

    async def is_retried_at_the_source():
        (pending,) = (await source.get_workflow_handle("order").describe()).raw_description.pending_activities
        return pending.attempt == 3

    await eventually(is_retried_at_the_source)
    assert "retries an attempt" in await doubt(commands)


async def verify_doubts_a_workflow_task_without_a_result(source, commands):
    await source.start_workflow("Order", id="order", task_queue="orders", task_timeout=timedelta(seconds=2))
    poll = api.PollWorkflowTaskQueueRequest(namespace=source.namespace, task_queue={"name": "orders"})
    await take(source.workflow_service.poll_workflow_task_queue, poll)
    await eventually(lambda: has_workflows(source))
    await commands.run("import finish")
    assert "local activities" in await doubt(commands)


async def verify_accepts_an_attempt_that_has_failed_at_the_target(source, commands):
    token = await run_activity(source, schedule_activity("orders"), identity="me")
    await commands.run("import finish", "--workers-stop-together")
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    await target.get_async_activity_handle(task_token=token).fail(RuntimeError("declined"))
    await commands.run("import verify")
    await set_rate_limit(source, 3)
    assert "other limits" in str(await commands.run("import verify", code=1))


async def verify_doubts_a_workflow_that_has_timed_out_without_workers(source, commands):
    await source.start_workflow("Order", id="order", task_queue="orders", run_timeout=timedelta(seconds=1))
    await eventually(lambda: has_workflows(source))
    await commands.run("import finish")
    assert "close to the hand-over" in await doubt(commands)


async def verify_finds_a_worker_of_a_failing_workflow(source, commands):
    await source.start_workflow("Order", id="order", task_queue="orders", task_timeout=timedelta(minutes=2))
    service, namespace = source.workflow_service, source.namespace
    poll = api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue={"name": "orders"})

    async def fail(task):
        failed = api.RespondWorkflowTaskFailedRequest(namespace=namespace, task_token=task.task_token)
        await service.respond_workflow_task_failed(failed)

    await fail(await service.poll_workflow_task_queue(poll))
    await eventually(lambda: has_workflows(source))
    await commands.run("import finish")
    await commands.run("import verify")
    second = await service.poll_workflow_task_queue(poll)
    assert "has run its workflow task" in str(await commands.run("import verify", "--allow-uncertain", code=1))
    await fail(second)
    assert "a worker may be left" in await doubt(commands)


async def verify_doubts_a_schedule_that_was_ended_on_temporal(source, commands):
    schedule = await create_schedule(source, "one", Overlap.SKIP, timedelta(seconds=10))
    await commands.run("import finish")
    await schedule.pause(note="too late")
    assert "a user has paused it" in await doubt(commands)
    await schedule.delete()
    assert "deleted at the source" in await doubt(commands)


async def verify_doubts_a_schedule_that_was_paused_again_on_temporal(source, commands):
    schedule = await create_schedule(source, "one", Overlap.SKIP, timedelta(seconds=10))
    await schedule.pause(note="in time")
    await commands.run("import finish")
    await commands.run("import verify")
    await schedule.pause(note="too late")
    assert "another note" in await doubt(commands)


async def verify_doubts_an_activity_that_was_paused_on_temporal(source, commands):
    await let_activity_wait(source)
    await commands.run("import finish")
    await source.workflow_service.pause_activity(
        api.PauseActivityRequest(namespace=source.namespace, execution={"workflow_id": "order"}, id="1")
    )
    assert "on one side only" in await doubt(commands)


async def verify_doubts_a_workflow_that_was_deleted_on_temporal(source, commands):
    await let_activity_wait(source)
    await commands.run("import finish")
    await source.workflow_service.delete_workflow_execution(
        api.DeleteWorkflowExecutionRequest(namespace=source.namespace, workflow_execution={"workflow_id": "order"})
    )

    async def is_deleted():
        return not await has_workflows(source)

    await eventually(is_deleted)
    target = await Client.connect(commands.own.address, namespace=source.namespace)
    await target.get_workflow_handle("order").terminate()
    assert "deleted at the source" in await doubt(commands)


async def a_running_attempt_is_not_retried_beside_its_worker(source, commands):
    await run_activity(source, schedule_activity("orders", heartbeat_timeout={"seconds": 500}), identity="me")
    assert "runs on both sides" in await commands.run("import finish", "--workers-stop-together", code=1)
    await commands.run("import finish", "--workers-stop-together", "--busy-workers-stopped")


async def a_timeout_in_the_pause_is_named(source, commands):
    await run_activity(source, schedule_activity("orders", schedule_to_close_timeout={"seconds": 55}))
    finished = await commands.run("import finish", "--let-activities-time-out")
    assert "timed out for good" in " ".join(finished["notes"])
    assert "during the pause" in str(await commands.run("import verify", code=1))


async def has_timed_out(client):
    return "ACTIVITY_TASK_TIMED_OUT" in await event_types(client, "order")


async def verify_finds_an_attempt_that_has_failed_on_temporal(source, commands):
    await let_activity_wait(source)
    await commands.run("import finish")
    await set_rate_limit(source, 10)
    token = (await take_activity(source, "orders")).task_token
    await source.get_async_activity_handle(task_token=token).fail(RuntimeError("charged, but the answer was lost"))
    of_run, of_queue, _ = (await commands.run("import verify", code=1))["problems"]
    assert "a worker has run its activity" in of_run["reason"] and "no rate limit of 0" in of_queue["reason"]


async def a_waiting_backfill_is_not_taken_for_a_skipped_time(source, commands):
    schedule = await create_schedule(source, "one", Overlap.BUFFER_ONE, timedelta(seconds=10))
    await schedule.backfill(
        sdk.ScheduleBackfill(datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 1, 1, 0, 0, 5, tzinfo=UTC))
    )
    await asyncio.sleep(12)
    (problem,) = (await commands.run("import check", code=1))["problems"]
    assert problem["id"] == "one" and "backfilled" in problem["reason"]


async def an_update_during_the_pause_loses_no_time(source, commands):
    await run_activity(source, schedule_activity("orders"))
    action, every = sdk.ScheduleActionStartWorkflow("Job", id="job", task_queue="jobs"), timedelta(seconds=2)
    spec, policy = (
        sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(every)]),
        sdk.SchedulePolicy(overlap=Overlap.ALLOW_ALL),
    )
    schedule = await source.create_schedule("job", sdk.Schedule(action, spec, policy))

    async def starts():
        return sorted([run.id async for run in source.list_workflows("WorkflowType = 'Job'")])

    await eventually(starts)
    await waits_for_the_worker(commands)
    assert (await schedule.describe()).schedule.state.paused
    await asyncio.sleep(5)
    await schedule.update(lambda it: sdk.ScheduleUpdate(it.description.schedule))
    assert "if that update was meant to pause it" in await commands.run("import undo", "--yes", code=1)
    resumed = datetime.now(UTC)

    async def has_every_time():
        times = [datetime.fromisoformat(name.removeprefix("job-")) for name in await starts()]
        return times[-1] > resumed and {later - earlier for earlier, later in itertools.pairwise(times)} == {every}

    await eventually(has_every_time, 60)


def test_an_import_neither_doubles_nor_loses_activities_or_times(tmp_path):
    cases = [
        a_closed_queue_keeps_its_own_limit,
        no_limit_is_replaced_without_consent,
        a_queue_that_was_never_closed_is_not_taken_for_a_reopened_one,
        a_refused_finish_hides_no_limit_from_the_next,
        finish_stops_if_a_user_reopens_a_queue,
        no_undo_goes_on_while_a_request_may_close_a_queue,
        an_internal_error_is_no_answer,
        a_late_request_does_not_erase_which_queues_are_closed,
        a_refused_finish_leaves_a_buffer_of_one_movable,
        a_stopped_workflow_worker_does_not_vouch_for_its_process,
        no_activity_times_out_in_the_wait_without_consent,
        a_last_attempt_moves_before_it_times_out,
        a_running_attempt_is_not_retried_beside_its_worker,
        a_timeout_in_the_pause_is_named,
        verify_finds_a_last_attempt_that_has_timed_out,
        verify_finds_a_result_that_has_never_arrived,
        verify_finds_a_worker_of_a_failing_workflow,
        verify_finds_an_attempt_that_has_failed_on_temporal,
        verify_doubts_an_attempt_that_is_retried_without_its_result,
        verify_doubts_a_later_attempt_that_is_retried_too,
        verify_doubts_a_workflow_task_without_a_result,
        verify_doubts_a_workflow_that_has_timed_out_without_workers,
        verify_doubts_a_workflow_that_was_deleted_on_temporal,
        verify_doubts_a_schedule_that_was_ended_on_temporal,
        verify_doubts_a_schedule_that_was_paused_again_on_temporal,
        verify_doubts_an_activity_that_was_paused_on_temporal,
        verify_accepts_an_attempt_that_has_failed_at_the_target,
        a_waiting_backfill_is_not_taken_for_a_skipped_time,
        an_update_during_the_pause_loses_no_time,
    ]
    of_old = [an_old_source_needs_the_operators_word]
    of_partitions = [a_worker_that_was_only_busy_gets_no_moved_activity]

    async def run_all():
        await asyncio.gather(
            run_at_once(temporal, cluster, {temporal: cases, older: of_old}),
            run_at_once(partitioned, cluster, {partitioned: of_partitions}),
        )

    with (
        Temporal(tmp_path / "t", *namespaces(cases + of_old)) as temporal,
        Temporal(tmp_path / "p", *namespaces(of_partitions), partitions=4) as partitioned,
        Everstep(tmp_path / "e") as cluster,
        Older(temporal) as older,
    ):
        asyncio.run(run_all())


async def create_schedule(source, name, overlap, every, **spec):
    """Returns the schedule once its first workflow is running. No worker takes that."""
    action = sdk.ScheduleActionStartWorkflow("Job", id=name, task_queue=name)
    spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(every)], **spec)
    schedule = sdk.Schedule(action, spec, sdk.SchedulePolicy(overlap=overlap))
    handle = await source.create_schedule(name, schedule, trigger_immediately=every > timedelta(minutes=1))

    async def is_running():
        return (await handle.describe()).info.running_actions

    await eventually(is_running)
    return handle


async def waiting(schedule):
    return (await schedule.describe()).raw_description.info.buffer_size


async def an_overlap_is_refused_before_a_schedule_is_paused(source, commands):
    schedule = await create_schedule(source, "rare", Overlap.SKIP, timedelta(days=3000))
    before = (await schedule.describe()).raw_description.conflict_token
    assert "--overlap-schedules" in await commands.run("export finish", code=1)
    assert (await schedule.describe()).raw_description.conflict_token == before


async def a_running_activity_is_refused_before_the_seal(source, commands):
    await run_activity(source, schedule_activity("orders"))
    errors = await commands.run("export finish", code=1)
    assert "--restart-activities" in errors and "its seal" not in errors


async def so_is_one_that_has_timed_out_during_the_seal(source, commands):
    async def is_retried():
        return (await source.get_workflow_handle("order").describe()).raw_description.pending_activities[0].attempt > 1

    await run_activity(source, schedule_activity("orders", start_to_close_timeout={"seconds": 15}))
    with Held(commands.own, "ChangeMigration", "answer") as relay:
        finish = await Commands(relay, commands.other, source.namespace).start("export finish", "--restart-activities")
        assert await asyncio.to_thread(relay.has_arrived.wait, PATIENCE)
        finish.kill()
        await finish.communicate()
    await eventually(is_retried)
    errors = await commands.run("export finish", code=1)
    assert "--restart-activities" in errors and "has timed out during the seal" in errors


async def the_times_of_a_refused_export_outlast_later_pauses(source, commands):
    await source.start_activity("Pay", id="pay", task_queue="nobody", start_to_close_timeout=timedelta(hours=1))
    intervals = {"even": timedelta(seconds=1), "jittered": timedelta(seconds=2)}
    schedules = [
        await create_schedule(source, "even", Overlap.BUFFER_ALL, intervals["even"]),
        await create_schedule(source, "jittered", Overlap.BUFFER_ALL, intervals["jittered"], jitter=timedelta(hours=1)),
    ]
    for _ in range(2):
        (problem,) = (await commands.run("export finish", "--overlap-schedules", code=1))["problems"]
        assert problem["id"] == "pay"
    resumed = datetime.now(UTC)

    async def starts_each_time_once(schedule):
        await schedule.pause()
        await schedule.unpause()
        times = []
        while not times or times[-1] < resumed - 2 * intervals[schedule.id]:
            workflow_id = (await run_task(source, schedule.id, COMPLETE)).workflow_execution.workflow_id
            times.append(datetime.fromisoformat(workflow_id.removeprefix(f"{schedule.id}-")))
        assert {later - earlier for earlier, later in itertools.pairwise(times)} == {intervals[schedule.id]}

    await asyncio.gather(*map(starts_each_time_once, schedules))


async def give_up_a_backfill(source, commands, *flags):
    """Returns the reports that must name what was given up. Without consent, the schedule keeps its actions."""
    schedule = await create_schedule(source, "backfilled", Overlap.BUFFER_ALL, timedelta(days=3000))
    await schedule.backfill(sdk.ScheduleBackfill(datetime(2000, 1, 1, tzinfo=UTC), datetime(2020, 1, 1, tzinfo=UTC)))
    await create_schedule(source, "whole", Overlap.BUFFER_ALL, timedelta(days=3000))
    refused = await commands.run("export finish", *flags, code=1)
    assert await waiting(schedule) == 3
    finished = await commands.run("export finish", "--leave-refused", *flags)
    return [refused, finished, await commands.run("export verify", code=1)]


async def what_temporal_does_not_get_is_named(source, commands):
    one = await create_schedule(source, "one", Overlap.BUFFER_ONE, timedelta(seconds=1))
    await eventually(lambda: waiting(one))
    (problem,) = (await commands.run("export check", code=1))["problems"]
    assert problem["id"] == "one" and "skipped time" in problem["reason"]
    for report in await give_up_a_backfill(source, commands, "--overlap-schedules"):
        assert sorted(problem["id"] for problem in report["problems"]) == ["backfilled", "one"]


async def what_another_cluster_does_not_get_is_named(source, commands):
    for report in await give_up_a_backfill(source, commands):
        assert [problem["id"] for problem in report["problems"]] == ["backfilled"]


def test_an_export_loses_no_waiting_action_unnoticed(tmp_path):
    cases = [
        an_overlap_is_refused_before_a_schedule_is_paused,
        a_running_activity_is_refused_before_the_seal,
        so_is_one_that_has_timed_out_during_the_seal,
        the_times_of_a_refused_export_outlast_later_pauses,
        what_temporal_does_not_get_is_named,
    ]
    to_everstep = [what_another_cluster_does_not_get_is_named]
    with (
        Temporal(tmp_path / "t", can_import=True) as temporal,
        Everstep(tmp_path / "e", *namespaces(cases + to_everstep)) as cluster,
        Everstep(tmp_path / "other") as other,
    ):
        asyncio.run(run_at_once(cluster, cluster, {temporal: cases, other: to_everstep}))
