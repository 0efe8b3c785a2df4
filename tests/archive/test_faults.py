"""An encrypted archive through an outage, kills at each step of an upload, a split and a restore."""

import asyncio
import contextlib
import threading
import time
from datetime import UTC, datetime
from urllib.parse import unquote

from shop import CARD, ORDERS, Shop, eventually, history, run, serving

ROOT = "s3://company-archive"


@contextlib.contextmanager
def uploads_held(bucket):
    """Holds back files of histories, so that their runs can be read before the retention of one second takes them."""
    is_over = threading.Event()
    bucket.before = lambda request: request.method == "PUT" and request.path.endswith(".runs") and not is_over.wait()
    try:
        yield
    finally:
        is_over.set()


async def check(shop, bucket, histories, spared=()):
    """Retention has deleted all runs but the spared ones, and the archive has them all."""
    await shop.await_retention(len(spared))
    client = await shop.client()
    for ids, before in histories.items():
        asked = len(bucket.requests)
        assert await history(client, ids, archived=ids not in spared) == before
        assert len([it for it in bucket.requests[asked:] if it.path.endswith(".runs")]) <= 2
    rows = bucket.query(f"SELECT workflow_id, run_id FROM '{ROOT}/everstep/**/*.parquet'")
    assert {(row["workflow_id"], row["run_id"]) for row in rows} == set(histories)
    assert "is intact" in shop.run("everstep archive verify --namespace orders")
    return len(rows)


async def survive_an_outage(shop, bucket):
    bucket.before = lambda request: request.method == "PUT" and request.path.endswith(".parquet")
    histories = await shop.place(range(10))

    async def status_names_the_failure():
        return "Archiving FAILS" in run(f"everstep cluster status --address {shop.peer}", code=None)

    await eventually(status_names_the_failure)
    assert await shop.count() == 10
    bucket.before = lambda _: False
    await shop.await_retention()
    extensions = [name.rpartition(".")[2] for name in bucket.sizes("everstep/")]
    assert extensions.count("runs") == extensions.count("parquet"), "failed uploads are taken back"
    return histories


async def survive_a_kill(shop, bucket, numbers, when, extension):
    killed, once = [], threading.Lock()

    def kill(request):
        if request.method == "PUT" and request.path.endswith(extension) and once.acquire(blocking=False):
            killed.append((shop.kill_owner_of(request.client_port, bucket.relay_port), request.path))
            return True
        return False

    with uploads_held(bucket):
        histories = await shop.place(numbers)
        setattr(bucket, when, kill)

    async def is_healthy_again():
        return killed and '"problems": []' in run(f"everstep cluster status --json --address {shop.peer}", code=None)

    await eventually(is_healthy_again)
    await shop.await_retention()
    ((node, path),) = killed
    name = unquote(path).split("/", 2)[2]
    assert node and (name in bucket.sizes(name)) == (when == "after"), f"the kill of node {node} {when} {path}"
    return histories


async def survive_a_split_on_a_slow_bucket(shop, bucket):
    with uploads_held(bucket):
        histories = await shop.place(range(40, 60))
        bucket.after = lambda request: time.sleep(1.5 if "/everstep/" in request.path else 0)
        run(f"everstep cluster shards 4 --address {shop.peer}")
    await shop.await_retention()
    bucket.after = lambda _: False
    return histories


async def until_the_disaster(shop, bucket, key):
    shop.update("--history-archival-state enabled --retention 1s")
    histories = await survive_an_outage(shop, bucket)
    histories |= await survive_a_kill(shop, bucket, range(10, 20), "after", ".runs")
    histories |= await survive_a_kill(shop, bucket, range(20, 30), "before", ".parquet")
    histories |= await survive_a_kill(shop, bucket, range(30, 40), "after", ".parquet")
    histories |= await survive_a_split_on_a_slow_bucket(shop, bucket)
    with uploads_held(bucket):
        histories |= (waiting := await shop.place(range(60, 70)))
        moment = datetime.now(UTC).isoformat()
    rows = await check(shop, bucket, histories)
    assert rows > len(histories), "the last kill has repeated an upload"
    run(f"everstep backup create --storage {ROOT}/backup --key-file {key} --address {shop.peer}", bucket)
    return histories, waiting, moment, rows


def test_every_closed_run_is_archived_whole_and_encrypted(tmp_path, bucket):
    key, config, restored = tmp_path / "key", tmp_path / "node.toml", Shop(tmp_path / "restored")
    run(f"everstep encryption new-key {key}")
    flags = f"{ORDERS} --nodes 3 --shards 2 --archive {ROOT}/everstep --backup {ROOT}/backup --key-file {key}"
    with Shop(tmp_path / "first").dev(bucket, flags) as shop:
        histories, waiting, moment, rows = asyncio.run(until_the_disaster(shop, bucket, key))

    config.write_text(
        f'data_dir = "{tmp_path}/data"\nlisten = {{ api = "{restored.address}", peer = "{restored.peer}" }}\n'
        f'archive = {{ storage = "{ROOT}/everstep", key_files = ["{key}"], delay = "1s" }}\n'
    )
    restore = f"everstep backup restore --storage {ROOT}/backup --key-file {key} --config {config} --to {moment}"
    assert "For a rehearsal" in run(restore, bucket, code=1)
    run(f"{restore} --continue-archive", bucket)
    with serving(["server", "--config", config], restored.folder, bucket, "serving"):
        # For an hour after a restore, retention spares the runs that had closed before it.
        restored.run("everstep archive flush --namespace orders")
        assert asyncio.run(check(restored, bucket, histories, spared=waiting)) == rows + 10

    objects = {name: bucket.call("GET", f"/{name}") for name in bucket.sizes("")}
    assert sum(name.endswith(".runs") for name in objects) > 5 and any(name.startswith("backup/") for name in objects)
    secrets = [CARD[:9].encode(), CARD[:9].upper().encode(), b"json/plain", key.read_bytes().split()[-1]]
    assert [name for name, data in objects.items() if any(secret in data for secret in secrets)] == []
