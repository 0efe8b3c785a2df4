"""What Python tests and scripts need to run servers: ports, waiting for a condition, and stopping a process."""

import contextlib
import pathlib
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

# Below the ports that outgoing connections and `everstep dev` pick, so that neither takes one while its server starts
# or restarts. Only even ones, because `everstep dev` also listens on the port after its API's.
PORTS = range(10000, 17000, 2)
STOP_SECONDS = 30

claims: list[socket.socket] = []


def free_port() -> int:
    """Returns a free port of the loopback address.

    No other test gets it while this process lives, because the process holds the UDP port of the same number.
    """
    for port in random.sample(PORTS, len(PORTS)):
        with contextlib.suppress(OSError), socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as claim:
            claim.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
            claims.append(claim.dup())
            return port
    raise RuntimeError("no port is free")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until(holds: Callable[[], object], seconds: float = 30, process: subprocess.Popen[Any] | None = None) -> None:
    """Waits for a condition. Fails early if the process that should bring it about has ended."""
    end = time.monotonic() + seconds
    while not holds():
        if process and process.poll() is not None:
            raise ChildProcessError(f"{process.args!r} has ended with {process.returncode}")
        if time.monotonic() > end:
            raise TimeoutError(f"the condition does not hold after {seconds} s")
        time.sleep(0.05)


def await_log(process: subprocess.Popen[Any], log: pathlib.Path, text: str, seconds: float = 30) -> None:
    """Waits until a process has logged a text. If it does not, stops it and shows the log."""
    try:
        wait_until(lambda: text in log.read_text(), seconds, process)
    except (ChildProcessError, TimeoutError) as error:
        stop(process)
        raise RuntimeError(f"{log} does not say {text!r}:\n{log.read_text()}") from error


def stop(process: subprocess.Popen[Any], how: signal.Signals = signal.SIGTERM) -> None:
    """Asks a process to end, and kills it if it does not."""
    process.send_signal(how)
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


@contextlib.contextmanager
def running(command: Sequence[object], **options: Any) -> Iterator[subprocess.Popen[Any]]:  # noqa: ANN401
    """Runs a command until the block ends. The options are those of `Popen`."""
    with subprocess.Popen([str(word) for word in command], **options) as process:
        try:
            yield process
        finally:
            stop(process)
