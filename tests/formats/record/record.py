"""Records the logs and rows of a released program (../README.md)."""

import argparse
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
sys.path += [str(path) for path in (HERE / "scenarios", ROOT / "tests/golden", ROOT / "tests/golden/scenarios")]
sys.path.append(str(ROOT / "scripts"))

import additions_4
import failures
import moves
import outages
import races
from nexus import started, succeed
from play import play, session, target

from cluster import Cluster

GOLDEN_SETTINGS = """
limits.run_gap_min = "0s"
features.cross_namespace_commands = false
"""
QUICK_DRAINAGE = 'deployments = { drainage_grace_period = "3s", drainage_interval = "3s" }'
LOW_LIMITS = """
[limits]
blob_bytes = 1000
memo_bytes = 500
pending_activities = 3
pending_children = 2
pending_signals = 2
pending_cancels = 2
signals = 8
buffered_events = 3
buffered_bytes = 1500
history_events = 60
history_bytes = 12000
suggest_continue_events = 20
suggest_continue_bytes = 3000
updates_in_flight = 2
updates_total = 3
workflow_task_heartbeat = "4s"
"""


def workflows(cluster: Cluster, release: argparse.Namespace) -> None:
    """The golden scenarios about workflows."""
    cluster.found(1, GOLDEN_SETTINGS)
    play(target(cluster.api[1]), r"(workflow|task|activity|timer|chain|child|update|list|namespace)\.|nexus\.http_")


def entities(cluster: Cluster, release: argparse.Namespace) -> None:
    """Schedules, standalone activities and batch operations, and the deletion of their namespace."""
    cluster.found(1, GOLDEN_SETTINGS + "batches.running_per_namespace = 100")
    server = target(cluster.api[1])
    play(server, r"(schedule|standalone|jobs)\.(?!corner)")
    outages.delete_namespace(session(server, "deletion"))


def rules(cluster: Cluster, release: argparse.Namespace) -> None:
    """The rules that differ between formats, random calls, and workers under load. Then timeouts and retention."""
    cluster.found(1)
    server = target(cluster.api[1])
    play(server, r"rules\.|resets\.|random_calls\.")
    if release.format >= 3:
        play(server, r"rules_3\.")
    backlog(cluster)
    if release.format >= 2:
        outages.delete_latest_run_first(cluster, session(server, "runs", 20))
    outages.change_retention(session(server, "retention"), 2 * outages.DAY)
    outages.pass_days(cluster, 1.5, 4)


def backlog(cluster: Cluster) -> None:
    """Tasks wait for few workers, so that entries of other ops start them."""
    load = ["--backlog", "12", "--rate", "2", "--duration", "2", "--warm-up", "0", "--payload", "8"]
    pollers = ["--workflow-pollers", "2", "--activity-pollers", "2"]
    cluster.run("bench", "--address", cluster.api[1], "--namespace", "golden-ns", *load, *pollers)


def limits(cluster: Cluster, release: argparse.Namespace) -> None:
    """Low limits, and the deletion of a namespace with open runs."""
    cluster.found(1, LOW_LIMITS)
    server = target(cluster.api[1])
    play(server, r"limits\.|random_calls\.walk_0")
    outages.delete_namespace(session(server, "deletion"))


def corners(cluster: Cluster, release: argparse.Namespace) -> None:
    """Rare branches. Then the retention of one namespace ends, and another is deleted with all that is in it."""
    cluster.found(1, 'limits.run_gap_min = "0s"')
    server, doomed = target(cluster.api[1]), target(cluster.api[1], "doomed")
    play(server, r"corners\." + (r"|jobs\.(corner|control|batches)" if release.format >= 2 else ""))
    outages.fill_namespace(session(doomed, "doomed"), release.format)
    outages.delete_namespace(session(doomed, "deletion"))
    outages.pass_days(cluster, 1.5, 9)


def calendar(cluster: Cluster, release: argparse.Namespace) -> None:
    """Cron workflows and schedules over a year, with outages that end at clock changes."""
    cluster.set_clock(outages.MOMENTS[0])
    cluster.found(1)
    s = session(target(cluster.api[1]), "calendar")
    outages.start_cron_children(s)
    if release.format >= 2:
        outages.create_schedules(s)
    for number, moment in enumerate(outages.MOMENTS[1:]):
        cluster.stop(1)
        cluster.set_clock(moment)
        cluster.start(1)
        outages.start_cron_workflows(s, number)
        outages.work(s)
        if release.format >= 3 and moment == outages.MOMENTS[-2]:
            outages.update_time_zones(cluster, s)


def three_nodes(cluster: Cluster) -> None:
    """Starts nodes whose clocks differ a little, so that messages between shards seem to come from the future."""
    for node in (1, 2, 3):
        cluster.set_clock_ahead(node, 0.3 * node)
    cluster.found(3)


def members(cluster: Cluster, release: argparse.Namespace) -> None:
    """Three nodes: tasks whose pollers leave, all commands of operators, and the recovery from the last node."""
    three_nodes(cluster)
    server = target(cluster.api[1])
    races.spread_leaders(cluster)
    play(server, r"child\.(signal_another|cancel_another|result_reaches|parent_completes)")
    with races.led_by_node_1(cluster):
        races.return_tasks(cluster, session(server, "returned"), release.format)
        races.overtake_messages(cluster, session(server, "overtaken"))
    cluster.operate("cluster", "drain", "2")
    cluster.operate("cluster", "drain", "2", "--undo")
    cluster.join(4, 'location = "eu.a"' if release.format >= 3 else "")
    cluster.operate("cluster", "remove", "3")
    cluster.join(5)
    cluster.stop(2)
    cluster.operate("cluster", "replace", "2", "5")
    if release.format >= 3:
        cluster.operate("cluster", "survive", "node")
        cluster.operate("cluster", "seal")
        cluster.operate("cluster", "unseal", "--force")
    if release.format >= 2:
        races.keys_and_limits(cluster, session(server, "limited", 20))
        races.recover(cluster)
        play(server, r"child\.failure_reaches")


def restore(cluster: Cluster, release: argparse.Namespace) -> None:
    """A cluster that begins with the backup of another one."""
    storage = str(cluster.folder / "backup")
    with cluster.beside() as source:
        source.found(1)
        races.open_family(session(target(source.api[1]), "family"))
        source.operate("backup", "create", "--storage", storage)
    cluster.configure(1, "")
    cluster.run("backup", "restore", "--storage", storage, "--config", cluster.config(1))
    cluster.start(1)
    races.close_family(session(target(cluster.api[1]), "family", 20))


def upgrade(cluster: Cluster, release: argparse.Namespace) -> None:
    """The release takes over from the previous one, runs in its format, and switches while workflows are active."""
    program, cluster.program = cluster.program, release.previous
    three_nodes(cluster)
    server = target(cluster.api[1])
    races.open_family(session(server, "family"))
    cluster.program = program
    for node in (3, 2, 1):
        cluster.stop(node)
        cluster.start(node)
    races.spread_leaders(cluster)
    play(server, r"rules\.|child\.(signal_another|cancel_another|result_reaches|parent_completes)")
    if release.format >= 3:
        play(server, r"rules_3\.")
    with races.after(30, lambda: cluster.operate("cluster", "upgrade")):
        play(server, r"random_calls\.walk_1")
    races.close_family(session(server, "family", 20))


def nexus(cluster: Cluster, release: argparse.Namespace) -> None:
    """Nexus endpoints and operations. Then their retention ends, and their namespace is deleted."""
    cluster.found(1, GOLDEN_SETTINGS)
    server = target(cluster.api[1])
    # The two scenarios that are left out name other hosts.
    play(server, r"nexus\.(?!endpoint_spec_rules|callback_rules)|nexus_calls\.")
    s = session(server, "allowed", 20)
    moves.call_endpoint(s, started)
    for callers in (s.namespace, "--none", "--any"):
        cluster.operate("nexus", "allow", s.id("ep"), callers)
    outages.pass_days(cluster, 1.5)
    for endpoint in s.rpc("ListNexusEndpoints").endpoints:
        s.rpc("DeleteNexusEndpoint", {"id": endpoint.id, "version": endpoint.version})
    outages.delete_namespace(s)


def deployments(cluster: Cluster, release: argparse.Namespace) -> None:
    """Worker deployments, and the deletion of their namespace."""
    cluster.found(1, GOLDEN_SETTINGS + QUICK_DRAINAGE)
    server = target(cluster.api[1])
    play(server, r"deployment\.|routing\.")
    outages.delete_namespace(session(server, "deletion"))


def budget(cluster: Cluster, release: argparse.Namespace) -> None:
    """Work that exceeds the budget of a log entry."""
    cluster.found(1, 'limits = { entry_steps = 150_000, entry_bytes = "14MiB" }')
    play(target(cluster.api[1]), r"budget\.")


def quarantine(cluster: Cluster, release: argparse.Namespace) -> None:
    """Refused entries, the release of what they have quarantined, and a resync before and after it."""
    cluster.configure(1, "")
    cluster.start(1, panics=failures.PANICS)
    server = target(cluster.api[1])
    s = session(server, "held", 80)
    moves.fill(session(server, "family"))
    failures.provoke(s)
    cluster.operate("cluster", "resync")
    cluster.stop(1)
    cluster.start(1)
    failures.release(cluster, s)
    cluster.operate("cluster", "resync")


def migration(cluster: Cluster, release: argparse.Namespace) -> None:
    """An import that is undone, one that is finished, and an export whose source is reopened."""
    cluster.found(1)
    with cluster.beside() as other:
        other.found(1)
        s = session(target(other.api[1]), "family")
        moves.fill(s)
        moves.call_endpoint(s, succeed)
        for step in (["copy"], ["undo", "--yes"], ["copy"]):
            moves.export(other, cluster, *step)
        moves.delete_some(s)
        moves.export(other, cluster, "finish")
        races.close_family(session(target(cluster.api[1]), "family", 20))
        s = session(target(cluster.api[1], "leaving"), "leaving", 20)
        races.open_family(s)
        moves.keep_schedule(s, "leaving")
        moves.export(cluster, other, "finish", namespace=s.namespace)
        moves.export(cluster, other, "undo", "--force", "--yes", namespace=s.namespace)
        races.close_family(s)


def standby(cluster: Cluster, release: argparse.Namespace) -> None:
    """A standby follows its primary, and is promoted once the primary is sealed."""
    with cluster.beside() as primary:
        moves.follow(cluster, primary)
        moves.fill(session(target(primary.api[1]), "family", 10))
        for step in ("seal", "unseal", "seal"):
            primary.operate("cluster", step)
        cluster.operate("standby", "promote")
    races.close_family(session(target(cluster.api[1]), "family", 20))


def takeover(cluster: Cluster, release: argparse.Namespace) -> None:
    """A standby is promoted by force without its primary and its storage. Then the storage returns."""
    with cluster.beside() as primary:
        storage = moves.follow(cluster, primary)
        races.open_family(session(target(primary.api[1]), "family", 20))
        time.sleep(5)
    away = storage.rename(cluster.folder / "away")
    cluster.operate("standby", "promote", "--force", "--yes", *["--fenced", "--ignore-storage"] * (release.format >= 4))
    away.rename(storage)
    races.close_family(session(target(cluster.api[1]), "family", 20))
    time.sleep(10)


def settings(cluster: Cluster, release: argparse.Namespace) -> None:
    """Live settings, and concurrency limits."""
    cluster.found(1)
    server = target(cluster.api[1])
    additions_4.change_settings(cluster, session(server, "settings", 20))
    additions_4.wait_for_places(cluster, session(server, "places", 30))


def archive(cluster: Cluster, release: argparse.Namespace) -> None:
    """Runs that are archived, outlast their retention there, and are pruned."""
    storage = cluster.folder / "archive"
    cluster.found(1, f'archive = {{ storage = "{storage}", delay = "10s" }}')
    s = session(target(cluster.api[1]), "archived", 10)
    additions_4.fill_archive(cluster, s, storage)
    outages.pass_days(cluster, 4)
    additions_4.empty_archive(cluster, s)


def splits(cluster: Cluster, release: argparse.Namespace) -> None:
    """Shards that are split while they have work of every kind."""
    cluster.found(1)
    server = target(cluster.api[1])
    moves.fill(session(server, "family"))
    for replicas in ("all", "voters"):
        cluster.operate("cluster", "replicas", replicas)
    cluster.operate("cluster", "shards", "5")
    races.close_family(session(server, "family", 20))


# Each recording with the first format that it applies to.
RECORDINGS = {
    workflows: 1,
    rules: 1,
    limits: 1,
    corners: 1,
    calendar: 1,
    members: 1,
    entities: 2,
    restore: 2,
    upgrade: 2,
    nexus: 3,
    deployments: 3,
    budget: 3,
    quarantine: 3,
    migration: 3,
    standby: 3,
    takeover: 3,
    settings: 4,
    archive: 4,
    splits: 4,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", help="version of the release, which names the folder in logs")
    parser.add_argument("--program", required=True)
    parser.add_argument("--format", required=True, type=int, help="newest format of the release")
    parser.add_argument("--previous", help="program of the release before it")
    parser.add_argument("--observer", required=True, help="the program `observe`")
    parser.add_argument("--only", nargs="+", choices=[recording.__name__ for recording in RECORDINGS])
    release = parser.parse_args()
    if release.format > 1 and not release.previous:
        parser.error("--previous is needed to record the switch of format")
    logs = HERE.parent / "logs" / release.version
    logs.mkdir(parents=True, exist_ok=True)
    for recording, first_format in RECORDINGS.items():
        if release.format < first_format or (release.only and recording.__name__ not in release.only):
            continue
        output, began = logs / f"{recording.__name__}.xz", time.monotonic()
        with tempfile.TemporaryDirectory() as folder:
            cluster = Cluster(Path(folder), release.program)
            with cluster.recorded(release.observer, output):
                recording(cluster, release)
        print(f"{output.name}: {output.stat().st_size // 1000} kB in {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
