"""Stands in for the scheduler and the kubelet of one namespace: runs the container of each pod as a local process."""

import base64
import os
import re
import subprocess
import threading
import time

import grpc
from control_plane import http

NETWORK = f"127.78.{os.getpid() % 256}"
RESTART_SECONDS = 1
# No node reaches a real bucket or metadata service, whatever its configuration says.
ENVIRONMENT = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"}


def address_of(pod_name):
    ordinal = re.fullmatch(r"orders-(\d+)", pod_name)
    return f"{NETWORK}.{int(ordinal[1]) + 1 if ordinal else 200}"


class Container:
    def __init__(self):
        self.process = None
        self.starts = 0
        self.next_start = 0
        self.kill_at = None
        self.reported = None

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        if self.runs():
            self.process.kill()
            self.process.wait()


class Kubelet:
    def __init__(self, api, namespace, folder, images):
        self.api, self.folder, self.images = api, folder, images
        self.base = f"/api/v1/namespaces/{namespace}"
        # By the UID of the pod.
        self.containers = {}
        # The newest container of each name.
        self.named = {}
        # Names of pods whose machines are down.
        self.down = set()
        self.fewest_nodes = 0
        self.error = None
        self.lock, self.stopping = threading.Lock(), threading.Event()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def stop(self):
        self.stopping.set()
        self.thread.join()
        for container in self.containers.values():
            container.kill()
        if self.error:
            raise self.error

    def power_off(self, *names):
        with self.lock:
            self.down.update(names)
            for name in names:
                if name in self.named:
                    self.named[name].kill()

    def power_on(self, *names):
        with self.lock:
            self.down.difference_update(names)

    def running_nodes(self):
        return sum(container.runs() for name, container in self.named.items() if "-init-" not in name)

    def watch_nodes(self):
        """Makes `fewest_nodes` the smallest number of nodes that run at the same time from now on."""
        with self.lock:
            self.fewest_nodes = self.running_nodes()

    def log(self, prefix):
        return "".join(path.read_text() for path in sorted(self.folder.glob(f"{prefix}*.log")))

    def run(self):
        try:
            while not self.stopping.wait(0.25):
                pods = {pod["metadata"]["uid"]: pod for pod in self.api.get(f"{self.base}/pods")["items"]}
                with self.lock:
                    self.fewest_nodes = min(self.fewest_nodes, self.running_nodes())
                    for uid in set(self.containers) - set(pods):
                        self.containers.pop(uid).kill()
                    for uid, pod in pods.items():
                        self.sync(pod, self.containers.setdefault(uid, Container()))
        except Exception as error:
            self.error = error

    def sync(self, pod, container):
        metadata, spec = pod["metadata"], pod["spec"]
        name, path = metadata["name"], f"{self.base}/pods/{metadata['name']}"
        self.named[name] = container
        if not spec.get("nodeName"):
            if all(self.claim(volume) for volume in spec["volumes"] if "persistentVolumeClaim" in volume):
                self.api.call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": "machine"}})
        elif name in self.down:
            self.report(pod, container, "Running", False)
        elif "deletionTimestamp" in metadata:
            self.terminate(pod, container)
        elif container.runs():
            self.report(pod, container, "Running", self.probe(pod))
        elif container.process and spec["restartPolicy"] == "Never":
            self.report(pod, container, "Failed" if container.process.returncode else "Succeeded", False)
        else:
            self.report(pod, container, pod["status"]["phase"], False)
            if time.monotonic() >= container.next_start:
                self.start(pod, container)

    def terminate(self, pod, container):
        metadata = pod["metadata"]
        if not container.runs():
            if pod["status"]["phase"] not in ("Succeeded", "Failed"):
                self.report(pod, container, "Failed", False)
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
            self.api.call("DELETE", f"{self.base}/pods/{metadata['name']}", options)
        elif container.kill_at is None:
            container.kill_at = time.monotonic() + metadata["deletionGracePeriodSeconds"]
            container.process.terminate()
        elif time.monotonic() >= container.kill_at:
            container.kill()

    def report(self, pod, container, phase, ready):
        if container.reported != (phase, ready):
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
            patch = {"metadata": {"uid": pod["metadata"]["uid"]}, "status": {"phase": phase, "conditions": [condition]}}
            if self.api.call("PATCH", f"{self.base}/pods/{pod['metadata']['name']}/status", patch)[0] == 200:
                container.reported = (phase, ready)

    def probe(self, pod):
        (spec,), address = pod["spec"]["containers"], address_of(pod["metadata"]["name"])
        probe = spec.get("readinessProbe")
        if probe is None:
            return True
        if "grpc" in probe:
            return grpc_is_serving(f"{address}:{probe['grpc']['port']}")
        port = next(port["containerPort"] for port in spec["ports"] if port["name"] == probe["httpGet"]["port"])
        return http(f"http://{address}:{port}{probe['httpGet']['path']}")[0] == 200

    def claim(self, volume):
        """Returns the folder of a volume's claim. A claim that was deleted and created again has a new one."""
        claim = self.api.get(f"{self.base}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
        return claim and "deletionTimestamp" not in claim["metadata"] and self.folder / claim["metadata"]["uid"]

    def secret(self, name):
        data = self.api.get(f"{self.base}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def source(self, pod, volume):
        """Returns the folder of a volume, and the files to put there."""
        own = self.folder / pod["metadata"]["uid"] / volume["name"]
        if "persistentVolumeClaim" in volume:
            return self.claim(volume), {}
        if "configMap" in volume:
            found = self.api.get(f"{self.base}/configmaps/{volume['configMap']['name']}")
            return found and own, found and found["data"]
        if "secret" in volume:
            return own, self.secret(volume["secret"]["secretName"])
        return self.folder / "host" / volume["hostPath"]["path"].lstrip("/"), {}

    def environment(self, pod):
        (spec,), environment = pod["spec"]["containers"], dict(ENVIRONMENT)
        for source in spec.get("envFrom", []):
            environment |= self.secret(source["secretRef"]["name"])
        for variable in spec.get("env", []):
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            if field is None:
                environment[variable["name"]] = variable["value"]
            elif label := re.fullmatch(r"metadata\.labels\['(.*)'\]", field):
                environment[variable["name"]] = pod["metadata"]["labels"].get(label[1], "")
            else:
                environment[variable["name"]] = pod["metadata"][field.removeprefix("metadata.")]
        return environment

    def start(self, pod, container):
        (spec,), name = pod["spec"]["containers"], pod["metadata"]["name"]
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        mounts = {mount["mountPath"]: self.source(pod, volumes[mount["name"]]) for mount in spec["volumeMounts"]}
        program, environment = self.images.get(spec["image"]), self.environment(pod)
        if not program or not all(folder for folder, _ in mounts.values()):
            return

        # The Job names the backup by the path at which the nodes have it.
        paths = {path: folder for path, (folder, _) in mounts.items()}
        paths.setdefault("/backups", self.folder / "host/shared")

        def local(text):
            text = re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], text)
            text = re.sub(r"(orders-\d+)\.orders-nodes", lambda found: address_of(found[1]), text)
            text = re.sub("|".join(paths), lambda found: str(paths[found[0]]), text)
            return text.replace("0.0.0.0:", f"{address_of(name)}:")

        for folder, files in mounts.values():
            folder.mkdir(parents=True, exist_ok=True)
            for file, text in files.items():
                (folder / file).write_text(local(text))
        with (self.folder / f"{name}.log").open("a") as log:
            container.process = subprocess.Popen(
                [program, *map(local, spec["args"])], env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        container.starts += 1
        container.next_start = time.monotonic() + RESTART_SECONDS


def grpc_is_serving(address):
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        try:
            # The answer has one field, and SERVING is 1.
            return channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=2) == b"\x08\x01"
        except grpc.RpcError:
            return False
