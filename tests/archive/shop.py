"""A cluster that archives to a bucket, and orders that run on it."""

import asyncio
import contextlib
import json
import os
import pathlib
import shlex
import subprocess
import time
from datetime import timedelta

from processes import await_log, free_port, running
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import GetWorkflowExecutionHistoryRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

EVERSTEP = os.environ["EVERSTEP"]
PATIENCE = 120
# Snappy leaves the first occurrence of this text as it is, because no part of it occurs elsewhere.
CARD = "vq7zk2xw9plm4rtj"


@activity.defn
async def charge(card: str) -> str:
    return card.upper()


@workflow.defn
class Order:
    @workflow.run
    async def run(self, card: str, fails: bool) -> str:
        receipt = await workflow.execute_activity(charge, card, start_to_close_timeout=timedelta(seconds=5))
        if fails:
            raise ApplicationError(f"{card} is declined")
        return receipt


def run(line, bucket=None, code=0):
    """Runs a line with `everstep` or `temporal`, and returns what it prints."""
    words = [EVERSTEP if word == "everstep" else word for word in shlex.split(line)]
    environment = os.environ | (bucket.environment() if bucket else {})
    options = {"input": "", "capture_output": True, "text": True, "timeout": PATIENCE, "env": environment}
    done = subprocess.run(words, check=False, **options)
    assert code in (None, done.returncode), f"{line}\n{done.stdout}{done.stderr}"
    return done.stdout + (done.stderr if done.returncode else "")


async def eventually(condition):
    end = time.monotonic() + PATIENCE
    while not await condition():
        assert time.monotonic() < end, f"{condition.__name__} does not hold"
        await asyncio.sleep(0.2)


@contextlib.contextmanager
def serving(command, folder, bucket, ready):
    folder.mkdir(exist_ok=True)
    options = {"stderr": subprocess.STDOUT, "env": os.environ | bucket.environment()}
    with (folder / "log").open("w") as log, running([EVERSTEP, *command], stdout=log, **options) as process:
        await_log(process, folder / "log", ready, PATIENCE)
        try:
            yield
        except BaseException:
            print((folder / "log").read_text()[-8000:])
            raise


class Shop:
    """The namespace `orders` of a cluster."""

    def __init__(self, folder):
        self.folder, self.port = folder, free_port()
        self.address, self.peer = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.port + 1}"

    @contextlib.contextmanager
    def dev(self, bucket, flags):
        command = f"dev --db {self.folder}/db --port {self.port} --headless --http-port {free_port()} {flags}"
        with serving([*command.split(), "--dynamic-config-value", SHORT_RETENTION], self.folder, bucket, "Ready"):
            yield self

    def run(self, line, code=0):
        return run(f"{line} --address {self.address}", code=code)

    def update(self, flags):
        self.run(f"temporal operator namespace update --namespace orders {flags}")

    async def client(self):
        return await Client.connect(self.address, namespace="orders")

    async def place(self, numbers):
        """Runs orders to their end, and returns their histories. Each third fails, and each second is acme's."""
        client = await self.client()

        async def one(number):
            customer = ("acme", "zeta")[number % 2]
            typed = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_keyword("Customer"), customer)])
            # The older form sends a list.
            options = {"search_attributes": typed if number else {"Customer": [customer]}, "memo": {"card": CARD}}
            arguments, name = [CARD, number % 3 == 0], f"order-{number}"
            handle = await client.start_workflow(Order.run, args=arguments, id=name, task_queue="orders", **options)
            with contextlib.suppress(WorkflowFailureError):
                await handle.result()
            return (name, handle.result_run_id), await history(client, (name, handle.result_run_id), archived=False)

        options = {"workflows": [Order], "activities": [charge], "workflow_runner": UnsandboxedWorkflowRunner()}
        async with Worker(client, task_queue="orders", max_cached_workflows=0, **options):
            return dict(await asyncio.gather(*map(one, numbers)))

    async def count(self):
        return (await (await self.client()).count_workflows()).count

    async def await_retention(self, left=0):
        async def has_deleted_the_rest():
            return await self.count() == left

        await eventually(has_deleted_the_rest)

    def kill_owner_of(self, port, server_port):
        """Kills the node that has connected two ports. Connections to other servers can come from the same port."""
        rows = (line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines())
        ports = [f"{port:04X}", f"{server_port:04X}"]
        sockets = {f"socket:[{row[9]}]" for row in rows if [row[1][-4:], row[2][-4:]] == ports}
        for node in json.loads((self.folder / "db/dev.json").read_text())["nodes"]:
            for file in pathlib.Path(f"/proc/{node['pid']}/fd").glob("*"):
                with contextlib.suppress(FileNotFoundError):
                    if os.readlink(file) in sockets:
                        os.kill(node["pid"], 9)
                        return node["id"]
        return None


SHORT_RETENTION = 'system.namespaceMinRetentionLocal="1s"'
ORDERS = "--namespace orders --search-attribute Customer=Keyword"


async def history(client, ids, archived):
    execution = {"workflow_id": ids[0], "run_id": ids[1]}
    request = GetWorkflowExecutionHistoryRequest(namespace="orders", execution=execution)
    response = await client.workflow_service.get_workflow_execution_history(request, retry=True)
    assert response.archived == archived and not response.next_page_token
    return response.history
