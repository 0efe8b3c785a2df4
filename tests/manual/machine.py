"""A machine of the manual: a folder and an address of this computer."""

import os
import pathlib
import re
import signal
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "scripts"))
from everstep_cluster import await_serving

NETWORK = "127.77.0"
# Commands that ask the node on the same machine, if no address is given.
ASKS_A_NODE = ("cluster", "backup create", "key", "namespace")
ALONE = ("cluster recover",)


class Machine:
    def __init__(self, root, number, program):
        self.folder = root / str(number)
        self.address = f"{NETWORK}.{number}"
        self.process = None
        for folder in ("bin", "etc/everstep", "var/lib"):
            (self.folder / folder).mkdir(parents=True)
        (self.folder / "bin/everstep").symlink_to(program)
        self.environment = os.environ | {
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "EVERSTEP_BACKUP": f"{root}/backups/orders",
        }

    def own(self, text):
        """Translates the manual's addresses and folders to those of this machine."""
        for written, here in (
            ("10.0.0.", f"{NETWORK}."),
            ('":', f'"{self.address}:'),
            ("localhost:", f"{self.address}:"),
            ("0.0.0.0:", f"{self.address}:"),
            ("/var/lib/everstep", f"{self.folder}/var/lib/everstep"),
            ("/etc/everstep", f"{self.folder}/etc/everstep"),
            ('"/backups', f'"{self.folder.parent}/continuous'),
        ):
            text = text.replace(written, here)
        return text

    def configure(self, text, node_id):
        # All these machines have loopback addresses. tests/api runs nodes with certificates.
        text = re.sub(r"\[(peer_)?tls\]\n(.+\n)+", "", text)
        lines = [f"node_id = {node_id}" if line.startswith("node_id") else line for line in self.own(text).splitlines()]
        for path in (self.folder / "everstep.toml", self.folder / "etc/everstep/everstep.toml"):
            path.write_text("\n".join(lines) + "\n")

    def run(self, command, answer=None, succeeds=True):
        """Runs a command of the manual and returns what it prints."""
        command = self.own(command)
        asks = any(command.startswith(f"everstep {verb}") for verb in ASKS_A_NODE)
        if asks and "--address" not in command and not any(command.startswith(f"everstep {verb}") for verb in ALONE):
            command += f" --address {self.address}:7234"
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-ec", command],
            check=False,
            cwd=self.folder,
            env=self.environment,
            input=answer,
            capture_output=True,
            text=True,
            timeout=120,
        )
        print(f"{self.address}$ {command}\n{done.stdout}{done.stderr}", flush=True)
        if succeeds != (done.returncode == 0):
            raise SystemExit(f"FAIL: `{command}` ended with {done.returncode}")
        return done.stdout + done.stderr

    def start(self, command):
        log = (self.folder / "log").open("ab")
        self.process = subprocess.Popen(
            ["bash", "-c", f"exec {command}"], cwd=self.folder, env=self.environment, stdout=log, stderr=log
        )

    def await_start(self):
        if not await_serving(f"{self.address}:7233", self.process.pid, 60):
            raise SystemExit(f"FAIL: the node does not serve:\n{(self.folder / 'log').read_text()[-2000:]}")

    def stop(self, kill=False):
        if self.process.poll() is None:
            (self.process.kill if kill else self.process.terminate)()
        code = self.process.wait(30)
        if code != (-signal.SIGKILL if kill else 0):
            raise SystemExit(f"FAIL: the node ended with {code}:\n{(self.folder / 'log').read_text()[-2000:]}")

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait(30)
