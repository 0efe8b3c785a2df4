"""Peak resident size of nodes while workflows with payloads of 1 MiB run, and clients read a long history."""

import argparse
import asyncio
import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from processes import free_port, running, wait_until
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.runtime import LoggingConfig, Runtime, TelemetryConfig
from temporalio.worker import Worker

PAYLOAD_BYTES = 1 << 20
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
def cluster(everstep: str, nodes: int, limit_mib: int) -> Iterator[tuple[dict[str, str], list[int]]]:
    """Runs a cluster. Yields the addresses of the first node, and the process ids of all."""
    addresses = [{name: f"127.0.0.1:{free_port()}" for name in ("api", "peer", "http", "web")} for _ in range(nodes)]
    peers = [listen["peer"] for listen in addresses]
    members = ", ".join(f'{{ id = {node}, address = "{peer}" }}' for node, peer in enumerate(peers, 1))
    with tempfile.TemporaryDirectory(prefix="everstep-memory.") as folder, contextlib.ExitStack() as stack:
        pids = []
        for node, listen in enumerate(addresses, 1):
            config = pathlib.Path(folder, f"{node}.toml")
            config.write_text(
                f'node_id = {node}\ndata_dir = "{folder}/{node}"\nmemory_bytes = "{limit_mib}MiB"\n'
                f'peers = [{members}]\n[log]\nlevel = "error"\n[listen]\n'
                + "".join(f'{name} = "{address}"\n' for name, address in listen.items())
            )
            command = [everstep, "server", "--init", "--config", str(config), "--stop-on-stdin-eof"]
            pids.append(stack.enter_context(running(command, stdin=subprocess.PIPE)).pid)
        status = [everstep, "cluster", "status", "--address", peers[0]]
        wait_until(lambda: subprocess.run(status, capture_output=True, check=False).returncode == 0, 60)
        yield addresses[0], pids


async def repeat(step: Callable[[], Awaitable[None]], at_once: int, seconds: float) -> int:
    """Repeats a step, so many at once. Returns how many were made."""
    end = time.monotonic() + seconds

    async def one_after_the_other() -> int:
        made = 0
        while not made or time.monotonic() < end:
            await step()
            made += 1
        return made

    return sum(await asyncio.gather(*(one_after_the_other() for _ in range(at_once))))


def fetch(url: str) -> bytes:
    """Like an SDK, tries again while the node says that it is busy."""
    for _ in range(300):
        try:
            with urllib.request.urlopen(url, timeout=300) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            if error.code not in (429, 503):
                raise
        time.sleep(1)
    raise TimeoutError(url)


def read_over_http(listen: dict[str, str], args: argparse.Namespace, run_id: str | None) -> None:
    workflow_path = "namespaces/default/workflows/long"
    if args.by == "page":
        assert b"without-workers" in fetch(f"http://{listen['web']}/{workflow_path}/{run_id}")
    elif args.by == "export":
        assert (
            len(json.loads(fetch(f"http://{listen['web']}/{workflow_path}/{run_id}/export"))["events"])
            > args.history_mib
        )
    else:
        events, token = 0, ""
        while token or not events:
            page = json.loads(fetch(f"http://{listen['http']}/api/v1/{workflow_path}/history?nextPageToken={token}"))
            events += len(page["history"]["events"])
            token = urllib.parse.quote(page.get("nextPageToken", ""), safe="")
        assert events > args.history_mib


async def load(listen: dict[str, str], args: argparse.Namespace) -> None:
    address = listen["api"]
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(args.readers + 1))
    # The SDK would warn about each payload.
    Runtime.set_default(Runtime(telemetry=TelemetryConfig(logging=LoggingConfig(filter="error"))))
    client = await Client.connect(address)
    payload = b"x" * PAYLOAD_BYTES if args.compressible else os.urandom(PAYLOAD_BYTES)
    long = await client.start_workflow("Long", id="long", task_queue="without-workers")
    for _ in range(args.history_mib):
        await long.signal("add", payload)

    async def run_workflow() -> None:
        name = str(uuid.uuid4())
        result = await client.execute_workflow(Echo.run, payload, id=name, task_queue="echo", task_timeout=TASK_TIMEOUT)
        assert result == PAYLOAD_BYTES

    async def read_history() -> None:
        if args.by != "grpc":
            await asyncio.to_thread(read_over_http, listen, args, long.result_run_id)
            return
        reader = await Client.connect(address)
        assert sum([1 async for _ in reader.get_workflow_handle("long").fetch_history_events()]) > args.history_mib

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
    parser.add_argument("--history-mib", type=int, default=40)
    parser.add_argument("--by", choices=("grpc", "http", "page", "export"), default="grpc", help="how clients read")
    parser.add_argument("--compressible", action="store_true", help="payloads that gzip shrinks a thousand times")
    args = parser.parse_args()
    with cluster(args.everstep, args.nodes, args.limit_mib) as (listen, pids):
        asyncio.run(load(listen, args))
        peaks = [peak_mib(pid) for pid in pids]
    for node, peak in enumerate(peaks, 1):
        print(f"node {node}: at most {peak} of {args.limit_mib} MiB")
    return 0 if max(peaks) < args.limit_mib else 1


if __name__ == "__main__":
    sys.exit(main())
