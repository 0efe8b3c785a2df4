"""Runs nodes of released programs, each with a clock of its own, and records the data directory of node 1."""

import lzma
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from everstep_cluster import await_serving

CLOCK_SHIM = Path(__file__).parents[2] / "jepsen" / "clock" / "shim.c"
# A node checks once a second whether its rows are due to be flushed.
FLUSH_SECONDS = 1.2
# The log stays complete, and callbacks can only reach this machine.
SETTINGS = """
storage.flush_every = "1ms"
raft.snapshot_log_bytes = 1_000_000_000
raft.election_min = "3s"
raft.election_max = "4s"
callbacks.allowed_addresses = [{ pattern = "127.0.0.1:*", allow_insecure = true }]
"""


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


class Cluster:
    """Processes of `everstep server`, with their files in one folder."""

    def __init__(self, folder: Path, program: str) -> None:
        self.folder, self.program = folder, program
        self.api = {node: free_address() for node in range(1, 6)}
        self.peer = {node: free_address() for node in self.api}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", folder / "clock.so", CLOCK_SHIM], check=True)

    def config(self, node: int) -> str:
        return str(self.folder / f"{node}.toml")

    def configure(self, node: int, settings: str) -> None:
        Path(self.config(node)).write_text(
            f'node_id = {node}\ndata_dir = "{self.folder}/data-{node}"\nadvertise = "{self.peer[node]}"\n'
            f'listen = {{ api = "{self.api[node]}", peer = "{self.peer[node]}" }}\n{SETTINGS}\n{settings}\n'
        )

    def found(self, size: int, settings: str = "") -> None:
        """Starts the nodes 1 to `size` as a new cluster."""
        nodes = range(1, size + 1)
        peers = ", ".join(f'{{ id = {node}, address = "{self.peer[node]}" }}' for node in nodes)
        for node in nodes:
            self.configure(node, f"peers = [{peers}]\n{settings}")
        self.start(*nodes)

    def join(self, node: int, settings: str = "") -> None:
        self.configure(node, f'join = ["{self.peer[1]}"]\n{settings}')
        self.start(node)
        self.operate("cluster", "join", str(node))

    def start(self, *nodes: int, panics: str = "") -> None:
        for node in nodes:
            clock = {"LD_PRELOAD": str(self.folder / "clock.so"), "JEP_CLOCK": str(self.folder / f"clock-{node}")}
            environment = {**os.environ, **clock, "EVERSTEP_PLANTED_PANICS": panics, "EVERSTEP_INIT": "true"}
            command = [self.program, "server", "--config", self.config(node)]
            with (self.folder / f"{node}.log").open("ab") as log:
                self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        for node in nodes:
            if not await_serving(self.api[node], self.processes[node].pid, 90):
                raise RuntimeError(f"node {node} does not serve:\n{(self.folder / f'{node}.log').read_text()[-2000:]}")

    def stop(self, *nodes: int) -> None:
        time.sleep(2 * FLUSH_SECONDS)
        for node in nodes:
            self.processes[node].terminate()
            self.processes[node].wait(60)
            del self.processes[node]

    @contextmanager
    def frozen(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.processes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for node in nodes:
                self.processes[node].send_signal(signal.SIGCONT)

    def set_clock_ahead(self, node: int, seconds: float) -> None:
        (self.folder / f"clock-{node}").write_text(str(round(seconds * 1e9)))

    def set_clock(self, moment: str) -> None:
        """Sets the clock of node 1, which must be stopped, to an ISO time."""
        self.set_clock_ahead(1, datetime.strptime(moment, "%Y-%m-%dT%H:%M:%S%z").timestamp() - time.time())

    def run(self, *arguments: str, may_fail: bool = False) -> str:
        """Runs a command of the program and returns its output."""
        command = [self.program, *arguments]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=180)
        if done.returncode != 0 and not may_fail:
            raise RuntimeError(f"{command} fails:\n{done.stdout}{done.stderr}")
        time.sleep(FLUSH_SECONDS)
        return done.stdout

    def operate(self, *arguments: str) -> str:
        """Runs an operator's command on the cluster."""
        return self.run(*arguments, "--address", self.peer[1])

    @contextmanager
    def beside(self) -> Iterator[Cluster]:
        """Gives the block a second cluster, which is not recorded."""
        (self.folder / "other").mkdir()
        other = Cluster(self.folder / "other", self.program)
        try:
            yield other
        finally:
            for process in other.processes.values():
                process.kill()
                process.wait()

    @contextmanager
    def recorded(self, observer: str, output: Path) -> Iterator[None]:
        """Observes node 1 during the block. Then stops all nodes and writes the recording."""
        plain = self.folder / "recording"
        observing = subprocess.Popen([observer, self.folder / "data-1", plain], stdin=subprocess.PIPE)
        try:
            yield
            self.stop(*self.processes)
            observing.communicate(timeout=180)
        finally:
            for process in [observing, *self.processes.values()]:
                process.kill()
                process.wait()
        output.write_bytes(lzma.compress(plain.read_bytes(), preset=9 | lzma.PRESET_EXTREME))
