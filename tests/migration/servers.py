"""Starts the servers of a migration, and runs the manual's commands against them."""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import shlex
import signal
import sqlite3
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).parents[2] / "scripts"))
from processes import await_log, free_port, stop

ROOT = pathlib.Path(__file__).parents[2]
EVERSTEP = os.environ["EVERSTEP"]
PATIENCE = 180
REPLACE_LIMITS = "--replace-queue-limits"
COMMANDS = [
    line
    for block in re.findall(r"```sh\n(.*?)```", (ROOT / "docs/migration.md").read_text(), re.DOTALL)
    for line in block.splitlines()
]


class Server(contextlib.AbstractContextManager):
    """A server's process. Its log is printed if a test fails."""

    def __init__(self, folder):
        folder.mkdir()
        self.folder, self.port, self.process = folder, free_port(), None
        self.address = f"127.0.0.1:{self.port}"

    def start(self, *arguments):
        with (self.folder / "log").open("a") as log:
            self.process = subprocess.Popen(list(map(str, arguments)), stdout=log, stderr=log)

    def await_log(self, text):
        await_log(self.process, self.folder / "log", text, PATIENCE)

    def stop(self):
        stop(self.process, signal.SIGINT)

    def __exit__(self, kind, *_):
        self.stop()
        if kind:
            print((self.folder / "log").read_text()[-5000:])

    def cli(self, line):
        """Runs the `temporal` CLI, and returns what it prints."""
        arguments = ["temporal", *shlex.split(line), "--address", self.address]
        done = subprocess.run(arguments, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout


class Temporal(Server):
    """By default tasks go only to a queue's root partition, because `take_activity` needs them in its backlog."""

    def __init__(self, folder, *flags, can_import=False, partitions=1):
        super().__init__(folder)
        self.database = database = folder / "temporal.db"
        self.command = ["temporal", "server", "start-dev", "--headless", "--port", self.port, "-f", database, *flags]
        self.command += ["--sqlite-pragma", "journal_mode=WAL", "--sqlite-pragma", "synchronous=OFF"]
        self.command += ["--dynamic-config-value", f"matching.numTaskqueueWritePartitions={partitions}"]
        self.restart()
        if can_import:
            self.stop()
            with contextlib.closing(sqlite3.connect(database)) as connection, connection:
                (stored,) = connection.execute("SELECT data FROM cluster_metadata_info").fetchone()
                is_global_namespace_enabled = b"\x48\x01"
                connection.execute("UPDATE cluster_metadata_info SET data = ?", [stored + is_global_namespace_enabled])
            self.restart()

    def restart(self):
        (self.folder / "log").write_text("")
        # A scheduler that is short of CPU fails its tasks, and the commands then rightly report its times as uncertain.
        # Without the right to raise the priority, `nice` only warns.
        self.start("nice", "-n", "-10", *self.command)
        self.await_log("Metrics:")


class Everstep(Server):
    def __init__(self, folder, *flags, nodes=1):
        super().__init__(folder)
        ports = ["--port", self.port, "--ui-port", free_port(), "--http-port", free_port()]
        self.command = [EVERSTEP, "dev", "--nodes", nodes, "--db", folder / "db", *ports, *flags]
        self.restart()

    def restart(self):
        (self.folder / "log").write_text("")
        self.start(*self.command)
        self.await_log("Ready")
        self.peer = self.nodes()[0]["peer"]

    def concurrency(self, line):
        arguments = [EVERSTEP, "concurrency", *shlex.split(line), "--address", self.address, "--json"]
        return json.loads(subprocess.check_output(arguments, timeout=PATIENCE))

    def nodes(self):
        return json.loads((self.folder / "db/dev.json").read_text())["nodes"]

    def resync(self):
        subprocess.run([EVERSTEP, "cluster", "resync", "--address", self.peer], timeout=PATIENCE, check=True)

    def restore(self, name, storage, *flags):
        """Replaces the cluster by a restored node at the same address, and returns what the restore prints."""
        self.stop()
        config, self.peer = self.folder / f"{name}.toml", f"127.0.0.1:{free_port()}"
        listen = f'listen = {{ api = "{self.address}", peer = "{self.peer}" }}'
        config.write_text(f'data_dir = "{self.folder}/{name}"\n{listen}')
        arguments = [EVERSTEP, "backup", "restore", "--storage", storage, "--config", config, "--json", *flags]
        printed = subprocess.check_output(arguments, timeout=PATIENCE)
        (self.folder / "log").write_text("")
        self.start(EVERSTEP, "server", "--config", config)
        self.await_log("serving")
        return json.loads(printed)

    def status(self):
        arguments = [EVERSTEP, "cluster", "status", "--json", "--address", self.peer]
        return json.loads(subprocess.run(arguments, capture_output=True, timeout=PATIENCE, check=False).stdout)

    async def kill_leader(self):
        script = [sys.executable, ROOT / "scripts/everstep_cluster.py", "kill-leader", "--seconds", "30"]
        process = await asyncio.create_subprocess_exec(*script, "--db", self.folder / "db", "--everstep", EVERSTEP)
        assert await process.wait() == 0


class Commands:
    """Runs the manual's commands for an Everstep cluster and another server."""

    def __init__(self, own, other, namespace, *flags, without=None):
        self.without = without
        self.replacements = {"temporal.example.com:7233": other.address, "orders": namespace}
        self.own, self.other = own, other
        self.flags = ["--address", own.address, "--output", "json", *flags]

    async def start(self, step, *flags):
        line = next(line for line in COMMANDS if line.startswith(f"everstep {step} "))
        words = [self.replacements.get(word, word) for word in shlex.split(line, comments=True)[1:]]
        words = [word for word in words if word != self.without]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "stdin": subprocess.DEVNULL}
        return await asyncio.create_subprocess_exec(EVERSTEP, *words, *self.flags, *map(str, flags), **pipes)

    async def run(self, step, *flags, code=0):
        """Returns the report, or the error message if there is none."""
        process = await self.start(step, *flags)
        output, errors = await asyncio.wait_for(process.communicate(), 2 * PATIENCE)
        print(f"$ {step} {flags}\n{errors.decode()}{output.decode()}")
        assert process.returncode == code, f"{step} has ended with {process.returncode}: {errors[-600:]} {output[:600]}"
        return json.loads(output) if output else errors.decode()

    async def kill(self, step, *flags, after):
        """Kills the command after some seconds, unless it has ended."""
        process = await self.start(step, *flags)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), after)
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


def namespaces(cases):
    """Returns the flags that give each case a namespace."""
    return [flag for case in cases for flag in ("--namespace", case.__name__)]


async def eventually(condition, seconds=PATIENCE):
    """Returns the first true result of a coroutine function."""
    deadline, pause = time.monotonic() + seconds, 0.2
    while not (result := await condition()):
        assert time.monotonic() < deadline, f"{condition.__name__} does not hold after {seconds} s"
        await asyncio.sleep(pause)
        pause = min(1.2 * pause, 1)
    return result


async def copy_again(commands, direction="import"):
    """Copies as soon as the target has deleted the last copy."""

    async def can_copy():
        process = await commands.start(f"{direction} copy")
        await process.communicate()
        return process.returncode == 0

    await eventually(can_copy)
