"""Workflows that the tests of the web pages look at, and their worker."""

import asyncio
import os
import pathlib
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client, TLSConfig
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "orders"


@activity.defn
async def charge(fails: bool) -> str:
    if fails:
        raise RuntimeError("no money on the account")
    return "charged"


@workflow.defn
class Order:
    """Charges an account, then waits for a signal."""

    def __init__(self) -> None:
        self.approved = ""

    @workflow.run
    async def run(self, fails: bool) -> str:
        await workflow.execute_activity(charge, fails, start_to_close_timeout=timedelta(seconds=10))
        await workflow.wait_condition(lambda: self.approved != "")
        return f"approved by {self.approved}"

    @workflow.signal
    def approve(self, name: str) -> None:
        self.approved = name

    @workflow.query
    def state(self) -> str:
        return self.approved or "waiting"


@workflow.defn
class Sleeper:
    """Has a timer and a child, which sleeps too."""

    @workflow.run
    async def run(self, depth: int) -> None:
        if depth > 0:
            await workflow.execute_child_workflow(Sleeper.run, depth - 1, id=f"{workflow.info().workflow_id}-child")
        await workflow.sleep(86_400)


@workflow.defn
class Long:
    """Makes a history as long as wanted."""

    @workflow.run
    async def run(self, timers: int) -> int:
        for _ in range(timers // 100):
            await asyncio.gather(*(asyncio.sleep(0.001) for _ in range(100)))
        return timers


@workflow.defn
class Wallet:
    """Counts payments. One above 100 is refused, and each waits until the wallet is open."""

    def __init__(self) -> None:
        self.paid = 0
        self.is_open = False

    @workflow.run
    async def run(self, _: None) -> None:
        workflow.set_current_details("Waits for **payments**")
        await workflow.sleep(timedelta(days=30))

    @workflow.signal
    def open(self) -> None:
        self.is_open = True

    @workflow.signal
    def deposit(self, amount: int) -> None:
        self.paid += amount

    @workflow.update
    async def pay(self, amount: int) -> str:
        if amount > 100:
            raise ApplicationError(f"{amount} is too high")
        await workflow.wait_condition(lambda: self.is_open)
        self.paid += amount
        return f"paid {self.paid} " + "." * 3000

    @workflow.query
    def total(self) -> int:
        return self.paid


@activity.defn
async def ship(fails: bool) -> None:
    if fails:
        raise ApplicationError("no shipment") from ValueError("card declined")


@workflow.defn
class Shipment:
    """Has a local activity and an activity that succeed, and then one that fails for good."""

    @workflow.run
    async def run(self, _: None) -> None:
        options = {"start_to_close_timeout": timedelta(seconds=10), "retry_policy": RetryPolicy(maximum_attempts=2)}
        await workflow.execute_local_activity(ship, False, **options)
        await workflow.execute_activity(charge, False, summary="Charge **Visa**", **options)
        await workflow.execute_activity(ship, True, **options)


@workflow.defn
class Renewed:
    def __init__(self) -> None:
        self.is_due = False

    @workflow.run
    async def run(self, _: None) -> None:
        await workflow.wait_condition(lambda: self.is_due)
        workflow.continue_as_new(None)

    @workflow.signal
    def renew(self) -> None:
        self.is_due = True


@workflow.defn
class Restless:
    """Counts signals, and continues as new five times a second."""

    def __init__(self) -> None:
        self.signals, self.is_ended = 0, False

    @workflow.run
    async def run(self, before: int) -> int:
        await workflow.sleep(0.2)
        if not self.is_ended:
            workflow.continue_as_new(before + self.signals)
        return before + self.signals

    @workflow.signal
    def count(self) -> None:
        self.signals += 1

    @workflow.signal
    def end(self) -> None:
        self.is_ended = True


@workflow.defn
class Buggy:
    @workflow.run
    async def run(self, number: int) -> None:
        raise KeyError(f"no price for item {number}")


async def connect(address: str, **options) -> Client:
    authority = pathlib.Path(os.environ["EVERSTEP_TLS_CA"]).read_bytes()
    return await Client.connect(address, tls=TLSConfig(server_root_ca_cert=authority), **options)


async def main(address: str) -> None:
    client = await connect(address)
    workflows = [Order, Sleeper, Long, Wallet, Shipment, Renewed, Restless, Buggy]
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue=QUEUE, workflows=workflows, activities=[charge, ship], workflow_runner=runner):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
