"""Opens the data directories of released formats with today's program (README.md)."""

import argparse
import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from orders import QUEUE, Order, charge
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import (
    SearchAttributeKey,
    SearchAttributePair,
    TypedSearchAttributes,
)
from temporalio.converter import (
    DataConverter,
    DefaultFailureConverter,
    PayloadConverter,
)
from temporalio.worker import Worker

HERE = Path(__file__).parent
CLOCK_SHIM = HERE.parent / "jepsen" / "clock" / "shim.c"
CITY = SearchAttributeKey.for_keyword("City")
QUERIES = ["", "ExecutionStatus = 'Running'", "ExecutionStatus = 'Failed'", "City = 'Wien'", "WorkflowId = 'order-3'"]
RELEASED_FORMATS = (1, 2, 3, 4)
CLOSED = 12
OPEN = 4
# One of the orders that would stay open is refused.
RUNNING = OPEN - 1
# The time between writing a data directory and opening it, on the server's clock. The retention is a day.
DOWNTIME_SECONDS = 3600


def clock_set_to(moment: float, folder: Path) -> dict[str, str]:
    """Returns an environment in which the wall clock starts at a Unix time."""
    library, offset = folder / "clock.so", folder / "clock"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, CLOCK_SHIM], check=True)
    offset.write_text(str(round((moment - time.time()) * 1e9)))
    return {**os.environ, "LD_PRELOAD": str(library), "JEP_CLOCK": str(offset)}


@contextmanager
def served(program: str, data: Path, environment: Mapping[str, str] | None = None) -> Iterator[str]:
    """Runs a development server on a data directory, and returns its address."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    flags = ["--db", str(data), "--port", str(port), "--headless", "--search-attribute", "City=Keyword"]
    server = subprocess.Popen([program, "dev", *flags], stdout=subprocess.PIPE, text=True, env=environment)
    try:
        assert server.stdout
        if not any(line.startswith("Ready") for line in server.stdout):
            raise SystemExit(f"{program} does not open {data}")
        yield f"127.0.0.1:{port}"
    finally:
        server.terminate()
        server.wait()


async def answers(client: Client) -> dict[str, object]:
    """Returns what clients see: counts, and the history of each workflow."""
    counts = {query: (await client.count_workflows(query)).count for query in QUERIES}
    histories = {}
    async for run in client.list_workflows():
        history = await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history()
        histories[run.id] = json.loads(history.to_json())["events"]
    return {"counts": counts, "histories": histories}


class Traceless(DefaultFailureConverter):
    """Leaves out the paths of the machine that makes a data directory."""

    def to_failure(self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure) -> None:
        super().to_failure(exception, payload_converter, failure)
        failure.stack_trace = ""


async def fill(client: Client) -> None:
    """Runs workflows; the last ones stay open."""
    async with Worker(client, task_queue=QUEUE, workflows=[Order], activities=[charge], identity="worker"):
        for number in range(CLOSED + OPEN):
            order = f"{'refused' if number % 5 == 4 else 'order'}-{number}"
            waits = number >= CLOSED
            handle = await client.start_workflow(
                Order.run,
                args=[order, waits],
                id=f"order-{number}",
                task_queue=QUEUE,
                search_attributes=TypedSearchAttributes([SearchAttributePair(CITY, ["Wien", "東京"][number % 2])]),
            )
            if waits and number % 5 != 4:
                await handle.execute_update(Order.note, "paid")
            else:
                await asyncio.gather(handle.result(), return_exceptions=True)


async def finish(client: Client) -> list[str]:
    """Delivers the open orders. Returns what goes wrong."""
    wrong, delivered = [], 0
    async with Worker(client, task_queue=QUEUE, workflows=[Order], activities=[charge]):
        async for run in client.list_workflows("ExecutionStatus = 'Running'"):
            handle = client.get_workflow_handle(run.id)
            await handle.execute_update(Order.note, "packed")
            await handle.signal(Order.deliver)
            delivered += 1
            try:
                result = await asyncio.wait_for(handle.result(), 60)
            except (TimeoutError, WorkflowFailureError) as error:
                result = repr(error)
            if result != f"charged {run.id}, notes: paid, packed":
                wrong.append(f"{run.id}: {result}")
    if delivered != RUNNING:
        wrong.append(f"{delivered} orders were open instead of {RUNNING}")
    return wrong


def kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out logs, and configurations, which are written again at each start."""
    name = Path(entry.name).name
    entry.uname = entry.gname = ""
    return None if name.startswith("LOG") or name.endswith(".toml") else entry


async def make(program: str, number: int) -> None:
    """Stores a data directory of this program, and what it answers about it."""
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder) / "data"
        with served(program, data) as address:
            converter = DataConverter(failure_converter_class=Traceless)
            client = await Client.connect(address, identity="maker", data_converter=converter)
            await fill(client)
            stored = await answers(client)
        with tarfile.open(HERE / f"format-{number}.tar.xz", "w:xz") as archive:
            archive.add(data, "data", filter=kept)
    (HERE / f"format-{number}.json").write_text(json.dumps(stored, ensure_ascii=False, sort_keys=True) + "\n")


async def check(program: str, archive: Path) -> list[str]:
    """Returns the differences between a stored data directory and what this program makes of it."""
    expected = json.loads(archive.with_name(archive.name.replace(".tar.xz", ".json")).read_text())
    with tempfile.TemporaryDirectory() as folder:
        with tarfile.open(archive) as stored:
            # Debian 12's Python has no filters. The archives are this repository's own.
            stored.extraction_filter = getattr(tarfile, "data_filter", None)
            stored.extractall(folder)
            written = max(entry.mtime for entry in stored)
        environment = clock_set_to(written + DOWNTIME_SECONDS, Path(folder))
        with served(program, Path(folder) / "data", environment) as address:
            client = await Client.connect(address)
            found = await answers(client)
            wrong = [f"{name}: another answer" for name in found if expected[name] != found[name]]
            compared = sum(map(bool, expected["histories"].values()))
            if compared != CLOSED + OPEN:
                wrong.append(f"{compared} histories were compared instead of {CLOSED + OPEN}")
            wrong += await finish(client)
            if archive.name == f"format-{RELEASED_FORMATS[-1]}.tar.xz":
                wrong += hold_switch(program, Path(folder))
            return wrong


def hold_switch(program: str, folder: Path) -> list[str]:
    """Lets the hour before the format switch pass while the switch is held, and then releases it."""
    admin = ["--address", json.loads((folder / "data/dev.json").read_text())["nodes"][0]["peer"]]

    def has_switched(within: float) -> bool:
        deadline, command = time.monotonic() + within, [program, "cluster", "status", "--json", *admin]
        while json.loads(subprocess.check_output(command))["format"] == RELEASED_FORMATS[-1]:
            if time.monotonic() > deadline:
                return False
            time.sleep(0.5)
        return True

    subprocess.check_output([program, "config", "set", "features.format_switch", "false", *admin])
    (folder / "later").write_text(str(int((folder / "clock").read_text()) + 7200 * 10**9))
    (folder / "later").replace(folder / "clock")
    # A node follows a jump of its clock after three seconds.
    if has_switched(within=7):
        return ["the format has switched although that was held"]
    subprocess.check_output([program, "config", "unset", "features.format_switch", *admin])
    return [] if has_switched(within=30) else ["the format does not switch"]


def main() -> None:
    """Checks all formats, or adds one."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--make", type=int, metavar="FORMAT")
    arguments = parser.parse_args()
    logging.disable()
    if arguments.make:
        asyncio.run(make(arguments.program, arguments.make))
        return
    archives = [HERE / f"format-{number}.tar.xz" for number in RELEASED_FORMATS]
    if unmatched := set(archives) ^ set(HERE.glob("format-*.tar.xz")):
        raise SystemExit(f"missing, or not in RELEASED_FORMATS: {sorted(archive.name for archive in unmatched)}")
    failed = 0
    for archive in archives:
        wrong = asyncio.run(check(arguments.program, archive))
        failed += bool(wrong)
        print("\n".join([f"wrong: {archive.name}: {line}" for line in wrong] or [f"{archive.name}: as it was"]))
    print(f"{len(archives) - failed} passed, {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
