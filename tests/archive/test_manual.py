"""The commands and queries of docs/archive.md, and a move between two clusters that archive."""

import asyncio
import pathlib
import re

from shop import CARD, ORDERS, Shop, history, run

PAGE = (pathlib.Path(__file__).parents[2] / "docs/archive.md").read_text()
COMMANDS = re.findall(r"^ *((?:temporal|everstep) .*)", PAGE, re.MULTILINE)
VIEW, *QUERIES = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)


def check_queries(bucket, histories):
    failures, durations, of_acme, largest, volume = (bucket.query(VIEW + query) for query in QUERIES)
    assert {row["workflow_type"] for row in failures} == {"Order"} and sum(row["failures"] for row in failures) == 7
    assert 0 < durations[0]["median"] <= durations[0]["p99"] < 120
    assert {(row["workflow_id"], row["run_id"]) for row in of_acme} == set(list(histories)[::2])
    lengths = [len(histories[row["workflow_id"], row["run_id"]].events) for row in largest]
    assert len(largest) == 10 and [row["history_length"] for row in largest] == lengths
    assert {row["namespace"] for row in volume} == {"orders"} and sum(row["runs"] for row in volume) == 20


def test_the_manual_works_as_written(tmp_path, bucket):
    enable, listing, describe, show, flush, verify, erase, prune, disable, give_up = COMMANDS
    with Shop(tmp_path / "shop").dev(bucket, f"{ORDERS} --archive s3://company-archive/everstep") as shop:
        histories = asyncio.run(shop.place(range(20)))
        shown = shop.run(show)
        assert "must be s3://company-archive/everstep" in shop.run(f"{enable} --history-uri s3://other", code=1)
        shop.run(enable)
        shop.update("--retention 1s")
        assert "confirm with --yes" in shop.run("everstep namespace apply-retention orders", code=1)
        assert asyncio.run(shop.count()) == 20
        assert "get the retention of 1s" in shop.run("everstep namespace apply-retention orders --yes")
        asyncio.run(shop.await_retention())

        assert set(re.findall(r"order-(\d+)", shop.run(listing))) == set(map(str, range(0, 20, 3)))
        assert "COMPLETED" in shop.run(describe) and shop.run(show) == shown
        assert CARD.upper() in shop.run("temporal workflow result --namespace orders --workflow-id order-17")
        check_queries(bucket, histories)
        shop.run(flush)
        assert "is intact: 20 runs" in shop.run(verify)

        shop.run(erase, code=1)
        assert "Erased 1 run" in shop.run(f"{erase} --yes")
        assert "not found" in shop.run(show, code=1)
        assert bucket.query(f"{VIEW} SELECT count(*) AS n FROM runs WHERE workflow_id = 'order-17'") == [{"n": 0}]
        assert "deleted 0 objects" in shop.run(f"{prune} --yes")
        assert "is intact: 19 runs" in shop.run(verify)

        assert "disable its archival first" in shop.run(give_up, code=1)
        shop.run(disable)
        assert "No closed workflow waits" in shop.run(give_up)

        assert "is an archive" in run("everstep backup list --storage s3://company-archive/everstep", bucket, code=1)
        name = next(name for name in bucket.sizes("everstep") if name.endswith(".runs"))
        stored = bucket.call("GET", f"/{name}")
        assert CARD[:9].encode() in stored, "the search of test_faults.py finds a payload that is not encrypted"
        bucket.call("PUT", f"/{name}", stored[:-1])
        assert name in shop.run(verify, code=1)


def test_an_import_keeps_the_archival(tmp_path, bucket):
    source, target = Shop(tmp_path / "source"), Shop(tmp_path / "target")
    with (
        source.dev(bucket, f"{ORDERS} --archive {tmp_path}/old --archive-delay 1h"),
        target.dev(bucket, f"--archive {tmp_path}/new"),
    ):
        source.update("--history-archival-state enabled")
        histories = asyncio.run(source.place(range(3)))
        moved = f"--from {source.address} --namespace orders"
        assert f'archival goes on in "file://{tmp_path}/new"' in target.run(f"everstep import copy {moved}")
        assert not list((tmp_path / "new").rglob("*.runs")), "copies are not archived"
        (tmp_path / "old").rename(tmp_path / "away")
        assert "that it cannot archive" in target.run(f"everstep import finish {moved}", code=1)
        (tmp_path / "away").rename(tmp_path / "old")
        target.run(f"everstep import finish {moved}")
        assert list((tmp_path / "old").rglob("*.runs")), "the source's archive is flushed"
        histories |= asyncio.run(target.place(range(3, 6)))
        target.update("--retention 1s")
        target.run("everstep namespace apply-retention orders --yes")

        async def check():
            await target.await_retention()
            for ids, before in histories.items():
                assert await history(await target.client(), ids, archived=True) == before

        asyncio.run(check())
