"""Fills a namespace with a long history and many open workflows, and times the web UI's pages in Chromium."""

import argparse
import asyncio
import statistics
import sys
from datetime import timedelta

from playwright.async_api import Page, async_playwright
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

EVENTS = 50_000
SECONDS_MAX = 0.5
LOADS = 7
# Activities that the workflow runs at once, and workflows that the client starts at once.
BATCH = 100


@activity.defn
async def step(number: int) -> int:
    return number


@workflow.defn(sandboxed=False)
class Long:
    @workflow.run
    async def run(self) -> None:
        timeout = timedelta(minutes=1)
        while workflow.info().get_current_history_length() < EVENTS:
            steps = (workflow.execute_activity(step, number, start_to_close_timeout=timeout) for number in range(BATCH))
            await asyncio.gather(*steps)


async def fill(client: Client, workflows: int) -> str:
    """Returns the path of the long run's page."""
    async with Worker(client, task_queue="long", workflows=[Long], activities=[step]):
        long = await client.start_workflow(Long.run, id="long", task_queue="long")
        await long.result()
    for first in range(0, workflows, BATCH):
        numbers = range(first, min(first + BATCH, workflows))
        await asyncio.gather(*(client.start_workflow("Order", id=f"order-{n}", task_queue="orders") for n in numbers))
    print(f"{(await long.describe()).history_length} events in one run, {workflows} open workflows")
    return f"/workflows/long/{long.result_run_id}"


async def load(page: Page, url: str) -> tuple[float, float]:
    """Returns the seconds until the HTML has arrived, and until the load event, as the browser has measured them."""
    response = await page.goto(url)
    if response is None or not response.ok:
        raise SystemExit(f"{url} did not load: {response}")
    timing = await page.evaluate("performance.getEntriesByType('navigation')[0].toJSON()")
    await page.goto("about:blank")
    return timing["responseEnd"] / 1000, timing["loadEventStart"] / 1000


async def main(options: argparse.Namespace) -> bool:
    run = await fill(await Client.connect(options.address), options.workflows)
    of_run = {"run": run, "history": f"{run}/history", "timeline": f"{run}/timeline"}
    others = {"needs attention": "/attention", "overview": "", "workflow list": "/workflows"}
    medians = {}
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=options.chromium)
        page = await browser.new_page()
        print(f"{'page':16} {'first load':>10} {'HTML':>8} {'load':>8}")
        for name, path in (of_run | others).items():
            url = f"{options.web}/namespaces/default{path}"
            html, loaded = zip(*[await load(page, url) for _ in range(LOADS)], strict=True)
            medians[name] = statistics.median(loaded)
            print(f"{name:16} {loaded[0]:9.2f}s {statistics.median(html):7.2f}s {medians[name]:7.2f}s")
    return all(medians[name] <= SECONDS_MAX for name in of_run)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for required in ("--address", "--web", "--chromium"):
        parser.add_argument(required, required=True)
    parser.add_argument("--workflows", type=int, default=20_000)
    sys.exit(0 if asyncio.run(main(parser.parse_args())) else 1)
