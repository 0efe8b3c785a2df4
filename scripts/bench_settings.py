"""Measures live settings and sorted lists.

`live` times `config set` on three nodes, and compares the CPU of `hello` with and without stored settings.
`sorted` compares a page with an ORDER BY to a count that reads the same records, on one node.
"""

import argparse
import asyncio
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import time

from bench_fleet import Server, cpu_side_by_side, everstep, ratio
from temporalio.client import Client

# The index cannot answer this, so a count reads every record.
ALL = "StartTime > 0"


def config(server: Server, *words: str) -> float:
    address = json.loads(pathlib.Path(server.data, "dev.json").read_text())["nodes"][0]["peer"]
    began = time.monotonic()
    subprocess.check_output([os.environ["EVERSTEP"], "config", *words, "--address", address])
    return time.monotonic() - began


def live(rounds: int) -> None:
    with everstep(os.environ["EVERSTEP"], 3, []) as plain, everstep(os.environ["EVERSTEP"], 3, []) as changed:
        seconds = [config(changed, "set", "limits.signals", str(20_000 + number)) for number in range(20)]
        print(f"a change reaches all nodes: median {statistics.median(seconds):.3f} s, at most {max(seconds):.3f} s")
        config(changed, "set", "limits.history_events", "100000", "--namespace", "default")
        print("CPU with settings against without:", cpu_side_by_side(changed, plain, rounds))


async def sorted_pages(server: Server, rounds: int) -> None:
    client = await Client.connect(server.addresses)
    # The first order is the worst: every record displaces one that was kept.
    for order in ("StartTime", "WorkflowId DESC"):
        counts, pages = [], []
        for _ in range(rounds):
            began = time.monotonic()
            matches = (await client.count_workflows(ALL)).count
            counts.append({"seconds": time.monotonic() - began})
            began = time.monotonic()
            await client.list_workflows(f"{ALL} ORDER BY {order}").fetch_next_page()
            pages.append({"seconds": time.monotonic() - began})
        seconds = statistics.median(page["seconds"] for page in pages)
        print(
            f"ORDER BY {order}, {matches} matches: {seconds:.3f} s, against the count {ratio(pages, counts, 'seconds')}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-settings", description=__doc__)
    parser.add_argument("what", choices=["live", "sorted"])
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--runs", type=int, default=100_000, help="workflows in the sorted list")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if args.what == "live":
        live(args.rounds)
        return
    with everstep(os.environ["EVERSTEP"], 1, []) as server:
        fill = ["bench", "--style", "raw", "--idle", str(args.runs), "--duration", "1s", "--runs", "1"]
        subprocess.run([os.environ["EVERSTEP"], *fill, "--address", server.addresses], stdout=sys.stderr, check=True)
        asyncio.run(sorted_pages(server, args.rounds))


if __name__ == "__main__":
    main()
