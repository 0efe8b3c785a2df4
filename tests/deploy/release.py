"""The Helm release `orders` in a namespace of its own, as its operator and its clients see it."""

import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import threading
import time

import grpc
from control_plane import until
from kubelet import ENVIRONMENT, Kubelet, address_of
from temporalio.api.workflowservice import v1 as api

ROOT = pathlib.Path(__file__).parents[2]
CHART = ROOT / "packaging/helm/everstep"
EVERSTEP, EVERSTEP_RELEASED = os.environ["EVERSTEP"], os.environ["EVERSTEP_RELEASED"]


def version_of(program):
    return subprocess.check_output([program, "version"], text=True).split()[2]


VERSION, RELEASED = version_of(EVERSTEP), version_of(EVERSTEP_RELEASED)
assert VERSION != RELEASED, "an upgrade needs two versions"
IMAGES = {f"everstep:{VERSION}": EVERSTEP, f"everstep:{RELEASED}": EVERSTEP_RELEASED}


class Release:
    def __init__(self, control_plane, namespace, folder):
        self.api, self.namespace, self.folder = control_plane, namespace, folder
        self.certificates = None
        self.acknowledged, self.numbers = [], itertools.count()
        self.kubectl("create", "namespace", namespace)
        self.kubelet = Kubelet(control_plane, namespace, folder, IMAGES)

    def run(self, *command, succeeds=True):
        done = subprocess.run(
            list(map(str, command)),
            check=False,
            env=self.api.environment | ENVIRONMENT,
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert succeeds in (None, done.returncode == 0), f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def kubectl(self, *arguments, **options):
        return self.run("kubectl", "--namespace", self.namespace, *arguments, **options)

    def helm(self, verb, *flags, chart=CHART, succeeds=True, **values):
        if verb == "install" and chart == CHART and "tls" not in values:
            values.setdefault("insecure", True)
        file = self.folder / "values.json"
        file.write_text(json.dumps(values))
        flags = ("--namespace", self.namespace, "--values", file, *flags)
        return self.run("helm", verb, "orders", chart, *flags, succeeds=succeeds)

    def upgrade(self, **values):
        return self.helm("upgrade", "--reuse-values", **values)

    def uninstall(self):
        self.run("helm", "uninstall", "orders", "--namespace", self.namespace)
        until("all pods are gone", lambda: not self.pods())

    def create_certificates(self):
        """Creates the secret `tls`, which clients and operators use from now on."""
        self.run(EVERSTEP, "tls", "create", self.folder / "certs", "--nodes", "1")
        files = {"ca.crt": "ca.pem", "tls.crt": "node-1.pem", "tls.key": "node-1.key"}
        self.certificates = [self.folder / "certs" / file for file in files.values()]
        sources = [f"--from-file={key}={path}" for key, path in zip(files, self.certificates, strict=True)]
        self.kubectl("create", "secret", "generic", "tls", *sources)

    def get(self, path):
        group, _, rest = path.partition(":")
        return self.api.get(f"/apis/{group}/v1/namespaces/{self.namespace}/{rest}")

    def pods(self):
        assert self.kubelet.error is None, self.kubelet.error
        return {pod["metadata"]["name"]: pod for pod in self.api.get(f"{self.kubelet.base}/pods")["items"]}

    def ready(self):
        """Returns the UIDs of the pods that get calls, by name."""
        return {
            name: pod["metadata"]["uid"]
            for name, pod in self.pods().items()
            if pod["metadata"]["labels"]["app.kubernetes.io/name"] == "everstep"
            and "deletionTimestamp" not in pod["metadata"]
            and any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))
        }

    def lose_volume(self, *names):
        """The machines of these pods fail with their disks, and the operator deletes claims and pods."""
        self.kubelet.power_off(*names)
        self.kubectl("delete", "pvc", *(f"data-{name}" for name in names), "--wait=false")
        self.kubectl("delete", "pod", *names, "--force", "--grace-period=0", "--wait=false")
        self.kubelet.power_on(*names)

    def everstep(self, *arguments, **options):
        """Runs a command that asks the peer port of the first pods."""
        flags = ["--address", ",".join(f"{address_of(f'orders-{index}')}:7234" for index in range(3))]
        if self.certificates:
            flags += itertools.chain(*zip(("--tls-ca", "--tls-cert", "--tls-key"), self.certificates, strict=True))
        return self.run(EVERSTEP, *arguments, *flags, **options)

    def observed_statefulset(self):
        """Returns its status once the controller has seen its latest change."""
        statefulset = self.get("apps:statefulsets/orders")
        status = statefulset["status"]
        return status.get("observedGeneration") == statefulset["metadata"]["generation"] and status

    def await_whole(self, *node_ids):
        """Waits until the rollout is complete and the cluster has exactly these members, each in its place.

        Returns the status that has shown this. A later one may catch a new cluster as it places its shards.
        """

        def is_rolled_out():
            status = self.observed_statefulset()
            return status and status.get("updatedReplicas") == status["replicas"] == len(self.ready()) == len(node_ids)

        def is_whole():
            done = self.everstep("cluster", "status", "--json", succeeds=None)
            if done.returncode != 0:
                return False
            status = json.loads(done.stdout)
            members = {node["id"]: node["member"] for node in status["nodes"]}
            placed = all(s["settled"] and len(s["voters"]) >= min(3, len(node_ids)) for s in status["shards"])
            return placed and members == dict.fromkeys(node_ids, "active") and status

        return until(f"the cluster is whole with the nodes {node_ids}", lambda: is_rolled_out() and is_whole())

    def await_replacement(self, old, new):
        """Waits until the node `new` has the place of `old`. Returns whether the lost volume has raised an alarm."""

        def status():
            done = self.everstep("cluster", "status", "--json", succeeds=None)
            status = json.loads(done.stdout) if done.returncode in (0, 2) else {"nodes": []}
            return any((node["id"], node["member"]) == (new, "active") for node in status["nodes"]) and status

        problems = until(f"node {new} has replaced node {old}", status)["problems"]
        return any(f"the removed node {old} may have the only copy" in line for line in problems)

    def call(self, pod, method, request):
        address, options = f"{address_of(pod)}:7233", [("grpc.enable_http_proxy", 0)]
        if self.certificates:
            ca, certificate, key = (path.read_bytes() for path in self.certificates)
            options.append(("grpc.ssl_target_name_override", "everstep-node"))
            channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(ca, key, certificate), options)
        else:
            channel = grpc.insecure_channel(address, options)
        with channel:
            return getattr(api.WorkflowServiceStub(channel), method)(request, timeout=10)

    def write(self, count=20):
        """Starts workflows through the ready pods. Twenty of them reach all shards."""
        for number in itertools.islice(self.numbers, count):
            name = f"order-{number}"
            request = api.StartWorkflowExecutionRequest(
                namespace="default",
                workflow_id=name,
                request_id=name,
                workflow_type={"name": "order"},
                task_queue={"name": "orders"},
            )

            def is_started(request=request):
                for pod in self.ready():
                    with contextlib.suppress(grpc.RpcError):
                        return self.call(pod, "StartWorkflowExecution", request).run_id
                return None

            until(f"{name} is started", is_started, 30)
            self.acknowledged.append(name)

    def assert_has(self, workflows):
        """Every ready pod has exactly these workflows."""
        request = api.ListWorkflowExecutionsRequest(namespace="default", page_size=1000)
        assert workflows and self.ready()
        for pod in self.ready():
            found = self.call(pod, "ListWorkflowExecutions", request).executions
            assert sorted(run.execution.workflow_id for run in found) == sorted(workflows), pod

    @contextlib.contextmanager
    def serving(self, fewest_nodes):
        """Writes during the block, which never has fewer running nodes. Afterwards all pods have all writes."""
        done, errors = threading.Event(), []

        def load():
            try:
                while not done.wait(0.5):
                    self.write(1)
            except Exception as error:
                errors.append(error)

        thread = threading.Thread(target=load)
        self.kubelet.watch_nodes()
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
        assert not errors
        assert self.kubelet.fewest_nodes >= fewest_nodes
        self.assert_has(self.acknowledged)

    def assert_no_cluster(self, *pods):
        """The pods wait for longer than creating a cluster takes, and have stored nothing."""
        for pod in pods:
            until(f"{pod} waits", lambda pod=pod: "this node waits" in self.kubelet.log(pod).rstrip().split("\n")[-1])
        time.sleep(5)
        assert not self.ready()
        for pod in pods:
            volume = self.kubelet.claim({"persistentVolumeClaim": {"claimName": f"data-{pod}"}})
            assert not list(volume.glob("data/*")), pod
