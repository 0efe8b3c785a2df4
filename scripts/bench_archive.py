"""Measures the archive on a local S3 server.

`size` archives many runs on one node, and looks at its disk and at the bucket.
`cpu` loads two clusters of three nodes at the same time, and counts their CPU until retention has deleted every run.
`latency` lists and erases in an encrypted archive of made-up files, while each request to the bucket takes 30 ms more.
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
from datetime import UTC, datetime, timedelta

from bench_fleet import Server, everstep, measure, median, ratio, table
from bench_limits import cpu_ms, peak_mb
from bench_soak import megabytes
from bucket import NAME, Bucket, bucket_in
from temporalio.api.workflowservice.v1 import ListArchivedWorkflowExecutionsRequest
from temporalio.client import Client
from temporalio.service import RPCError

# A node compacts a quiet shard, and then drops its log, in rounds of two minutes.
SETTLE_SECONDS = 420
LATENCY_SECONDS = 0.03


def run(server: Server, line: str) -> str:
    return run_at(server.addresses.split(",")[0], line)


def run_at(address: str, line: str) -> str:
    words = [os.environ["EVERSTEP"] if word == "everstep" else word for word in line.split()]
    return subprocess.check_output([*words, "--address", address], text=True)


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


async def list_archived(address: str, query: str, size: int, pages: int) -> str:
    """Reads up to so many pages, and returns the number of their runs, or the error."""
    service, runs = (await Client.connect(address)).workflow_service, 0
    request = ListArchivedWorkflowExecutionsRequest(namespace="default", query=query, page_size=size)
    try:
        for _ in range(pages):
            page = await service.list_archived_workflow_executions(request, timeout=timedelta(seconds=10))
            runs, request.next_page_token = runs + len(page.executions), page.next_page_token
            if not page.next_page_token:
                break
    except RPCError as error:
        return error.status.name
    return f"{runs} runs"


async def close_a_workflow(address: str, workflow_id: str) -> None:
    client = await Client.connect(address)
    await (await client.start_workflow("Order", id=workflow_id, task_queue="nobody")).terminate()


def with_latency(bucket: Bucket, address: str, workflow_id: str) -> dict[str, str]:
    """Returns the median seconds of three rounds, and the requests of the last, for each kind of work."""
    day = f"'{datetime.now(UTC) - timedelta(days=2):%Y-%m-%d}T00:00:00Z' AND SearchPrecision = 'Day'"
    every, results = sys.maxsize, {}
    lists = {
        "one day: the first page of 100": (f"CloseTime = {day}", 100, 1),
        "one day: all pages of 1,000": (f"CloseTime = {day}", 1000, every),
        "one day: all pages of 100": (f"CloseTime = {day}", 100, every),
        "one day, ORDER BY WorkflowId: all pages of 100": (f"CloseTime = {day} ORDER BY WorkflowId", 100, every),
        "one day by StartTime: all pages of 1,000": (f"StartTime = {day}", 1000, every),
        "all days, ORDER BY StartTime DESC: the first page": ("ORDER BY StartTime DESC", 100, 1),
        "all days, ORDER BY WorkflowId: the first page": ("ORDER BY WorkflowId", 100, 1),
    }
    bucket.before = lambda _: time.sleep(LATENCY_SECONDS)
    for name in [*lists, "erase a workflow"]:
        reports = []
        for number in range(3):
            if name not in lists:
                asyncio.run(close_a_workflow(address, f"{workflow_id}-{number}"))
            asked, began = len(bucket.requests), time.monotonic()
            if name in lists:
                found = asyncio.run(list_archived(address, *lists[name]))
            else:
                found = run_at(address, f"everstep archive erase --yes -w {workflow_id}-{number}").split(".")[0]
            reports.append({"seconds": time.monotonic() - began})
        results[name] = f"{median(reports, 'seconds'):.2f} s, {len(bucket.requests) - asked} requests; {found}"
    bucket.before = lambda _: False
    return results


def latency(bucket: Bucket, key: pathlib.Path, days: int, runs: int) -> None:
    command = [os.environ["ARCHIVE_FILES"], str(key.with_name("data")), f"s3://{NAME}/latency", str(key), str(runs)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        assert node.stdin and node.stdout
        address, columns = node.stdout.readline().strip(), {}
        run_at(address, "temporal operator namespace update --namespace default --history-archival-state enabled")
        for count in (days // 10, days):
            print(count, file=node.stdin, flush=True)
            files = int(node.stdout.readline())
            columns[f"{files} files"] = with_latency(bucket, address, f"order-{count}")
    tenth, whole = columns.values()
    print(table([f"{runs} runs in a file", *columns], [[name, tenth[name], whole[name]] for name in whole]), end="")


def main() -> None:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(prog="scripts/bench-archive", description=__doc__, formatter_class=formatter)
    parser.add_argument("what", choices=["size", "cpu", "latency"])
    parser.add_argument("--runs", type=int, default=1_000_000, help="for size")
    parser.add_argument("--rounds", type=int, default=7, help="for cpu")
    parser.add_argument("--seconds", type=int, default=20, help="of load in a round")
    parser.add_argument("--days", type=int, default=365, help="for latency, which also measures a tenth of them")
    parser.add_argument("--file-runs", type=int, default=10, help="for latency: the runs in a file")
    args = parser.parse_args()
    if min(args.runs, args.rounds, args.seconds, args.file_runs) < 1 or args.days < 30:
        parser.error("the numbers must be positive, and --days at least 30")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as folder, bucket_in(pathlib.Path(folder)) as bucket:
        os.environ.update(bucket.environment())
        key = pathlib.Path(folder, "key")
        subprocess.check_output([os.environ["EVERSTEP"], "encryption", "new-key", key])
        if args.what == "size":
            size(bucket, key, args.runs)
        elif args.what == "latency":
            latency(bucket, key, args.days, args.file_runs)
        else:
            cpu(key, args.rounds, args.seconds)


if __name__ == "__main__":
    main()
