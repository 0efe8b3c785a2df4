"""A newcomer's computer: a folder with the samples, and a network of its own on which the default ports are free."""

import contextlib
import os
import pathlib
import signal
import subprocess
import tempfile
import time

ROOT = pathlib.Path(__file__).parents[2]
PATIENCE = 120


class Terminal:
    """Runs a command in the background, and collects what it prints."""

    def __init__(self, command, arguments, folder, environment):
        self.command = command
        self.files = [tempfile.NamedTemporaryFile("ab") for _ in range(2)]  # noqa: SIM115
        self.process = subprocess.Popen(
            arguments,
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self.files[0],
            stderr=self.files[1],
            process_group=0,
        )

    def output(self):
        return pathlib.Path(self.files[0].name).read_text()

    def transcript(self):
        return f"$ {self.command}\n{self.output()}{pathlib.Path(self.files[1].name).read_text()}"

    def fail(self, problem):
        raise SystemExit(f"FAIL: `{self.command}` {problem}\n{self.transcript()}")

    def await_output(self, text):
        deadline = time.monotonic() + PATIENCE
        while True:
            is_over = self.process.poll() is not None or time.monotonic() > deadline
            if text in self.output():
                return
            if is_over:
                self.fail(f"did not print `{text}`")
            time.sleep(0.05)

    def finish(self, code=0, patience=PATIENCE):
        """Waits for the command to exit with this code, and returns its standard output."""
        try:
            self.process.wait(patience)
        except subprocess.TimeoutExpired:
            self.fail(f"did not end within {patience} s")
        if self.process.returncode != code:
            self.fail(f"ended with {self.process.returncode}")
        print(self.transcript(), flush=True)
        return self.output()

    def press_ctrl_c(self):
        os.killpg(self.process.pid, signal.SIGINT)
        self.finish()

    def close(self):
        if self.process.poll() is None:
            # A supervisor needs time to stop its nodes.
            os.killpg(self.process.pid, signal.SIGTERM)
            try:
                self.process.wait(30)
            except subprocess.TimeoutExpired:
                os.killpg(self.process.pid, signal.SIGKILL)
        for file in self.files:
            file.close()


class Desk(contextlib.ExitStack):
    """Commands run in a network namespace, where `localhost:7233` is not the server of somebody else."""

    def __init__(self, binary):
        super().__init__()
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "bin").mkdir()
        (self.folder / "bin/everstep").symlink_to(binary)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("EVERSTEP", "TEMPORAL"))}
        self.environment = inherited | {
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}:/usr/sbin",
            "PIP_CONSTRAINT": str(ROOT / "scripts/requirements.txt"),
            # Compiling the Go SDK is the longest part of a first run, and is faster without optimisation.
            "GOFLAGS": f"{os.environ.get('GOFLAGS', '')} '-gcflags=all=-N -l -dwarf=false'",
        }
        self.copy_samples()
        self.enter_network = self.create_network()

    def copy_samples(self):
        copy = "git ls-files -z --cached --others --exclude-standard samples | xargs -0 cp --parents -t"
        subprocess.run(["bash", "-c", f'{copy} "$0"', self.folder], cwd=ROOT, check=True)

    def create_network(self):
        """Returns the arguments that run a command in the new namespace. Without root, that takes a user namespace."""
        is_root = os.geteuid() == 0
        unshare = "unshare --net" if is_root else "unshare --net --map-root-user"
        holder = self.start(f"exec {unshare} sh -ec 'ip link set lo up; echo created; exec sleep 3600'", online=True)
        holder.await_output("created")
        user = [] if is_root else ["--user", "--preserve-credentials"]
        return ["nsenter", "--target", str(holder.process.pid), "--net", *user]

    def start(self, command, online=False):
        """`online` is for builds: they keep the network of this computer, and leave the CPU to servers and workers."""
        arguments = [*(["nice"] if online else self.enter_network), "bash", "-o", "pipefail", "-ec", command]
        terminal = Terminal(command, arguments, self.folder, self.environment)
        self.callback(terminal.close)
        return terminal

    def run(self, command, code=0):
        return self.start(command).finish(code)

    def start_server(self, command):
        server = self.start(f"exec {command}")
        server.await_output("Ready")
        return server
