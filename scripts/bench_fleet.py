"""Measures servers in turn under benches/sdkload, with a client and workers on each connection.

Figures are medians over the rounds. Ratios are medians of the ratios within each round. A failed workflow ends the run.
"""

import argparse
import concurrent.futures
import contextlib
import html
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from processes import free_port, running, wait_until

SHAPES = "hello:1,hello:32,services:32,updates:8,children:4,agent:4"
BREADTH = (
    "describe:16,history:8,query:16,list:4,count:4,retries:128,continued:128,timers:32,signals:1,messages:16,"
    "fanout:2,megabyte:2,long:1,idle:1"
)
COUNTS = ["entries", "forwards", "appends", "commits", "heartbeats", "reads", "matching", "fsyncs", "applies"]
LOADS = {
    "go": [f"{os.environ['EVERSTEP_CACHE']}/sdkload"],
    "python": [sys.executable, "-B", str(pathlib.Path(__file__).with_name("python_load.py"))],
}
THREE = "three nodes"
COLOURS = ["#2563eb", "#93c5fd", "#9ca3af", "#4b5563"]

Rounds = list[dict[str, float]]
# By shape, and then by server.
Results = dict[str, dict[str, Rounds]]


@dataclass
class Server:
    addresses: str
    pids: str
    metrics: str = ""
    data: str = ""
    ca: str = ""


@contextlib.contextmanager
def everstep(binary: str, nodes: int, flags: Sequence[str]) -> Iterator[Server]:
    # The cache is on a real disk, which the folder for temporary files may not be.
    with tempfile.TemporaryDirectory(dir=os.environ["EVERSTEP_CACHE"]) as data:
        port = free_port()
        command = [binary, "dev", "--nodes", nodes, "--db", data, "--headless", "--no-restart", *flags]
        with running([*command, "--port", port, "--http-port", free_port()], stdout=subprocess.DEVNULL) as process:
            status = [binary, "cluster", "status", "--address", f"127.0.0.1:{port + 1}"]
            ca = f"{data}/tls/ca.pem" if "--tls" in flags else ""
            if ca:
                status += [
                    "--tls-ca",
                    ca,
                    "--tls-cert",
                    f"{data}/tls/node-1.pem",
                    "--tls-key",
                    f"{data}/tls/node-1.key",
                ]
            wait_until(lambda: subprocess.run(status, capture_output=True, check=False).returncode == 0, 60, process)
            members = json.loads(pathlib.Path(data, "dev.json").read_text())["nodes"]
            api, pids, metrics = (",".join(str(n[key] or "") for n in members) for key in ("api", "pid", "metrics"))
            yield Server(api, pids, metrics, data, ca)


def measure(server: Server, shape: str, connections: int, flags: Sequence[str], sdk: str = "go") -> dict[str, float]:
    name, load = shape.split(":")
    addresses = (server.addresses.split(",") * connections)[:connections]
    command = [*LOADS[sdk], "-shape", name, "-address", ",".join(addresses), *flags]
    command += ["-rate" if load.endswith("/s") else "-in-flight", load.removesuffix("/s")]
    command += ["-pids", server.pids, "-metrics", server.metrics, *(["-tls"] if server.ca else [])]
    return dict(json.loads(subprocess.check_output(command, env=os.environ | {"SSL_CERT_FILE": server.ca})))


def median(rounds: Rounds, key: str) -> float:
    return statistics.median(report[key] for report in rounds)


def cpu(rounds: Rounds) -> float:
    return median(rounds, "server_cpu_ms")


def cell(rounds: Rounds, key: str) -> str:
    return f"{median(rounds, key):.1f}" if all(key in report for report in rounds) else "-"


def ratio(rounds: Rounds, others: Rounds, key: str) -> str:
    ratios = [one[key] / other[key] for one, other in zip(rounds, others, strict=True) if other[key]]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else "-"


def cpu_side_by_side(server: Server, other: Server, rounds: int) -> str:
    """Loads two clusters at the same time and rate, so that the machine's changing speed affects both alike."""
    load = ("hello:40/s", 3, ["-duration", "10s"])
    with concurrent.futures.ThreadPoolExecutor() as threads:
        reports = [list(threads.map(lambda it: measure(it, *load), (server, other))) for _ in range(rounds)]
    return ratio([it[0] for it in reports], [it[1] for it in reports], "server_cpu_ms")


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---"] * len(head), *rows])


def tables(results: Results) -> str:
    cells = [(shape, name, rounds) for shape, servers in results.items() for name, rounds in servers.items()]
    compared = ["per_s", "server_cpu_ms", "p50_ms"]
    keys = [*compared, "p99_ms", "segments", "wakeups"]
    figures = ([shape, name, *(cell(rounds, key) for key in keys)] for shape, name, rounds in cells)
    worst_first = sorted(cells, key=lambda it: cpu(it[2]) / cpu(results[it[0]][THREE]))
    ratios = (
        [shape, name, *(ratio(results[shape][THREE], rounds, key) for key in compared)]
        for shape, name, rounds in worst_first
        if name != THREE
    )
    counts = ([shape, *(cell(of[THREE], key) for key in COUNTS)] for shape, of in results.items())
    return "\n".join(
        [
            table(["shape", "server", "per second", "CPU ms", "p50 ms", "p99 ms", "TCP segments", "wake-ups"], figures),
            table(["shape", f"{THREE} against", "rate", "CPU", "p50"], ratios),
            table([f"one workflow on {THREE}", *COUNTS], counts),
        ]
    )


def chart(results: Results) -> str:
    """Draws the workflows per second. Each shape has its own scale."""
    parts, y = ['<text x="10" y="22" font-weight="bold">Workflows per second</text>'], 36
    for shape, servers in results.items():
        rates = {name: median(rounds, "per_s") for name, rounds in servers.items()}
        parts.append(f'<text x="10" y="{y + 12}">{html.escape(shape)}</text>')
        for number, (name, rate) in enumerate(rates.items()):
            width, colour = round(400 * rate / max(rates.values())), COLOURS[number % len(COLOURS)]
            parts.append(f'<rect x="110" y="{y}" width="{width}" height="15" fill="{colour}"/>')
            parts.append(f'<text x="{116 + width}" y="{y + 12}">{rate:.1f} {html.escape(name)}</text>')
            y += 18
        y += 12
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{y}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench-fleet", description=__doc__)
    add = parser.add_argument
    other = "a running server with the namespace `default`, and its processes; lists have commas"
    add("--other", nargs=3, action="append", default=[], metavar=("NAME", "ADDRESSES", "PIDS"), help=other)
    add("--before", metavar="BINARY", help="also measure this build")
    add("--only-three", action="store_true", help="leave out the single nodes")
    add("--sdk", choices=list(LOADS), default="go", help="python runs only hello:IN_FLIGHT, without TLS")
    add("--tls", action="store_true", help="use TLS on all of Everstep's ports")
    add("--shapes", default=SHAPES, help=f"SHAPE:IN_FLIGHT or, at a constant rate, SHAPE:N/s (default: {SHAPES})")
    add("--breadth", action="store_true", help=f"also measure these shapes: {BREADTH}")
    add("--connections", type=int, default=3)
    add("--round-trip", metavar="TIME", help="simulate this round trip between the three nodes, such as 1ms")
    add("--rounds", type=int, default=5)
    add("--duration", default="20s")
    add("--warm-up", default="3s")
    add("--out", type=pathlib.Path, default=pathlib.Path(os.environ["EVERSTEP_CACHE"], "bench-fleet"), metavar="DIR")
    args = parser.parse_args()
    args.shapes += f",{BREADTH}" if args.breadth else ""
    if min(args.rounds, args.connections) < 1 or any(shape.count(":") != 1 for shape in args.shapes.split(",")):
        parser.error("--rounds and --connections must be positive, and each shape must look like hello:32")
    return args


def main() -> None:
    args, binary = arguments(), os.environ["EVERSTEP"]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    args.out.mkdir(parents=True, exist_ok=True)
    far = ["--locations", "a.a,b.a,c.a", "--round-trip", args.round_trip] if args.round_trip else []
    times = ["-duration", args.duration, "-warm-up", args.warm_up]
    results: Results = {shape: {} for shape in args.shapes.split(",")}
    with contextlib.ExitStack() as stack:
        servers, tls = {}, ["--tls"] if args.tls else []
        for suffix, build in [("", binary), (" before", args.before)][: 2 if args.before else 1]:
            servers[THREE + suffix] = stack.enter_context(everstep(build, 3, far + tls))
            if not args.only_three:
                servers[f"one node{suffix}"] = stack.enter_context(everstep(build, 1, tls))
        for name, addresses, pids in args.other:
            if name in servers:
                sys.exit(f"the name {name!r} is taken")
            servers[name] = Server(addresses, pids)
        for number in range(1, args.rounds + 1):
            print(f"round {number} of {args.rounds}", file=sys.stderr)
            for shape, of_shape in results.items():
                for name, server in servers.items():
                    of_shape.setdefault(name, []).append(measure(server, shape, args.connections, times, args.sdk))
            (args.out / "fleet.json").write_text(json.dumps(results))
            (args.out / "fleet.md").write_text(tables(results))
            (args.out / "fleet.svg").write_text(chart(results))
    print(f"{tables(results)}\nThe tables, the chart and all reports are in {args.out}")


if __name__ == "__main__":
    main()
