"""Switches three nodes under load from one program to another and back (see scripts/upgrade)."""

import argparse
import asyncio
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import time
import traceback
import uuid
from collections.abc import Awaitable, Sequence
from datetime import timedelta
from typing import Any

from everstep_cluster import await_serving
from processes import free_port
from signal_writer import Writer
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

NODES = (1, 2, 3)
SHARDS = 4  # with the system shard
STARTS_WITHIN = 30.0  # seconds
ENDS_WITHIN = 900.0  # seconds
CALM = 3.0  # seconds of load after each restart
QUEUE = "upgrade"


@activity.defn
async def double(number: int) -> int:
    return 2 * number


@workflow.defn
class Step:
    """A child, whose start and result are messages between shards."""

    @workflow.run
    async def run(self) -> int:
        return await workflow.execute_activity(double, 1, start_to_close_timeout=timedelta(seconds=10)) // 2


@workflow.defn
class Steps:
    """Repeats a child workflow and a timer, across every restart."""

    def __init__(self) -> None:
        self.ended = False

    @workflow.run
    async def run(self, steps: int) -> int:
        while not self.ended:
            steps += await workflow.execute_child_workflow(Step.run)
            await workflow.sleep(0.2)
            # On a busy machine, the replay of a long history takes longer than the task's timeout.
            if steps % 10 == 0 and not self.ended:
                workflow.continue_as_new(steps)
        return steps

    @workflow.signal
    def end(self) -> None:
        self.ended = True


StepsHandle = WorkflowHandle[Any, int]


class Cluster:
    """Three `everstep server` processes, each with its own program."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        folder.mkdir()
        self.api = {node: f"127.0.0.1:{free_port()}" for node in NODES}
        self.peer = {node: f"127.0.0.1:{free_port()}" for node in NODES}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.programs: dict[int, str] = {}
        peers = ", ".join(f'{{ id = {node}, address = "{address}" }}' for node, address in self.peer.items())
        for node in NODES:
            (folder / f"{node}.toml").write_text(
                f'cluster_id = "upgrade"\nnode_id = {node}\ndata_dir = "{folder}/data-{node}"\npeers = [{peers}]\n'
                f'[listen]\napi = "{self.api[node]}"\npeer = "{self.peer[node]}"\n'
                '[[bootstrap.namespaces]]\nname = "default"\nretention = "72h"\n'
            )

    def start(self, node: int, program: str) -> None:
        log = (self.folder / f"{node}.log").open("ab")
        command = [program, "server", "--config", str(self.folder / f"{node}.toml")]
        environment = os.environ | {"EVERSTEP_INIT": "true"}
        self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        self.programs[node] = program

    def await_start(self, node: int) -> None:
        if not await_serving(self.api[node], self.processes[node].pid, STARTS_WITHIN):
            raise RuntimeError(f"node {node} does not serve:\n{self.end_of_log(node)}")

    def stop(self, node: int) -> None:
        self.processes[node].send_signal(signal.SIGTERM)
        self.processes[node].wait(30)

    def kill(self, node: int) -> None:
        """kill -9, and a new start of the same program."""
        self.processes[node].kill()
        self.processes[node].wait()
        self.start(node, self.programs[node])
        self.await_start(node)

    def end_of_log(self, node: int) -> str:
        return "\n".join((self.folder / f"{node}.log").read_text().splitlines()[-5:])

    def kill_all(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


def run(command: list[str]) -> str:
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=30)
    return done.stdout.strip() or done.stderr.strip()


def data_format(program: str, address: str) -> int:
    return int(json.loads(run([program, "cluster", "status", "--json", "--address", address]))["format"])


def newest_format(program: str) -> int:
    formats = re.search(r"data formats \d+-(\d+)", run([program, "version"]))
    if not formats:
        raise RuntimeError(f"{program} does not print its data formats")
    return int(formats[1])


def scrub(cluster: Cluster, label: str) -> None:
    """Compares the digests of all replicas. Fails unless every shard is equal on every node."""
    command = [cluster.programs[1], "cluster", "scrub", "--address", cluster.peer[1]]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    if done.returncode != 0 or done.stdout.count("equal on the nodes 1, 2, 3") != SHARDS:
        raise RuntimeError(f"{label}: the replicas are not all equal:\n{done.stdout}{done.stderr}")
    print(f"{label}: the replicas of all {SHARDS} shards are equal", flush=True)


def check_who_answers(cluster: Cluster) -> None:
    """Fails unless a newer program that is given an older node's address gets the status from a newer node."""
    nodes = sorted(NODES, key=lambda node: newest_format(cluster.programs[node]))
    older, newer = cluster.programs[nodes[0]], cluster.programs[nodes[-1]]
    if newest_format(newer) > newest_format(older):
        status = json.loads(run([newer, "cluster", "status", "--json", "--address", cluster.peer[nodes[0]]]))
        if cluster.programs[status["answered_by"]] != newer:
            raise RuntimeError(f"an older node has answered: {status}")


async def roll(cluster: Cluster, program: str, label: str, kills: bool) -> None:
    """Replaces the program of one node after the other. With `kills`, another node dies after each of them."""
    for node in NODES:
        began = time.monotonic()
        await asyncio.to_thread(cluster.stop, node)
        cluster.start(node, program)
        await asyncio.to_thread(cluster.await_start, node)
        print(f"{label}: node {node} serves again after {time.monotonic() - began:.1f} s", flush=True)
        await asyncio.sleep(CALM)
        if node != NODES[-1]:
            await asyncio.to_thread(scrub, cluster, label)
            await asyncio.to_thread(check_who_answers, cluster)
        if kills:
            victim = random.choice([other for other in NODES if other != node])
            await asyncio.to_thread(cluster.kill, victim)
            print(f"{label}: node {victim} was killed and is back", flush=True)
            await asyncio.sleep(CALM)


async def load(cluster: Cluster, stop: asyncio.Event) -> tuple[list[Writer], list[StepsHandle]]:
    """Sends signals through every started node, and runs workflows with workers connected to each of them."""
    clients = [await Client.connect(cluster.api[node]) for node in list(cluster.processes)]
    writers = [Writer(client, f"upgrade-{uuid.uuid4().hex}") for client in clients for _ in range(3)]
    for writer in writers:
        await writer.client.start_workflow("never-run", id=writer.workflow_id, task_queue="nobody-polls")
    steps = [
        await clients[n % len(clients)].start_workflow(Steps.run, 0, id=f"steps-{uuid.uuid4().hex}", task_queue=QUEUE)
        for n in range(6)
    ]
    await asyncio.gather(*(writer.run(stop) for writer in writers), *(work(client, stop) for client in clients))
    return writers, steps


def worker(client: Client) -> Worker:
    runner = UnsandboxedWorkflowRunner()
    return Worker(client, task_queue=QUEUE, workflows=[Steps, Step], activities=[double], workflow_runner=runner)


async def work(client: Client, stop: asyncio.Event) -> None:
    async with worker(client):
        await stop.wait()
        # Let the workflows end before the worker stops.
        await asyncio.sleep(CALM)


async def end(steps: list[StepsHandle]) -> list[int]:
    for handle in steps:
        await handle.signal(Steps.end)
    return [await asyncio.wait_for(handle.result(), 60) for handle in steps]


async def differing(cluster: Cluster, workflow_ids: list[str]) -> list[str]:
    """Returns the workflows whose histories are not the same on all nodes."""
    clients = [await Client.connect(address) for address in cluster.api.values()]
    different = []
    for workflow_id in workflow_ids:
        histories = [await client.get_workflow_handle(workflow_id).fetch_history() for client in clients]
        if len({history.to_json() for history in histories}) != 1:
            different.append(workflow_id)
    return different


def refuses(cluster: Cluster, node: int, program: str) -> str:
    """Returns the error with which a program exits on the node's data; empty if it serves."""
    cluster.stop(node)
    cluster.start(node, program)
    if await_serving(cluster.api[node], cluster.processes[node].pid, STARTS_WITHIN):
        return ""
    # A program that hangs has refused nothing.
    cluster.processes[node].wait(CALM)
    return cluster.end_of_log(node).splitlines()[-1]


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", required=True)
    parser.add_argument("--new", required=True)
    parser.add_argument("--folder", required=True, type=pathlib.Path)
    parser.add_argument("--kills", action="store_true")
    args = parser.parse_args()
    cluster = Cluster(args.folder / "rolling")
    passed = await passes(cluster, upgrade(cluster, args.old, args.new, args.kills))
    if passed and newest_format(args.old) == newest_format(args.new):
        cluster = Cluster(args.folder / "late-founder")
        passed = await passes(cluster, switch_with_late_founder(cluster, args.old, args.new))
    return 0 if passed else 1


async def passes(cluster: Cluster, scenario: Awaitable[bool]) -> bool:
    try:
        return await asyncio.wait_for(scenario, ENDS_WITHIN)
    except Exception:
        cluster.kill_all()
        traceback.print_exc()
        # A normal exit would wait for the workers, which never stop without their nodes.
        os._exit(1)
    finally:
        cluster.kill_all()


async def start(cluster: Cluster, nodes: Sequence[int], program: str) -> None:
    for node in nodes:
        cluster.start(node, program)
    for node in nodes:
        await asyncio.to_thread(cluster.await_start, node)


async def upgrade(cluster: Cluster, old: str, new: str, kills: bool) -> bool:
    """Replaces the program three times, and then switches to the new program's format."""
    await start(cluster, NODES, old)
    stop = asyncio.Event()
    loaded = asyncio.create_task(load(cluster, stop))
    await asyncio.sleep(CALM)
    await roll(cluster, new, "upgrade", kills)
    await roll(cluster, old, "back", kills)
    await roll(cluster, new, "upgrade again", kills)
    address = cluster.peer[1]
    print(await asyncio.to_thread(run, [new, "config", "set", "features.format_switch", "false", "--address", address]))
    before = data_format(new, address)
    print(await asyncio.to_thread(run, [new, "cluster", "upgrade", "--address", address]))
    after = data_format(new, address)
    await asyncio.sleep(CALM)
    await asyncio.to_thread(scrub, cluster, "after `cluster upgrade`")
    stop.set()
    intact = await is_intact(cluster, *await loaded)
    refused = await asyncio.to_thread(refuses, cluster, 3, old)
    print(f"format {before}, then {after}; the older version then: {refused or 'serves'}")
    if before == after:
        print("not checked without a new format: that it waits for `cluster upgrade`, and the older version refuses it")
    return intact and (before, after) == (newest_format(old), newest_format(new)) and bool(refused) == (before < after)


async def switch_with_late_founder(cluster: Cluster, old: str, new: str) -> bool:
    """Switches the format under load although both programs have the same newest one.

    The old program founds a cluster with most of its founders, and keeps format 1 until all are up. The last one runs
    the new program, so both programs apply the entries from before and after the switch.
    """
    await start(cluster, NODES[:-1], old)
    stop = asyncio.Event()
    loaded = asyncio.create_task(load(cluster, stop))
    await asyncio.sleep(CALM)
    before = after = await asyncio.to_thread(data_format, new, cluster.peer[1])
    await start(cluster, NODES[-1:], new)
    deadline = time.monotonic() + STARTS_WITHIN
    while after == before and time.monotonic() < deadline:
        await asyncio.sleep(0.2)
        after = await asyncio.to_thread(data_format, new, cluster.peer[1])
    print(f"late founder: format {before}, then {after}")
    await asyncio.sleep(CALM)
    await asyncio.to_thread(scrub, cluster, "late founder")
    stop.set()
    return await is_intact(cluster, *await loaded) and before < after == newest_format(new)


async def is_intact(cluster: Cluster, writers: list[Writer], steps: list[StepsHandle]) -> bool:
    """Ends the workflows of a load, and checks that it has made progress and lost nothing."""
    async with worker(await Client.connect(cluster.api[1])):
        results = await end(steps)
    missing = doubled = acknowledged = 0
    for writer in writers:
        there, lost, twice = await writer.compare()
        acknowledged, missing, doubled = acknowledged + there, missing + lost, doubled + twice
    failed = [line for writer in writers for line in writer.failed]
    different = await differing(cluster, [writer.workflow_id for writer in writers] + [handle.id for handle in steps])
    print(f"signals acknowledged: {acknowledged}, missing: {missing}, doubled: {doubled}, failed calls: {len(failed)}")
    print(f"steps of the workflows: {results}; histories that differ between nodes: {len(different)}")
    for line in failed[:10]:
        print(f"failed: {line}")
    return missing == doubled == 0 and not failed and not different and min(acknowledged, *results) > 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
