"""Runs `hello` on three nodes at a constant rate, with a continuous backup, in windows as long as the retention.

Prints each window's costs, and logs the workflows that take over a second. A failed workflow ends the run.
"""

import argparse
import asyncio
import concurrent.futures
import contextlib
import os
import pathlib
import signal
import statistics
import sys
import tempfile

from bench_fleet import Server, cell, everstep, measure, table
from temporalio.api.workflowservice.v1 import UpdateNamespaceRequest
from temporalio.client import Client

SAMPLE_SECONDS = 5
FIGURES = ["server_cpu_ms", "sdk_cpu_ms", "p50_ms", "p99_ms", "max_ms"]


async def set_retention(server: Server, seconds: int) -> None:
    request = UpdateNamespaceRequest(namespace="default")
    request.config.workflow_execution_retention_ttl.seconds = seconds
    await (await Client.connect(server.addresses.split(",")[0])).workflow_service.update_namespace(request)


def megabytes(server: Server) -> tuple[float, float]:
    """Returns a node's mean resident memory and disk usage."""
    pages = [int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in server.pids.split(",")]
    # Snapshots consist of hard links.
    blocks = {}
    for folder, _, names in os.walk(server.data):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found = pathlib.Path(folder, name).stat()
                blocks[found.st_ino] = found.st_blocks
    return statistics.mean(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6, sum(blocks.values()) * 512 / len(pages) / 1e6


def window(server: Server, rate: float, seconds: int) -> list[str]:
    with concurrent.futures.ThreadPoolExecutor() as threads:
        load = threads.submit(measure, server, f"hello:{rate}/s", 3, ["-duration", f"{seconds}s", "-slow", "1s"])
        samples = [megabytes(server)]
        while concurrent.futures.wait([load], SAMPLE_SECONDS).not_done:
            samples.append(megabytes(server))
    return [*(cell([load.result()], key) for key in FIGURES), *(f"{max(of):.0f}" for of in zip(*samples, strict=True))]


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-soak", description=__doc__)
    parser.add_argument("rate", type=float, help="workflows per second, such as half of what bench-fleet reaches")
    parser.add_argument("--windows", type=int, default=6)
    parser.add_argument("--seconds", type=int, default=600, help="length of a window, and the retention")
    args = parser.parse_args()
    if min(args.rate, args.windows, args.seconds) <= 0:
        parser.error("all numbers must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    short = ["--dynamic-config-value", 'system.namespaceMinRetentionLocal="1s"']
    with (
        tempfile.TemporaryDirectory(dir=os.environ["EVERSTEP_CACHE"]) as backup,
        everstep(os.environ["EVERSTEP"], 3, ["--backup", backup, *short]) as server,
    ):
        asyncio.run(set_retention(server, args.seconds))
        head = ["window", "CPU ms", "SDK's CPU ms", "p50 ms", "p99 ms", "max ms", "peak memory MB", "peak disk MB"]
        print(table(head, []), end="")
        for number in range(1, args.windows + 1):
            print(f"| {number} | {' | '.join(window(server, args.rate, args.seconds))} |", flush=True)


if __name__ == "__main__":
    main()
