"""What a team brings along besides workflows: dynamic configuration, compose files and dashboards."""

import asyncio
import contextlib
import json
import re
import shlex
import subprocess
import textwrap
import urllib.request

from by_hand import COMPLETE, run_task, schedule_activity
from servers import EVERSTEP, PATIENCE, ROOT, Commands, Everstep, Server, Temporal, eventually, free_port
from temporalio.client import Client
from temporalio.exceptions import WorkflowAlreadyStartedError

DYNAMIC = """
limit.blobSize.error:
  - value: 3145728
    constraints: {namespace: orders}
history.persistenceMaxQPS: [{value: 9000}]
matching.priorityLevels: [{value: 9}]
"""


def everstep(line, code=0, **options):
    done = subprocess.run(
        [EVERSTEP, *shlex.split(line)],
        input="",
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
        **options,
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_raised_limits_move_in_reach_every_node_and_survive_a_restore(tmp_path):
    manual = re.findall(r"^everstep (config .*)", (ROOT / "docs/settings.md").read_text(), re.MULTILINE)
    set_for_cluster, set_for_namespace, list_all, unset, import_file = manual
    (tmp_path / "dynamicconfig.yaml").write_text(DYNAMIC)

    async def takes_large_payloads(address):
        client, name = await Client.connect(address, namespace="orders"), f"at-{address}"
        await client.start_workflow("Sync", "x" * 2_500_000, id=name, task_queue=name)
        await run_task(
            client, name, schedule_activity("none", input={"payloads": [{"data": b"x" * 2_500_000}]}), identity=""
        )
        return (
            (await client.get_workflow_handle(name).describe()).raw_description.pending_activities[0].maximum_attempts
        )

    async def move(temporal, cluster):
        commands, peer = Commands(cluster, temporal, "orders"), f" --address {cluster.nodes()[0]['peer']}"
        await takes_large_payloads(temporal.address)

        async def is_listed():
            return "Total: 1" in temporal.cli("workflow count -n orders")

        await eventually(is_listed)
        assert "limits.blob_bytes" in (await commands.run("import check", code=1))["problems"][0]["reason"]
        assert "--before-creation" in everstep(set_for_namespace + peer, code=1)
        answers = json.loads(everstep(f"{import_file}{peer} --output json", code=2, cwd=tmp_path))["keys"]
        assert [answer["result"] for answer in answers] == ["not needed", "applied", "not supported"]
        await commands.run("import finish")
        everstep(set_for_namespace + peer)
        assert await asyncio.gather(*(takes_large_payloads(node["api"]) for node in cluster.nodes())) == [5, 5, 5]
        everstep(set_for_cluster + peer)
        assert "falls to 2MiB for the cluster" in everstep(unset + peer, code=1)
        everstep(f"{unset}{peer} --yes")
        cluster.cli(f"workflow signal -n orders -w at-{temporal.address} --name first")
        assert "1 of 4 open workflows have reached it" in everstep(f"config set limits.signals 1{peer}", code=1)
        everstep(f"config set limits.signals 2{peer}")
        everstep(f"backup create --storage {tmp_path}/backup{peer}")
        return everstep(list_all + peer)

    flags = ["--namespace", "orders", "--dynamic-config-value", "limit.blobSize.error=3145728"]
    with Temporal(tmp_path / "t", *flags) as temporal, Everstep(tmp_path / "e", nodes=3) as cluster:
        listed = asyncio.run(move(temporal, cluster))
    assert re.search(r"limits.blob_bytes +3MiB +namespace orders", listed)

    with Server(tmp_path / "restored") as restored:
        config, peer, audit = tmp_path / "node.toml", f"127.0.0.1:{free_port()}", tmp_path / "audit.log"
        config.write_text(
            f'data_dir = "{restored.folder}/data"\naudit.file = "{audit}"\n'
            f'listen = {{ api = "{restored.address}", peer = "{peer}" }}'
        )
        everstep(f"backup restore --storage {tmp_path}/backup --config {config}")
        restored.start(EVERSTEP, "server", "--config", config)
        restored.await_log("serving")
        assert everstep(f"{list_all} --address {peer}") == listed
        assert asyncio.run(takes_large_payloads(restored.address)) == 5
        everstep(f"{set_for_cluster} --address {peer}")
    assert '"setting limits.blob_bytes":"3MiB"' in audit.read_text()


def test_the_compose_service_becomes_healthy_and_has_temporals_metrics(tmp_path):
    compose = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/coming-from-temporal.md").read_text(), re.DOTALL)[1]
    check, config, metrics = (
        re.search(r"\[CMD, /usr/bin/everstep, (\w+)]", compose)[1],
        tmp_path / "node.toml",
        f"127.0.0.1:{free_port()}",
    )

    def total(name, **labels):
        lines = urllib.request.urlopen(f"http://{metrics}/metrics", timeout=PATIENCE).read().decode().splitlines()
        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        return sum(
            float(line.split()[-1])
            for line in lines
            if line.startswith(name + "{") and all(it in line for it in wanted)
        )

    async def use(server):
        async def is_healthy():
            return (
                await (await asyncio.create_subprocess_exec(EVERSTEP, check, "--address", server.address)).wait() == 0
            )

        await eventually(is_healthy)
        client = await Client.connect(server.address)
        for _ in range(3):
            with contextlib.suppress(WorkflowAlreadyStartedError):
                await client.start_workflow("Order", id="order", task_queue="orders")
        await run_task(client, "orders", COMPLETE)
        await client.get_workflow_handle("order").result()

    with Server(tmp_path / "node") as server:
        everstep(f"{check} --address {server.address}", code=1)
        text = textwrap.dedent(re.search(r"content: \|\n((?: {6}.*\n)+)", compose)[1])
        text = text.replace("/var/lib/everstep", f"{server.folder}/data").replace("0.0.0.0:7233", server.address)
        config.write_text(text.replace('"0.0.0.0:8233"', f'"127.0.0.1:0"\npeer = "127.0.0.1:0"\nmetrics = "{metrics}"'))
        server.start(EVERSTEP, *re.search(r"command: \[(.*), /everstep.toml]", compose)[1].split(", "), config)
        asyncio.run(use(server))
        assert total("service_errors") == 0
        assert total("service_requests", operation="PollWorkflowExecutionHistory") == 1
        assert total("service_error_with_type", error_type="serviceerror_WorkflowExecutionAlreadyStarted") == 2
        assert total("task_schedule_to_start_latency_count", taskqueue="orders", task_type="Workflow") == 1
        assert total("workflow_success", taskqueue="orders", workflowType="Order", service_name="history") == 1
        server.cli("workflow start -w nightly --type Nightly -t none")
        server.cli("workflow terminate -w nightly")
        assert [total("workflow_terminate", workflowType="Nightly") for _ in range(2)] == [0, 1]
