"""Workflows with every kind of state that a migration must carry over."""

import collections
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy, SearchAttributeKey
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "accounts"
OWNER = SearchAttributeKey.for_keyword("Owner")
TIMEOUT = {"start_to_close_timeout": timedelta(seconds=30)}


class World:
    """What the activities have seen and done."""

    def __init__(self):
        self.booked = collections.Counter()
        self.tokens = {}
        self.is_repaired = False

    @activity.defn
    async def book(self, entry: str) -> str:
        self.booked[entry] += 1
        return entry

    @activity.defn
    async def ask_somebody(self) -> str:
        self.tokens[activity.info().workflow_id] = activity.info().task_token
        activity.raise_complete_async()

    @activity.defn
    async def struggle(self) -> list[int]:
        """Fails until it is repaired. Returns its attempt, and the attempt that its heartbeat details are from."""
        info = activity.info()
        if self.is_repaired:
            return [info.attempt, *info.heartbeat_details]
        activity.heartbeat(info.attempt)
        raise ApplicationError("not yet")

    def worker(self, client, **options):
        return Worker(
            client,
            task_queue=QUEUE,
            workflows=WORKFLOWS,
            activities=[self.book, self.ask_somebody, self.struggle],
            workflow_runner=UnsandboxedWorkflowRunner(),
            graceful_shutdown_timeout=timedelta(seconds=20),
            **options,
        )


@workflow.defn
class Account:
    """Books each deposit by an activity, tells its statement by a signal, and continues as new now and then."""

    def __init__(self):
        self.waiting, self.is_closed = [], False

    @workflow.run
    async def run(self, deposits: list[int]) -> list[int]:
        own = workflow.info().workflow_id
        if not workflow.info().continued_run_id:
            policy = workflow.ParentClosePolicy.ABANDON
            await workflow.start_child_workflow(Statement.run, id=f"statement of {own}", parent_close_policy=policy)
        statement = workflow.get_external_workflow_handle(f"statement of {own}")
        while self.waiting or not self.is_closed:
            await workflow.wait_condition(lambda: self.waiting or self.is_closed)
            while self.waiting:
                deposits.append(self.waiting.pop(0))
                await workflow.execute_activity("book", f"{own}/{deposits[-1]}", **TIMEOUT)
                await statement.signal("add", deposits[-1])
                await workflow.sleep(0.05)
            if workflow.info().get_current_history_length() > 150 and not self.is_closed:
                workflow.continue_as_new(deposits)
        await statement.signal("add", -1)
        return deposits

    @workflow.signal
    def deposit(self, number: int):
        self.waiting.append(number)

    @workflow.signal
    def close(self):
        self.is_closed = True


@workflow.defn
class Statement:
    def __init__(self):
        self.lines = []

    @workflow.run
    async def run(self) -> list[int]:
        await workflow.wait_condition(lambda: -1 in self.lines)
        return self.lines[:-1]

    @workflow.signal
    def add(self, number: int):
        self.lines.append(number)


@workflow.defn
class Waiting:
    """Waits for one kind of thing."""

    def __init__(self):
        self.is_released = False

    @workflow.run
    async def run(self, what: str) -> str | list[int]:
        workflow.upsert_search_attributes([OWNER.value_set(what)])
        workflow.upsert_memo({"what": what})
        if what == "token":
            return await workflow.execute_activity("ask_somebody", start_to_close_timeout=timedelta(hours=1))
        if what == "retry":
            every_second = RetryPolicy(backoff_coefficient=1)
            return await workflow.execute_activity("struggle", retry_policy=every_second, **TIMEOUT)
        if what == "child":
            child_id = f"child of {workflow.info().workflow_id}"
            return "child: " + await workflow.execute_child_workflow(Waiting.run, "signal", id=child_id)
        if what == "timer":
            await workflow.sleep(40)
        else:
            await workflow.wait_condition(lambda: self.is_released and workflow.all_handlers_finished())
        return what

    @workflow.signal
    def release(self):
        self.is_released = True

    @workflow.update
    async def await_release(self) -> str:
        await workflow.wait_condition(lambda: self.is_released)
        return "released"


@workflow.defn
class Tick:
    @workflow.run
    async def run(self) -> str:
        return await workflow.execute_activity("book", workflow.info().workflow_id, **TIMEOUT)


WORKFLOWS = [Account, Statement, Waiting, Tick]
