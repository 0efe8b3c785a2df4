"""A bucket behind a gateway, and one that is slow."""

import asyncio
import time
from datetime import timedelta

import pytest
from shop import ORDERS, Shop, run
from temporalio.api.workflowservice.v1 import ListArchivedWorkflowExecutionsRequest
from temporalio.service import RPCError, RPCStatusCode


def test_a_backup_outlasts_a_gateways_404_and_deletes_no_object_that_seems_missing(tmp_path, bucket):
    storage = "--storage s3://company-archive/team~a/backup"
    with Shop(tmp_path / "shop").dev(bucket, ORDERS) as shop:
        create = f"everstep backup create {storage} --address {shop.peer}"
        asyncio.run(shop.place(range(3)))
        run(create, bucket)
        lost = next(name for name in bucket.sizes("team~a/backup/") if "/0/files/" in name)
        bucket.call("DELETE", f"/{lost}")
        refused = []

        def gateway(request):
            if time.monotonic() < refused[0] + 3 if refused else "/files/" in request.path:
                refused.append(time.monotonic())
                return True
            return False

        bucket.status, bucket.before = 404, gateway
        run(create, bucket)
    assert refused and [it.path for it in bucket.requests if it.method == "DELETE" and "/files/" in it.path] == []


def test_a_list_that_cannot_finish_blames_only_a_silent_bucket(tmp_path, bucket):
    with Shop(tmp_path / "shop").dev(bucket, f"{ORDERS} --archive s3://company-archive/slow") as shop:
        shop.update("--history-archival-state enabled")
        asyncio.run(shop.place(range(3)))
        shop.run("everstep archive flush --namespace orders")

        async def refusal(latency, deadline):
            bucket.before = lambda _: time.sleep(latency)
            request = ListArchivedWorkflowExecutionsRequest(namespace="orders", query="ORDER BY StartTime")
            service = (await shop.client()).workflow_service
            with pytest.raises(RPCError) as raised:
                await service.list_archived_workflow_executions(request, timeout=timedelta(seconds=deadline))
            return raised.value.status, "narrow the query" in raised.value.message

        assert asyncio.run(refusal(2, 3)) == (RPCStatusCode.DEADLINE_EXCEEDED, True)
        assert asyncio.run(refusal(8, 7)) == (RPCStatusCode.UNAVAILABLE, False)
