"""Measures the archive on a local S3 server.

`size` archives many runs on one node, and looks at its disk and at the bucket.
`cpu` loads two clusters of three nodes at the same time, and counts their CPU until retention has deleted every run.
"""

import argparse
import asyncio
import concurrent.futures
import contextlib
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from bench_fleet import Server, everstep, measure, median, ratio, table
from bench_limits import cpu_ms, peak_mb
from bench_soak import megabytes
from bucket import NAME, Bucket, bucket_in
from temporalio.client import Client

# A node compacts a quiet shard, and then drops its log, in rounds of two minutes.
SETTLE_SECONDS = 420


def run(server: Server, line: str) -> str:
    words = [os.environ["EVERSTEP"] if word == "everstep" else word for word in line.split()]
    return subprocess.check_output([*words, "--address", server.addresses.split(",")[0]], text=True)


@contextlib.contextmanager
def cluster(nodes: int, flags: str) -> Iterator[Server]:
    """Starts a cluster with a retention of a second. An archive has the default delay."""
    archives = "--archive" in flags
    short = '--dynamic-config-value system.namespaceMinRetentionLocal="1s"' + " --archive-delay 15m" * archives
    with everstep(os.environ["EVERSTEP"], nodes, f"{flags} {short}".split()) as server:
        enabled = " --history-archival-state enabled" * archives
        run(server, f"temporal operator namespace update --namespace default --retention 1s{enabled}")
        yield server


async def drain(server: Server) -> None:
    """Archives what waits, and returns when retention has deleted all runs."""
    client = await Client.connect(server.addresses.split(",")[0])
    while (await client.count_workflows("ExecutionStatus = 'Running'")).count:
        await asyncio.sleep(1)
    if "Enabled" in run(server, "temporal operator namespace describe --namespace default"):
        run(server, "everstep archive flush")
    while (await client.count_workflows()).count:
        await asyncio.sleep(2)


async def requests_per_history(server: Server, bucket: Bucket, runs: int) -> tuple[int, float]:
    """Returns the most requests that one of 200 histories has taken, and the median milliseconds."""
    client, reports = await Client.connect(server.addresses), []
    for number in random.sample(range(1, runs + 1), min(runs, 200)):
        asked, began = len(bucket.requests), time.monotonic()
        await client.get_workflow_handle(f"order-{number}").fetch_history()
        reports.append({"requests": len(bucket.requests) - asked, "ms": 1000 * (time.monotonic() - began)})
    return int(max(report["requests"] for report in reports)), median(reports, "ms")


def size(bucket: Bucket, key: pathlib.Path, runs: int) -> None:
    with cluster(1, f"--archive s3://{NAME}/size --key-file {key}") as server:
        empty = megabytes(server)[1]
        load = [f"{os.environ['EVERSTEP_CACHE']}/sdkload-closed", "-address", server.addresses, "-count", str(runs)]
        subprocess.check_call(load)
        asyncio.run(drain(server))
        quiet_since = time.monotonic()
        (found,) = bucket.query(f"SELECT count(DISTINCT run_id) AS runs FROM 's3://{NAME}/size/**/*.parquet'")
        if found["runs"] != runs:
            sys.exit(f"DuckDB finds {found['runs']} runs")
        requests, ms = asyncio.run(requests_per_history(server, bucket, runs))
        rows = [["requests for a history, at most", str(requests)], ["ms for a history, median", f"{ms:.1f}"]]
        for name, line in (("verify", "verify"), ("erase a workflow", "erase --workflow-id order-1 --yes")):
            began = time.monotonic()
            run(server, f"everstep archive {line}")
            rows.append([f"seconds to {name}", f"{time.monotonic() - began:.1f}"])
        time.sleep(max(0, quiet_since + SETTLE_SECONDS - time.monotonic()))
        objects = bucket.sizes("size/")
        rows += [
            ["runs for each object", f"{runs / len(objects):.0f}"],
            ["bytes of a run in the bucket", f"{sum(objects.values()) / runs:.0f}"],
            ["bytes of a run in the data directory", f"{(megabytes(server)[1] - empty) * 1e6 / runs:.0f}"],
            ["peak MB of the node", f"{peak_mb(server):.0f}"],
        ]
        print(table([f"{runs} archived runs, encrypted", "result"], rows), end="")


def cpu_of_round(server: Server, seconds: int) -> dict[str, float]:
    before = cpu_ms(server)
    measure(server, "hello:50/s", 3, ["-duration", f"{seconds}s", "-warm-up", "0s"])
    asyncio.run(drain(server))
    return {"cpu": (cpu_ms(server) - before) / (50 * seconds)}


def cpu(key: pathlib.Path, rounds: int, seconds: int) -> None:
    def stored(name: str) -> str:
        return f"--archive s3://{NAME}/{name}/archive --backup s3://{NAME}/{name}/backup"

    pairs = {
        "an archive, against none": (f"--archive s3://{NAME}/alone", ""),
        "an encrypted archive and backup, against plain ones": (
            f"{stored('secret')} --key-file {key}",
            stored("plain"),
        ),
    }
    rows = []
    for name, (flags, other_flags) in pairs.items():
        with (
            cluster(3, flags) as one,
            cluster(3, other_flags) as other,
            concurrent.futures.ThreadPoolExecutor() as pool,
        ):
            reports = [list(pool.map(lambda it: cpu_of_round(it, seconds), (one, other))) for _ in range(rounds)]
        own, others = ([pair[side] for pair in reports] for side in (0, 1))
        rows.append([name, f"{median(own, 'cpu'):.2f}", ratio(own, others, "cpu")])
    print(table(["three nodes with", "CPU ms of a workflow", "ratio"], rows), end="")


def main() -> None:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(prog="scripts/bench-archive", description=__doc__, formatter_class=formatter)
    parser.add_argument("what", choices=["size", "cpu"])
    parser.add_argument("--runs", type=int, default=1_000_000, help="for size")
    parser.add_argument("--rounds", type=int, default=7, help="for cpu")
    parser.add_argument("--seconds", type=int, default=20, help="of load in a round")
    args = parser.parse_args()
    if min(args.runs, args.rounds, args.seconds) < 1:
        parser.error("the numbers must be positive")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as folder, bucket_in(pathlib.Path(folder)) as bucket:
        os.environ.update(bucket.environment())
        key = pathlib.Path(folder, "key")
        subprocess.check_output([os.environ["EVERSTEP"], "encryption", "new-key", key])
        if args.what == "size":
            size(bucket, key, args.runs)
        else:
            cpu(key, args.rounds, args.seconds)


if __name__ == "__main__":
    main()
