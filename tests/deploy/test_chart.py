"""The Helm chart, through the life of a cluster."""

import datetime
import json
import subprocess
import time

from control_plane import http, until
from kubelet import address_of
from release import EVERSTEP, RELEASED, ROOT

PODS = ("orders-0", "orders-1", "orders-2")
RELEASE_COMMIT = "d60da9c"


def scrape(release, pod):
    """Asks for metrics as the pod's annotations say."""
    annotations = release.pods()[pod]["metadata"]["annotations"]
    scheme, port = annotations.get("prometheus.io/scheme", "http"), annotations["prometheus.io/port"]
    return http(f"{scheme}://{address_of(pod)}:{port}/metrics")


def job_has(release, condition):
    jobs = release.get("batch:jobs")["items"]
    return any(c["type"] == condition for job in jobs for c in job["status"].get("conditions", []))


def install_released(release):
    archive = release.folder / "old.tar"
    release.run("git", "-C", ROOT, "archive", "--output", archive, RELEASE_COMMIT, "packaging/helm")
    release.run("tar", "-C", release.folder, "-xf", archive)
    release.helm("install", chart=release.folder / "packaging/helm/everstep", image={"tag": RELEASED})
    release.await_whole(1, 2, 3)
    until("the Job is complete", lambda: job_has(release, "Complete"))
    release.write()


def test_a_cluster_with_tls_survives_a_power_cut_and_lost_volumes(release):
    release.kubectl("label", "namespace", release.namespace, "pod-security.kubernetes.io/enforce=restricted")
    release.create_certificates()
    release.helm("install", "--wait", tls={"secret": "tls"})
    release.await_whole(1, 2, 3)
    release.write()
    # So early, the members are only in the logs.
    release.kubelet.power_off(*PODS)
    until("no pod is ready", lambda: not release.ready())
    release.kubelet.power_on(*PODS)
    release.await_whole(1, 2, 3)
    assert "everstep_build_info" in scrape(release, "orders-1")[1]

    with release.serving(fewest_nodes=2):
        for pod, members in (("orders-0", (101, 2, 3)), ("orders-1", (101, 102, 3)), ("orders-0", (201, 102, 3))):
            release.lose_volume(pod)
            release.await_whole(*members)
        before = release.ready()
        release.upgrade(tls={"metrics": True}, config='[log]\nlevel = "info"')
        release.await_whole(201, 102, 3)
        assert not set(before.values()) & set(release.ready().values())
    assert http(f"http://{address_of('orders-1')}:9234/metrics")[0] == 404
    until(
        "a machine may be drained",
        lambda: release.get("policy:poddisruptionbudgets/orders")["status"]["disruptionsAllowed"],
    )
    assert "does not use TLS" not in release.kubelet.log("orders")


def test_three_five_three_five_nodes(release):
    release.helm("install")
    release.await_whole(1, 2, 3)
    first = release.ready()
    with release.serving(fewest_nodes=3):
        release.upgrade(nodes=5)
        release.await_whole(1, 2, 3, 4, 5)
        assert "orders-3 is still a member" in release.upgrade(nodes=3, succeeds=False).stderr
        for node in (5, 4):
            release.everstep("cluster", "remove", node)
        until("the removed nodes are not ready", lambda: release.ready() == first)
        time.sleep(3)
        assert [release.kubelet.named[pod].starts for pod in ("orders-3", "orders-4")] == [1, 1]
        release.upgrade(nodes=3)
        release.await_whole(1, 2, 3)
        # One pod returns with a new volume, the other with that of its removed node.
        release.kubectl("delete", "pvc", "data-orders-3")
        release.upgrade(nodes=5)
        release.await_whole(1, 2, 3, 104, 105)
    assert first.items() <= release.ready().items(), "a change of the number restarts no pod"


def test_a_rollout_waits_for_a_dead_node(release):
    release.helm("install")
    release.await_whole(1, 2, 3)
    release.kubelet.power_off("orders-1")
    with release.serving(fewest_nodes=2):
        last = release.kubelet.named["orders-2"]
        release.upgrade(podAnnotations={"rollout": "1"})
        until("the rollout has begun", lambda: last.kill_at)
        time.sleep(10)
        release.write()
        assert last.runs()
        assert "not stopping yet" in release.kubelet.log("orders-2")
        release.lose_volume("orders-1")
        release.await_whole(1, 102, 3)

    # Pods that are deleted at the same time take turns.
    with release.serving(fewest_nodes=2):
        release.kubectl("delete", "pod", "orders-0", "orders-2")
        release.await_whole(1, 102, 3)

    release.kubelet.power_off("orders-1")
    release.kubectl("scale", "statefulset", "orders", "--replicas=0")
    until("nobody waits if all stop", lambda: release.kubelet.running_nodes() == 0)


def test_lost_volumes_never_make_a_second_cluster(release):
    # The first attempt cannot start, so the upgrade that mends it creates the cluster.
    release.helm("install", image={"repository": "mistyped"})
    release.upgrade(image={"repository": "everstep"})
    until("the controller has seen the upgrade", release.observed_statefulset)
    # The rollout may be replacing the last pod already.
    release.kubectl("delete", "pod", *PODS, "--ignore-not-found")
    release.await_whole(1, 2, 3)
    release.write()
    until("the Job is complete", lambda: job_has(release, "Complete"))

    # Not even a new installation does, while the only pod with data is down.
    release.uninstall()
    release.kubectl("delete", "pvc", "data-orders-0", "data-orders-1")
    release.kubelet.power_off("orders-2")
    release.helm("install")
    until(
        "the Job waits",
        lambda: f"waiting: cannot connect to {address_of('orders-2')}" in release.kubelet.log("orders-init"),
    )
    release.assert_no_cluster("orders-0", "orders-1")
    release.kubelet.power_on("orders-2")
    until("the Job finds the cluster", lambda: job_has(release, "Complete"))
    release.assert_no_cluster("orders-0", "orders-1")

    release.lose_volume(*PODS)
    release.upgrade()
    release.assert_no_cluster(*PODS)
    assert scrape(release, "orders-0")[0] != 200, "the alerts must see that there is no cluster"

    config = release.folder / release.pods()["orders-0"]["metadata"]["uid"] / "config/orders-0.toml"
    release.run(EVERSTEP, "init", "--config", config)
    release.await_whole(1, 2, 3)


def test_backup_and_restore(release):
    release.kubectl("create", "serviceaccount", "backups")
    release.kubectl("create", "secret", "generic", "bucket", "--from-literal=AWS_SECRET_ACCESS_KEY=dummy")
    values = {
        "serviceAccountName": "backups",
        "imagePullSecrets": [{"name": "registry"}],
        "env": [{"name": "AWS_REGION", "value": "eu-west-1"}],
        "envFrom": [{"secretRef": {"name": "bucket"}}],
        "volumes": [{"name": "backups", "hostPath": {"path": "/shared"}}],
        "volumeMounts": [{"name": "backups", "mountPath": "/backups"}],
        "config": '[backup]\nstorage = "/backups/orders"\nlog_every = "1s"',
    }
    release.helm("install", nodes=1, **values)
    release.await_whole(1)
    pod = release.pods()["orders-0"]
    assert (pod["spec"]["serviceAccountName"], pod["spec"]["imagePullSecrets"]) == ("backups", [{"name": "registry"}])
    assert (
        release.kubelet.environment(pod).items()
        >= {"AWS_REGION": "eu-west-1", "AWS_SECRET_ACCESS_KEY": "dummy"}.items()
    )

    def await_backup():
        """Returns a moment after all writes that the backup has."""
        moment, storage = datetime.datetime.now(datetime.UTC), release.folder / "host/shared/orders"

        def has_it():
            listed = release.run(EVERSTEP, "backup", "list", "--json", "--storage", storage, succeeds=None).stdout
            ranges = [found for cluster in json.loads(listed or "[]") for found in cluster["restorable"]]
            return any(datetime.datetime.fromisoformat(found["to"]) > moment for found in ranges)

        until("the backup has the writes", has_it)
        return moment.isoformat()

    await_backup()
    release.write()
    kept, restore = list(release.acknowledged), {"storage": "/backups/orders", "to": await_backup()}
    release.write()
    await_backup()

    assert "only `helm install`" in release.upgrade(restore=restore, succeeds=False).stderr
    release.uninstall()
    release.helm("install", nodes=1, restore=restore, **values)
    until("the Job refuses", lambda: "nothing was restored" in release.kubelet.log("orders-init"))
    release.await_whole(1)
    release.assert_has(release.acknowledged)

    release.uninstall()
    release.kubectl("delete", "pvc", "data-orders-0")
    release.helm("install", restore={"storage": "/backups/mistyped"}, **values)
    until("the Job fails", lambda: "the restore has failed" in release.kubelet.log("orders-init"))
    assert not release.ready()
    release.upgrade(restore=restore)
    release.await_whole(1, 2, 3)
    release.assert_has(kept)

    # Another pod of the same Job recognises the restore, and no other request does.
    config = release.folder / release.pods()["orders-0"]["metadata"]["uid"] / "config/orders-0.toml"
    job = max(release.get("batch:jobs")["items"], key=lambda job: job["metadata"]["creationTimestamp"])
    init = (EVERSTEP, "init", "-c", config, f"--restore={release.folder}/host/shared/orders")
    same_id, same_time = f"--request-id={job['metadata']['uid']}", f"--to={restore['to']}"
    release.run(*init, same_id, same_time)
    release.run(*init, same_id, succeeds=False)
    release.run(*init, same_time, succeeds=False)

    # The values still name the backup, but it is not restored again.
    until("the Job is complete", lambda: job_has(release, "Complete"))
    release.acknowledged = kept
    with release.serving(fewest_nodes=2):
        release.write()
        release.upgrade()
        release.lose_volume("orders-0")
        release.await_whole(101, 2, 3)


def test_an_installation_of_the_released_chart_upgrades(release):
    install_released(release)
    assert "set insecure=true" in release.upgrade(image={"tag": ""}, succeeds=False).stderr

    # The rollout is held after the first pod, so that an old one restarts with the new configuration.
    hold = {"spec": {"updateStrategy": {"rollingUpdate": {"partition": 2}}}}
    release.kubectl("patch", "statefulset", "orders", "--patch", json.dumps(hold))
    with release.serving(fewest_nodes=2):
        before = release.ready()
        release.upgrade(image={"tag": ""}, insecure=True)
        until("orders-2 is new", lambda: release.ready().get("orders-2") not in (None, before["orders-2"]))
        release.kubelet.power_off("orders-0")
        until("orders-0 is not ready", lambda: "orders-0" not in release.ready())
        release.kubelet.power_on("orders-0")
        until("orders-0 is back", lambda: release.ready().get("orders-0") == before["orders-0"])
        hold["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 0
        release.kubectl("patch", "statefulset", "orders", "--patch", json.dumps(hold))
        release.await_whole(1, 2, 3)
        assert not release.get("batch:jobs")["items"]
        release.lose_volume("orders-1")
        # For some seconds after the upgrade of another node, the lost volume may have the only copy of a write.
        if release.await_replacement(2, 102):
            release.everstep("cluster", "disarm", "--yes")
        release.await_whole(1, 102, 3)


def test_values_that_would_do_nothing_are_refused_and_settings_reach_the_nodes(release):
    for typo in ({"tls": {"secretName": "tls"}}, {"storage": {"storageClass": "fast"}}):
        release.helm("template", succeeds=False, **typo)
    release.helm("template", init=False, restore={"storage": "/backups/orders"})
    release.helm("install", nodes=1, config='data_shards = 1\n[log]\nlevel = "info"')
    assert len(release.await_whole(1)["shards"]) == 2


def test_pods_learn_their_locations_from_labels_or_values(release):
    release.helm("template", succeeds=False, locations=["eu.a"])
    release.helm("install", podLabels={"topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": "a"})
    assert [node["location"] for node in release.await_whole(1, 2, 3)["nodes"]] == ["eu.a"] * 3
    before = release.ready()
    release.upgrade(locations=["eu.a", "eu.b", "eu.c"], requireSpread=["region"])
    until("all pods are new", lambda: all(release.ready().get(pod) not in (None, before[pod]) for pod in PODS))
    assert release.await_whole(1, 2, 3)["survives"] == ["node", "zone"]
    template = release.get("apps:statefulsets/orders")["spec"]["template"]
    release.upgrade(locations=["eu.a", "eu.b", "eu.c", "eu.d"])
    assert release.get("apps:statefulsets/orders")["spec"]["template"] == template
    spread = release.pods()["orders-0"]["spec"]["topologySpreadConstraints"]
    assert [rule["whenUnsatisfiable"] for rule in spread] == ["DoNotSchedule", "ScheduleAnyway"]


def test_a_new_cluster_gets_no_clients_while_one_volume_has_its_only_copy(release):
    release.helm("install", init=False)
    release.assert_no_cluster(*PODS)
    config = release.folder / release.pods()["orders-0"]["metadata"]["uid"] / "config/orders-0.toml"
    with subprocess.Popen([EVERSTEP, "init", "--config", config], stdout=subprocess.PIPE, text=True) as init:
        assert "creates the cluster" in init.stdout.readline()
        release.kubelet.power_off("orders-1", "orders-2")
    time.sleep(2)
    assert not release.ready()
    assert release.everstep("cluster", "status", succeeds=False).returncode == 2
    release.kubelet.power_on(*PODS)
    until("the pods are ready", lambda: len(release.ready()) == 3)
