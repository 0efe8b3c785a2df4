"""Measures how capacity grows with nodes, under `hello` with the Go SDK and workers at every node.

`nodes` compares the busiest of nine nodes with the busiest of three, at the same rate and two shards for each node.
Both clusters are loaded at the same time, so that the machine's changing speed affects them alike.
`split` fills the only shard of three nodes with open workflows, and splits it into four under load.
A failed workflow ends the run, and so does an overloaded machine.
"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

from bench_fleet import Rounds, Server, cell, everstep, measure, ratio, table

# Long enough for the leaders to spread, and for the workers' caches and polls to settle.
WARM_UP_SECONDS = 8
# A higher median shows a backlog, whose workflows the figures would lack.
OVERLOAD_MS = 500


def cluster(server: Server, *words: str) -> str:
    address = json.loads(pathlib.Path(server.data, "dev.json").read_text())["nodes"][0]["peer"]
    return subprocess.check_output([os.environ["EVERSTEP"], "cluster", *words, "--address", address], text=True)


def stored_bytes(node: pathlib.Path) -> int:
    # Snapshots consist of hard links.
    sizes = {}
    for folder, _, names in os.walk(node):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found = pathlib.Path(folder, name).stat()
                sizes[found.st_ino] = found.st_size
    return sum(sizes.values())


def one_round(server: Server, queues: int, rate: float, seconds: int) -> dict[str, float]:
    before = {node: stored_bytes(node) for node in pathlib.Path(server.data).glob("node-*/")}
    flags = ["-queues", str(queues), "-warm-up", f"{WARM_UP_SECONDS}s", "-duration", f"{seconds}s"]
    report = measure(server, f"hello:{rate * len(before)}/s", len(before), flags)
    if report["p50_ms"] > OVERLOAD_MS:
        sys.exit(f"the median workflow on {len(before)} nodes took {report['p50_ms']:.0f} ms: lower --rate")
    grown = max(stored_bytes(node) - size for node, size in before.items())
    return report | {"bytes": grown / (rate * len(before) * (WARM_UP_SECONDS + seconds))}


@contextlib.contextmanager
def cluster_of(nodes: int, replicas: str) -> Iterator[Server]:
    with everstep(os.environ["EVERSTEP"], nodes, ["--shards", str(2 * nodes)]) as server:
        cluster(server, "survive", "node")
        cluster(server, "replicas", replicas)
        yield server


def compare_nodes(rate: float, seconds: int, rounds: int) -> None:
    threes: dict[tuple[int, str], Rounds] = {}
    nines: dict[tuple[int, str], Rounds] = {}
    for replicas in ["voters", "all"] * rounds:
        with (
            cluster_of(3, "voters") as three,
            cluster_of(9, replicas) as nine,
            concurrent.futures.ThreadPoolExecutor() as threads,
        ):
            for queues in (1, 64):
                loads = [threads.submit(one_round, server, queues, rate, seconds) for server in (three, nine)]
                for results, load in zip((threes, nines), loads, strict=True):
                    results.setdefault((queues, replicas), []).append(load.result())
    figures, compared = ["server_cpu_ms", "busiest_cpu_ms", "bytes", "entries", "p50_ms"], ["busiest_cpu_ms", "bytes"]
    head = ["queues", "replicas", "nodes", "CPU ms of all", "of the busiest", "its bytes", "entries", "p50 ms"]
    rows = (
        [
            *map(str, (*case, nodes)),
            *(cell(reports, key) for key in figures),
            *(ratio(reports, threes[case], key) for key in compared),
        ]
        for case in sorted(nines)
        for nodes, reports in [(3, threes[case]), (9, nines[case])]
    )
    print(table([*head, "CPU against three", "bytes against three"], rows), end="")


def split(runs: int, rate: float, seconds: int) -> None:
    with (
        everstep(os.environ["EVERSTEP"], 3, ["--shards", "1"]) as server,
        concurrent.futures.ThreadPoolExecutor() as threads,
    ):
        fill = ["bench", "--style", "raw", "--idle", str(runs), "--duration", "1s", "--runs", "1"]
        subprocess.run(
            [os.environ["EVERSTEP"], *fill, "--address", server.addresses.split(",")[0]], stdout=sys.stderr, check=True
        )
        size = json.loads(cluster(server, "status", "--json"))["shards"][1]["bytes"]
        load = (server, f"hello:{3 * rate}/s", 3, ["-duration", f"{seconds}s"])
        quiet, during = measure(*load), threads.submit(measure, *load)
        time.sleep(3)
        began = time.monotonic()
        cluster(server, "shards", "4")
        if during.done():
            sys.exit("the load has ended before the split: raise --seconds")
        print(f"a shard of {size / 1e6:.0f} MB: the command took {time.monotonic() - began:.1f} s")
        keys = ["p50_ms", "p99_ms", "max_ms"]
        rows = (
            [name, *(cell([report], key) for key in keys)]
            for name, report in [("before", quiet), ("with the split", during.result())]
        )
        print(table(["workflows", "p50 ms", "p99 ms", "max ms"], rows), end="")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-scale", description=__doc__)
    parser.add_argument("what", choices=["nodes", "split"])
    parser.add_argument("--rate", type=float, default=3, help="workflows per second for each node")
    parser.add_argument("--seconds", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--runs", type=int, default=1_000_000, help="workflows in the shard that is split")
    args = parser.parse_args()
    if min(args.rate, args.seconds, args.rounds, args.runs) <= 0:
        parser.error("all numbers must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if args.what == "nodes":
        compare_nodes(args.rate, args.seconds, args.rounds)
    else:
        split(args.runs, args.rate, args.seconds)


if __name__ == "__main__":
    main()
