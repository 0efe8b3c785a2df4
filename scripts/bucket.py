"""An S3 server on this machine (SeaweedFS), and a relay before it that records, delays and refuses requests."""

import contextlib
import http.client
import http.server
import json
import pathlib
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from xml.etree import ElementTree

from processes import free_port, wait_until

NAME = "company-archive"
KEY, SECRET = "dummy", "dummy-secret"


@dataclass
class Request:
    method: str
    path: str
    client_port: int


@dataclass
class Bucket:
    port: int
    relay_port: int
    requests: list[Request] = field(default_factory=list)
    # The relay calls these before and after S3 has done a request. If one returns True, the client is refused.
    before: Callable[[Request], object] = lambda _: False
    after: Callable[[Request], object] = lambda _: False
    # The status of those refusals, which come with a web page, like a gateway's.
    status: int = 503

    def environment(self) -> dict[str, str]:
        """Returns the variables with which a node reaches the bucket through the relay."""
        endpoint = f"http://127.0.0.1:{self.relay_port}"
        return {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}

    def call(self, method: str, path: str, body: bytes | None = None) -> bytes:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request(method, f"/{NAME}{path}", body)
            response = connection.getresponse()
            if response.status >= 300:
                raise OSError(f"{method} {path}: {response.status} {response.read()!r}")
            return response.read()

    def sizes(self, prefix: str) -> dict[str, int]:
        """Returns the objects whose names begin with a prefix."""
        sizes: dict[str, int] = {}
        while True:
            page = ElementTree.fromstring(self.call("GET", f"?prefix={prefix}&marker={max(sizes, default='')}"))
            for item in page.iterfind("{*}Contents"):
                sizes[item.findtext("{*}Key", "")] = int(item.findtext("{*}Size", ""))
            if page.findtext("{*}IsTruncated") != "true":
                return sizes

    def query(self, sql: str) -> list[dict[str, object]]:
        """Returns the rows of the last statement. DuckDB reads the bucket itself, and downloads no extension."""
        secret = f"KEY_ID '{KEY}', SECRET '{SECRET}', ENDPOINT '127.0.0.1:{self.port}', URL_STYLE path, USE_SSL false"
        setup = f"SET autoinstall_known_extensions = false; LOAD httpfs; CREATE SECRET (TYPE s3, {secret});"
        # conda-forge builds the extension itself, so it lacks DuckDB's signature.
        command = ["duckdb", "-unsigned", "-bail", "-c", ".mode trash", "-c", setup, "-c", ".mode jsonlines"]
        return list(map(json.loads, subprocess.check_output([*command, "-c", sql], timeout=120).splitlines()))


def relay_of(bucket: Bucket) -> type[http.server.BaseHTTPRequestHandler]:
    class Relay(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def pass_on(self) -> None:
            length = int(self.headers.get("Content-Length", 0))
            body, request = self.rfile.read(length), Request(self.command, self.path, self.client_address[1])
            bucket.requests.append(request)
            if len(body) < length or bucket.before(request):
                return self.send_error(bucket.status)
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", bucket.port, timeout=60)) as connection:
                connection.request(self.command, self.path, body, dict(self.headers))
                response = connection.getresponse()
                body = response.read()
            if response.status < 500 and bucket.after(request):
                return self.send_error(bucket.status)
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() != "transfer-encoding":
                    self.send_header(name, value)
            if response.getheader("Content-Length") is None:
                self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
            return None

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = pass_on

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                super().handle()

        def log_message(self, *_: object) -> None:
            pass

    return Relay


@contextlib.contextmanager
def bucket_in(folder: pathlib.Path) -> Iterator[Bucket]:
    actions = ["Admin", "Read", "Write", "List"]
    signed = {"name": "node", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": actions}
    (folder / "s3.json").write_text(json.dumps({"identities": [signed, {"name": "anonymous", "actions": actions}]}))
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    flags = {**ports, "ip": "127.0.0.1", "dir": folder, "s3.config": folder / "s3.json", "s3.port.iceberg": 0}
    flags |= {"filer.localSocket": folder / "filer.sock", "s3.localSocket": folder / "s3.sock", "volume.max": 100}
    flags |= {"master.telemetry": "false", "master.volumeSizeLimitMB": 1000}
    command = ["weed", "server", "-s3", *(f"-{name}={value}" for name, value in flags.items())]
    bucket = Bucket(ports["s3.port"], free_port())

    def is_writable() -> bool:
        with contextlib.suppress(OSError):
            bucket.call("PUT", "")
        with contextlib.suppress(OSError):
            return bucket.call("PUT", "/probe", bytes(1 << 16)) is not None
        return False

    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd=folder) as server,
        http.server.ThreadingHTTPServer(("127.0.0.1", bucket.relay_port), relay_of(bucket)) as relay,
    ):
        # A node opens many connections at once, and one that finds the queue full waits for a second.
        relay.socket.listen(128)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            wait_until(is_writable, 120, server)
            yield bucket
        finally:
            relay.shutdown()
            server.send_signal(signal.SIGKILL)
