"""Measures a limit of one workflow per key, on three nodes with Go workers at each. A job has one activity.

`backlog` runs jobs out of ten waiting ones for each key, with all keys and with a tenth of them.
`latency` compares the hand-over of a place with a plain start.
`mutex` compares the limit with a mutex workflow for each key.
`unlimited` compares the CPU of `hello` with that of an earlier binary.
"""

import argparse
import concurrent.futures
import json
import os
import pathlib
import signal
import subprocess
import sys
import time

from bench_fleet import Server, cpu_side_by_side, everstep, median, ratio, table

JOBS_PER_KEY = 10


def limit(server: Server, queue: str, workflow_type: str) -> None:
    words = ["concurrency", "set", "--task-queue", queue, "--workflow-type", workflow_type, "--per-key", "1"]
    subprocess.check_output([os.environ["EVERSTEP"], *words, "--address", server.addresses.split(",")[0]])


def load(server: Server, **flags: object) -> bytes:
    words = [f"-{name}={value}" for name, value in flags.items()]
    return subprocess.check_output(
        [f"{os.environ['EVERSTEP_CACHE']}/sdkload-limits", "-address", server.addresses, *words]
    )


def of_nodes(server: Server, file: str) -> list[str]:
    return [pathlib.Path("/proc", pid, file).read_text() for pid in server.pids.split(",")]


def cpu_ms(server: Server) -> float:
    ticks = sum(int(field) for text in of_nodes(server, "stat") for field in text.rpartition(")")[2].split()[11:13])
    return 1000 * ticks / os.sysconf("SC_CLK_TCK")


def peak_mb(server: Server) -> float:
    return max(int(text.split("VmHWM:")[1].split()[0]) for text in of_nodes(server, "status")) * 1024 / 1e6


def run_jobs(server: Server, jobs: int, **flags: object) -> dict[str, float]:
    before, began = cpu_ms(server), time.monotonic()
    load(server, finish=jobs, **flags)
    return {"cpu": (cpu_ms(server) - before) / jobs, "rate": jobs / (time.monotonic() - began)}


def backlog(server: Server, keys: int, rounds: int) -> None:
    with everstep(os.environ["EVERSTEP"], 3, []) as small, concurrent.futures.ThreadPoolExecutor() as threads:
        for one, count in ((server, keys), (small, keys // 10)):
            limit(one, "jobs", "Job")
            load(one, keys=count, start=JOBS_PER_KEY * count)
        # At the same time, so that the machine's changing speed affects both alike.
        reports = [
            list(threads.map(lambda it: run_jobs(it, keys // 5 // rounds), (server, small))) for _ in range(rounds)
        ]
        many, few = ([pair[side] for pair in reports] for side in (0, 1))
        rows = (
            [str(count), f"{median(own, 'cpu'):.1f}", ratio(own, few, "cpu"), f"{peak_mb(one):.0f}"]
            for count, one, own in ((keys, server, many), (keys // 10, small, few))
        )
        print(table(["keys", "CPU ms of a job", "against a tenth", "peak MB of the largest node"], rows), end="")


def latency(server: Server, rounds: int) -> None:
    reports = []
    for queue in map(str, range(rounds)):
        limit(server, queue, "Probe")
        reports.append(json.loads(load(server, queue=queue, probes=60)))
    plain = [dict.fromkeys(report, report["plain start"]) for report in reports]
    rows = ([name, f"{median(reports, name):.1f}", ratio(reports, plain, name)] for name in reports[0])
    print(table(["until the code begins", "p50 ms", "against a plain start"], rows), end="")


def mutex(server: Server, rounds: int) -> None:
    keys, jobs = 100, 100 * JOBS_PER_KEY
    limited, locked = [], []
    for number in range(rounds):
        limit(server, f"limited-{number}", "Job")
        limited.append(run_jobs(server, jobs, start=jobs, keys=keys, queue=f"limited-{number}"))
        locked.append(run_jobs(server, jobs, start=jobs, keys=keys, queue=f"locked-{number}", type="LockedJob"))
    for key, name in (("cpu", "CPU ms of a job"), ("rate", "jobs per second")):
        print(f"{name}: {median(limited, key):.1f}, against mutex workflows {ratio(limited, locked, key)}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench-limits", description=__doc__)
    parser.add_argument("what", choices=["backlog", "latency", "mutex", "unlimited"])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--keys", type=int, default=100_000, help="keys of the backlog")
    parser.add_argument("--before", metavar="BINARY", help="the earlier binary for `unlimited`")
    args = parser.parse_args()
    if args.rounds <= 0 or args.keys < 10 * args.rounds or (args.what == "unlimited") != bool(args.before):
        parser.error("there must be a round and ten keys for each, and --before goes with `unlimited`")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with everstep(os.environ["EVERSTEP"], 3, []) as server:
        if args.what == "backlog":
            backlog(server, args.keys, args.rounds)
        elif args.what == "latency":
            latency(server, args.rounds)
        elif args.what == "mutex":
            mutex(server, args.rounds)
        else:
            limit(server, "another", "Job")
            with everstep(args.before, 3, []) as before:
                print("CPU against the earlier binary:", cpu_side_by_side(server, before, args.rounds))


if __name__ == "__main__":
    main()
