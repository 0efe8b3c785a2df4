import asyncio
import os
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import Worker


@activity.defn
async def charge(item: str) -> None:
    print(f"Charged for {item}", flush=True)


@activity.defn
async def ship(item: str) -> None:
    print(f"Shipped {item}", flush=True)


@workflow.defn
class Order:
    @workflow.run
    async def run(self, item: str) -> str:
        timeout = timedelta(seconds=5)
        await workflow.execute_activity(charge, item, start_to_close_timeout=timeout)
        await workflow.sleep(timedelta(seconds=10))
        await workflow.execute_activity(ship, item, start_to_close_timeout=timeout)
        return "Order complete"


async def main() -> None:
    client = await Client.connect("localhost:7233")
    async with Worker(client, task_queue="orders-python", workflows=[Order], activities=[charge, ship]):
        workflow_id = f"order-{uuid.uuid4()}"
        order = await client.start_workflow(Order.run, "a kettle", id=workflow_id, task_queue="orders-python")
        try:
            result = await order.result()
        except RPCError:  # The connection broke. The workflow is not affected, so ask again.
            result = await order.result()
        print(result, flush=True)


if __name__ == "__main__":
    asyncio.run(main())
    os._exit(0)  # The SDK's threads can crash the interpreter during a normal exit.
