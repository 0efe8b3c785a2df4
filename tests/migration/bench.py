"""Measures how fast a namespace is copied, and how long `finish` pauses it.

EVERSTEP=program python tests/migration/bench.py copy|pause RUNS
"""

import asyncio
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

from servers import EVERSTEP, Everstep, Temporal
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionRequest
from temporalio.client import Client

NAMESPACE = "moving"
CONCURRENCY = 64


def step(name, source, target, *flags):
    """Runs a step of an import. Returns its report, its seconds and its peak memory in MB."""
    servers = ["--from", source.address, "--address", target.address, "--namespace", NAMESPACE]
    began = time.monotonic()
    with subprocess.Popen(
        [EVERSTEP, "import", name, *servers, "-o", "json", *flags], stdout=subprocess.PIPE
    ) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, output
    return json.loads(output), time.monotonic() - began, usage.ru_maxrss / 1000


async def for_each(runs, call):
    numbers = iter(range(runs))

    async def work():
        for number in numbers:
            await call(f"order {number}")

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


async def copy(folder, runs):
    """Copies closed workflows with one activity each from another Everstep node."""
    with Everstep(folder / "source", "--namespace", NAMESPACE) as source, Everstep(folder / "target") as target:
        client = await Client.connect(source.address, namespace=NAMESPACE)
        load = [EVERSTEP, "bench", "--address", source.address, "--namespace", NAMESPACE, "--style", "raw"]
        while (await client.count_workflows()).count < runs:
            await asyncio.to_thread(subprocess.run, [*load, "--duration", "3s"], capture_output=True, check=True)
        report, seconds, memory = step("copy", source, target, "--rate", "1000000")
        copied = report["counts"]["changed_runs"]
        print(f"{copied} runs in {seconds:.1f} s: {copied / seconds:.0f} a second, in {memory:.0f} MB")


async def pause(folder, runs):
    """Hands open workflows over from Temporal, and compares the time with that of describing them."""
    with (
        Temporal(folder / "source", "--namespace", NAMESPACE, partitions=4) as source,
        Everstep(folder / "target") as target,
    ):
        client = await Client.connect(source.address, namespace=NAMESPACE)
        await for_each(runs, lambda name: client.start_workflow("Order", id=name, task_queue="orders"))
        while (await client.count_workflows()).count < runs:
            await asyncio.sleep(1)
        step("copy", source, target, "--rate", "1000000")

        def describe(name):
            request = DescribeWorkflowExecutionRequest(
                namespace=NAMESPACE, execution=WorkflowExecution(workflow_id=name)
            )
            return client.workflow_service.describe_workflow_execution(request, retry=True)

        began = time.monotonic()
        await for_each(runs, describe)
        describing = time.monotonic() - began
        _, seconds, _ = step("finish", source, target)
        print(f"{runs} open runs: `finish` takes {seconds:.1f} s, and describing them {describing:.1f} s")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run({"copy": copy, "pause": pause}[sys.argv[1]](pathlib.Path(temporary), int(sys.argv[2])))
