"""The shape `hello` of benches/sdkload, with the Python SDK at its defaults. bench_fleet.py runs it."""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import pathlib
import statistics
import time
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker


@activity.defn
async def echo(text: str) -> str:
    return text


@workflow.defn
class Hello:
    @workflow.run
    async def run(self, text: str) -> str:
        return await workflow.execute_activity(echo, text, start_to_close_timeout=timedelta(minutes=1))


def cpu_millis(pids: list[str]) -> float:
    """Sums the CPU time of processes and of their children."""
    ticks = 0
    for path in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            if path.parent.name in pids or fields[1] in pids:
                ticks += sum(map(int, fields[11:15]))
    return ticks * 1000 / os.sysconf("SC_CLK_TCK")


async def measure(args: argparse.Namespace) -> dict[str, float]:
    clients = [await Client.connect(address) for address in args.address.split(",")]
    queue, turns, pids = str(uuid.uuid4()), itertools.cycle(clients), args.pids.split(",")
    millis: list[float] = []
    over = asyncio.Event()

    async def run_workflows() -> None:
        while not over.is_set():
            began, name = time.monotonic(), str(uuid.uuid4())
            result = next(turns).execute_workflow(Hello.run, name, id=name, task_queue=queue)
            if await asyncio.wait_for(result, 45) != name:
                raise ValueError(f"wrong result of {name}")
            millis.append((time.monotonic() - began) * 1000)

    async with contextlib.AsyncExitStack() as stack:
        for number, client in enumerate(clients):
            worker = Worker(client, task_queue=queue, workflows=[Hello], activities=[echo], identity=f"worker-{number}")
            await stack.enter_async_context(worker)
        load = asyncio.gather(*(run_workflows() for _ in range(args.in_flight)))
        await asyncio.sleep(args.warm_up)
        first, before, since = len(millis), cpu_millis(pids), time.monotonic()
        await asyncio.sleep(args.duration)
        window, spent, elapsed = millis[first:], cpu_millis(pids) - before, time.monotonic() - since
        over.set()
        await load
    return {"per_s": len(window) / elapsed, "server_cpu_ms": spent / len(window), "p50_ms": statistics.median(window)}


def seconds(text: str) -> float:
    return float(text.removesuffix("s"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-shape", choices=["hello"])
    parser.add_argument("-metrics", help="not used")
    parser.add_argument("-address", required=True)
    parser.add_argument("-pids", required=True)
    parser.add_argument("-in-flight", type=int, required=True)
    parser.add_argument("-warm-up", type=seconds, required=True)
    parser.add_argument("-duration", type=seconds, required=True)
    print(json.dumps(asyncio.run(measure(parser.parse_args()))), flush=True)
    os._exit(0)  # The SDK's threads can crash the interpreter during a normal exit.
