"""Peak resident size of nodes while workflows with payloads of 1 MiB run, and clients read a history of 40 MiB."""

import argparse
import asyncio
import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta

from processes import free_port, running, wait_until
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.runtime import LoggingConfig, Runtime, TelemetryConfig
from temporalio.worker import Worker

PAYLOAD_BYTES = 1 << 20
HISTORY_PAYLOADS = 40
TASK_TIMEOUT = timedelta(minutes=1)


@activity.defn
async def echo(payload: bytes) -> bytes:
    return payload


@workflow.defn(sandboxed=False)
class Echo:
    @workflow.run
    async def run(self, payload: bytes) -> int:
        return len(await workflow.execute_activity(echo, payload, start_to_close_timeout=TASK_TIMEOUT))


@contextlib.contextmanager
def cluster(everstep: str, nodes: int, limit_mib: int) -> Iterator[tuple[str, list[int]]]:
    """Runs a cluster. Yields the API address of the first node, and the process ids of all."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2 * nodes)]
    apis, peers = addresses[:nodes], addresses[nodes:]
    members = ", ".join(f'{{ id = {node}, address = "{peer}" }}' for node, peer in enumerate(peers, 1))
    with tempfile.TemporaryDirectory(prefix="everstep-memory.") as folder, contextlib.ExitStack() as stack:
        pids = []
        for node, (api, peer) in enumerate(zip(apis, peers, strict=True), 1):
            config = pathlib.Path(folder, f"{node}.toml")
            config.write_text(
                f'node_id = {node}\ndata_dir = "{folder}/{node}"\nmemory_bytes = "{limit_mib}MiB"\n'
                f'peers = [{members}]\n[listen]\napi = "{api}"\npeer = "{peer}"\n[log]\nlevel = "error"\n'
            )
            command = [everstep, "server", "--config", str(config), "--stop-on-stdin-eof"]
            pids.append(stack.enter_context(running(command, stdin=subprocess.PIPE)).pid)
        status = [everstep, "cluster", "status", "--address", peers[0]]
        wait_until(lambda: subprocess.run(status, capture_output=True, check=False).returncode == 0, 60)
        yield apis[0], pids


async def repeat(step: Callable[[], Awaitable[None]], at_once: int, seconds: float) -> int:
    """Repeats a step, so many at once. Returns how many were made."""
    end = time.monotonic() + seconds

    async def one_after_the_other() -> int:
        made = 0
        while time.monotonic() < end:
            await step()
            made += 1
        return made

    return sum(await asyncio.gather(*(one_after_the_other() for _ in range(at_once))))


async def load(address: str, args: argparse.Namespace) -> None:
    # The SDK would warn about each payload.
    Runtime.set_default(Runtime(telemetry=TelemetryConfig(logging=LoggingConfig(filter="error"))))
    client = await Client.connect(address)
    payload = b"x" * PAYLOAD_BYTES if args.compressible else os.urandom(PAYLOAD_BYTES)
    long = await client.start_workflow("Long", id="long", task_queue="without-workers")
    for _ in range(HISTORY_PAYLOADS):
        await long.signal("add", payload)

    async def run_workflow() -> None:
        name = str(uuid.uuid4())
        result = await client.execute_workflow(Echo.run, payload, id=name, task_queue="echo", task_timeout=TASK_TIMEOUT)
        assert result == PAYLOAD_BYTES

    async def read_history() -> None:
        reader = await Client.connect(address)
        assert sum([1 async for _ in reader.get_workflow_handle("long").fetch_history_events()]) > HISTORY_PAYLOADS

    # The debug mode turns off the deadlock detection, which a busy machine sets off.
    async with Worker(client, task_queue="echo", workflows=[Echo], activities=[echo], debug_mode=True):
        workflows, histories = await asyncio.gather(
            repeat(run_workflow, args.workflows, args.seconds), repeat(read_history, args.readers, args.seconds)
        )
    print(f"{workflows} workflows completed, {histories} histories read")


def peak_mib(pid: int) -> int:
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) >> 10


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--everstep", required=True)
    for flag, default in (("nodes", 1), ("limit-mib", 512), ("workflows", 128), ("readers", 12), ("seconds", 30)):
        parser.add_argument(f"--{flag}", type=int, default=default)
    parser.add_argument("--compressible", action="store_true", help="payloads that gzip shrinks a thousand times")
    args = parser.parse_args()
    with cluster(args.everstep, args.nodes, args.limit_mib) as (address, pids):
        asyncio.run(load(address, args))
        peaks = [peak_mib(pid) for pid in pids]
    for node, peak in enumerate(peaks, 1):
        print(f"node {node}: at most {peak} of {args.limit_mib} MiB")
    return 0 if max(peaks) < args.limit_mib else 1


if __name__ == "__main__":
    sys.exit(main())
