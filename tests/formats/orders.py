"""Workflows of the stored data directories. Changing them would break the open ones."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

QUEUE = "orders"


@activity.defn
async def charge(order: str) -> str:
    if order.startswith("refused"):
        raise ApplicationError("no money", non_retryable=True)
    return f"charged {order}"


@workflow.defn
class Order:
    """Charges an order, then waits for its delivery or for a year."""

    def __init__(self) -> None:
        self.notes: list[str] = []
        self.delivered = False

    @workflow.run
    async def run(self, order: str, waits: bool) -> str:
        charged = await workflow.execute_activity(charge, order, start_to_close_timeout=timedelta(seconds=10))
        if waits:
            try:
                await workflow.wait_condition(lambda: self.delivered, timeout=timedelta(days=365))
            except TimeoutError:
                return f"{charged}, lost"
        return f"{charged}, notes: {', '.join(self.notes)}"

    @workflow.signal
    def deliver(self) -> None:
        self.delivered = True

    @workflow.update
    async def note(self, text: str) -> int:
        self.notes.append(text)
        return len(self.notes)
