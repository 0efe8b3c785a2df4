"""Measures servers in turn under benches/sdkload, with a client and workers on each connection.

Figures are medians over the rounds. Ratios are medians of the ratios within each round. A failed workflow ends the run.
"""

import argparse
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
COUNTS = ["entries", "forwards", "appends", "commits", "heartbeats", "reads", "matching", "fsyncs", "applies"]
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


@contextlib.contextmanager
def everstep(binary: str, nodes: int, flags: Sequence[str]) -> Iterator[Server]:
    # The cache is on a real disk, which the folder for temporary files may not be.
    with tempfile.TemporaryDirectory(dir=os.environ["EVERSTEP_CACHE"]) as data:
        port = free_port()
        command = [binary, "dev", "--nodes", nodes, "--db", data, "--headless", "--no-restart", *flags]
        with running([*command, "--port", port, "--http-port", free_port()], stdout=subprocess.DEVNULL) as process:
            status = [binary, "cluster", "status", "--address", f"127.0.0.1:{port + 1}"]
            wait_until(lambda: subprocess.run(status, capture_output=True, check=False).returncode == 0, 60, process)
            members = json.loads(pathlib.Path(data, "dev.json").read_text())["nodes"]
            yield Server(*(",".join(str(node[key] or "") for node in members) for key in ("api", "pid", "metrics")))


def measure(server: Server, shape: str, connections: int, flags: Sequence[str]) -> dict[str, float]:
    name, load = shape.split(":")
    addresses = (server.addresses.split(",") * connections)[:connections]
    command = [f"{os.environ['EVERSTEP_CACHE']}/sdkload", "-shape", name, "-address", ",".join(addresses), *flags]
    command += ["-rate" if load.endswith("/s") else "-in-flight", load.removesuffix("/s")]
    return dict(json.loads(subprocess.check_output([*command, "-pids", server.pids, "-metrics", server.metrics])))


def median(rounds: Rounds, key: str) -> float:
    return statistics.median(report.get(key, 0) for report in rounds)


def ratio(rounds: Rounds, others: Rounds, key: str) -> str:
    ratios = [one[key] / other[key] for one, other in zip(rounds, others, strict=True) if other[key]]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else "-"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---"] * len(head), *rows])


def tables(results: Results) -> str:
    cells = [(shape, name, rounds) for shape, servers in results.items() for name, rounds in servers.items()]
    compared = ["per_s", "server_cpu_ms", "p50_ms"]
    keys = [*compared, "p99_ms", "segments", "wakeups"]
    figures = ([shape, name, *(f"{median(rounds, key):.1f}" for key in keys)] for shape, name, rounds in cells)
    ratios = (
        [shape, name, *(ratio(results[shape][THREE], rounds, key) for key in compared)]
        for shape, name, rounds in cells
        if name != THREE
    )
    counts = ([shape, *(f"{median(of[THREE], key):.1f}" for key in COUNTS)] for shape, of in results.items())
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
    add("--before", metavar="BINARY", help="also measure three nodes of this build")
    add("--shapes", default=SHAPES, help=f"SHAPE:IN_FLIGHT or, at a constant rate, SHAPE:N/s (default: {SHAPES})")
    add("--connections", type=int, default=3)
    add("--round-trip", metavar="TIME", help="simulate this round trip between the three nodes, such as 1ms")
    add("--rounds", type=int, default=5)
    add("--duration", default="20s")
    add("--warm-up", default="3s")
    add("--out", type=pathlib.Path, default=pathlib.Path(os.environ["EVERSTEP_CACHE"], "bench-fleet"), metavar="DIR")
    args = parser.parse_args()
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
        servers = {THREE: stack.enter_context(everstep(binary, 3, far))}
        servers["one node"] = stack.enter_context(everstep(binary, 1, []))
        if args.before:
            servers[f"{THREE} before"] = stack.enter_context(everstep(args.before, 3, far))
        for name, addresses, pids in args.other:
            if name in servers:
                sys.exit(f"the name {name!r} is taken")
            servers[name] = Server(addresses, pids)
        for number in range(1, args.rounds + 1):
            print(f"round {number} of {args.rounds}", file=sys.stderr)
            for shape, of_shape in results.items():
                for name, server in servers.items():
                    of_shape.setdefault(name, []).append(measure(server, shape, args.connections, times))
            (args.out / "fleet.json").write_text(json.dumps(results))
            (args.out / "fleet.md").write_text(tables(results))
            (args.out / "fleet.svg").write_text(chart(results))
    print(f"{tables(results)}\nThe tables, the chart and all reports are in {args.out}")


if __name__ == "__main__":
    main()
