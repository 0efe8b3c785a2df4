"""Starts a browser, a client and a worker for the cluster at EVERSTEP_ADDRESS, whose pages are at EVERSTEP_WEB.

Both use TLS. EVERSTEP_TLS_CA has the CA certificate, EVERSTEP_TLS_CERT and EVERSTEP_TLS_KEY the certificate of a node.
"""

import asyncio
import os
import pathlib
import shutil
import sys
import threading
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from codec import CodecServer
from playwright.sync_api import sync_playwright
from workflows import connect

sys.path.append(str(pathlib.Path(__file__).parents[2] / "scripts"))
from processes import free_port, is_listening, running, wait_until

FOLDER = pathlib.Path(__file__).parent
# A browser without these asks its makers' servers for updates.
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
    # Without TLS, a browser tells less to a site that is not localhost.
    "--host-resolver-rules=MAP flows.test 127.0.0.1",
    "--no-proxy-server",
]


class Cluster:
    """A client of the cluster, for code that is not asynchronous."""

    def __init__(self, address):
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self.address = address
        self.client = self.in_namespace("default")

    def in_namespace(self, namespace):
        return self.run(connect(self.address, namespace=namespace))

    def run(self, call):
        return asyncio.run_coroutine_threadsafe(call, self.loop).result(60)

    def start(self, workflow, argument, workflow_id, queue="orders", **options):
        return self.run(self.client.start_workflow(workflow, argument, id=workflow_id, task_queue=queue, **options))


@pytest.fixture(scope="session")
def cluster():
    address = os.environ["EVERSTEP_ADDRESS"]
    with running([sys.executable, FOLDER / "workflows.py", address]):
        yield Cluster(address)


@pytest.fixture(scope="session", autouse=True)
def codec_server():
    server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["EVERSTEP_CODEC_PORT"])), CodecServer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield
    server.shutdown()


@pytest.fixture(scope="session")
def nginx(tmp_path_factory):
    """Passes the prefix on over TLS, and removes it without TLS."""
    folder, ports, web = tmp_path_factory.mktemp("nginx"), (free_port(), free_port()), os.environ["EVERSTEP_WEB"]
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid pid; events {{}}
        http {{
            access_log off; {temporary}
            ssl_certificate {os.environ["EVERSTEP_TLS_CERT"]}; ssl_certificate_key {os.environ["EVERSTEP_TLS_KEY"]};
            server {{ listen 127.0.0.1:{ports[0]} ssl; location /everstep {{ proxy_pass {web}; }} }}
            server {{ listen 127.0.0.1:{ports[1]}; location /everstep/ {{ proxy_pass {web}/; }} }}
        }}
    """)
    with running(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as server:
        wait_until(lambda: is_listening(ports[1]), process=server)
        yield SimpleNamespace(url=f"https://127.0.0.1:{ports[0]}", plain_url=f"http://flows.test:{ports[1]}")


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        program = shutil.which("chromium-headless-shell") or shutil.which("google-chrome")
        yield playwright.chromium.launch(executable_path=program, args=FLAGS)


@pytest.fixture
def page(browser, nginx):
    """A page that allows no dialog and no error of a script."""
    context = browser.new_context(
        base_url=nginx.url,
        timezone_id="Asia/Kolkata",
        viewport={"width": 1280, "height": 900},
        ignore_https_errors=True,
    )
    page = context.new_page()
    wrong = []
    page.on("dialog", lambda dialog: (wrong.append(dialog.message), dialog.dismiss()))
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.set_default_timeout(20_000)
    yield page
    context.close()
    assert not wrong
