"""etcd, kube-apiserver and kube-controller-manager on the loopback network."""

import json
import os
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request

from processes import free_port

CONTROLLERS = "statefulset,job,disruption,garbagecollector,serviceaccount,pvc-protection"


def until(what, check, seconds=90):
    """Returns the first true result of `check`."""
    end = time.monotonic() + seconds
    while not (result := check()):
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(0.2)
    return result


def http(url, data=None, headers=None, method=None, context=None):
    """Returns the status and the body. The status is 0 if nobody answers."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        with opener.open(urllib.request.Request(url, data, headers or {}, method=method), timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def free_ports(count):
    return [free_port() for _ in range(count)]


class ControlPlane:
    def __init__(self, folder):
        self.folder, self.processes, self.token = folder, [], secrets.token_hex()
        self.etcd, self.etcd_peer, self.port = free_ports(3)
        self.url = f"https://127.0.0.1:{self.port}"
        self.context = None
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}

    def start(self):
        folder, etcd = self.folder, f"http://127.0.0.1:{self.etcd}"
        certificate, key = folder / "server.crt", folder / "server.key"
        subprocess.run(
            f"openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=test -addext subjectAltName=IP:127.0.0.1 "
            f"-out {certificate} -keyout {key}".split(),
            check=True,
            capture_output=True,
        )
        self.context = ssl.create_default_context(cafile=certificate)
        (folder / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (folder / "kubeconfig").touch(0o600)
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        self.spawn(
            f"etcd --data-dir={folder}/etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} "
            f"--listen-peer-urls=http://127.0.0.1:{self.etcd_peer}"
        )
        self.spawn(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={self.port} "
            f"--advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 "
            f"--tls-cert-file={certificate} --tls-private-key-file={key} --token-auth-file={folder}/tokens "
            f"--service-account-issuer={self.url} --service-account-key-file={key} "
            f"--service-account-signing-key-file={key}"
        )
        until("the API server is ready", lambda: self.call("GET", "/readyz")[0] == 200)
        self.spawn(
            f"kube-controller-manager --kubeconfig={folder}/kubeconfig --controllers={CONTROLLERS} "
            f"--leader-elect=false --secure-port=0"
        )

    def spawn(self, line):
        command = line.split()
        with (self.folder / f"{command[0]}.log").open("w") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log, env=self.environment))

    def stop(self):
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def call(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        return http(self.url + path, body and json.dumps(body).encode(), headers, method, self.context)

    def get(self, path):
        """Returns an object, or None if it does not exist."""
        status, body = self.call("GET", path)
        assert status in (200, 404), f"{path}: {status} {body}"
        return json.loads(body) if status == 200 else None
