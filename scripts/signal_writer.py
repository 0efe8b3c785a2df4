"""A client that signals one workflow while nodes stop and start, and then looks for its signals in the history."""
from __future__ import annotations

import asyncio
import collections
import json
import time
from dataclasses import dataclass, field

from temporalio.client import Client

INTERVAL = 0.05  # seconds between a writer's signals


@dataclass
class Writer:
    """Sends numbered signals to one workflow and records when each was sent and acknowledged."""

    client: Client
    workflow_id: str
    sent: int = 0
    acknowledged: list[tuple[float, float, int]] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)

    async def run(self, stop: asyncio.Event) -> None:
        handle = self.client.get_workflow_handle(self.workflow_id)
        while not stop.is_set():
            self.sent += 1
            began = time.monotonic()
            try:
                await handle.signal("number", self.sent)
                self.acknowledged.append((began, time.monotonic(), self.sent))
            except Exception as error:
                self.failed.append(f"{self.workflow_id} signal {self.sent}: {type(error).__name__} {error}")
            await asyncio.sleep(INTERVAL)

    async def compare(self) -> tuple[int, int, int]:
        """Acknowledged signals, and how many of them the history misses or has twice."""
        recorded: collections.Counter[int] = collections.Counter()
        async for event in self.client.get_workflow_handle(self.workflow_id).fetch_history_events():
            if event.HasField("workflow_execution_signaled_event_attributes"):
                payload = event.workflow_execution_signaled_event_attributes.input.payloads[0]
                recorded[json.loads(payload.data)] += 1
        numbers = {number for _, _, number in self.acknowledged}
        return len(numbers), len(numbers - recorded.keys()), sum(n > 1 for n in recorded.values())
