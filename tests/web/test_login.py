"""Logins at a node of its own, which demands one. Its pages are at `localhost`, so the provider is another site."""

import json
import os
import threading
import time
from base64 import urlsafe_b64decode
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from codec import CodecServer
from playwright.sync_api import expect
from processes import await_log, free_port, running
from provider import CLIENT_ID, ROLE, Provider

WANTED = "/namespaces/default/workflows?query=WorkflowId%3D%27a%27"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder, port = tmp_path_factory.mktemp("login"), free_port()
    provider = Provider(folder)
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    (folder / "session.secret").write_text("0123456789abcdef" * 4)
    (folder / "node.toml").write_text(f"""
        listen = {{ api = "127.0.0.1:0", peer = "127.0.0.1:0", web = "127.0.0.1:{port}" }}
        tls = {{ certificate = "{os.environ["EVERSTEP_TLS_CERT"]}", key = "{os.environ["EVERSTEP_TLS_KEY"]}" }}
        [login]
        issuer = "{provider.issuer}"
        client_id = "{CLIENT_ID}"
        url = "https://localhost:{port}/ui"
        session_secret_file = "session.secret"
        [web]
        public_path = "/ui"
        codec = "http://127.0.0.1:{os.environ["EVERSTEP_CODEC_PORT"]}/codec"
        codec_pass_access_token = true
        [auth]
        required = true
        token_keys = ["{provider.issuer}/keys"]
        token_audience = "{CLIENT_ID}"
        groups_claim = "realm_access.roles"
        groups = {{ {ROLE} = ["temporal-system:admin"] }}
    """)
    log = folder / "node.log"
    command = [os.environ["EVERSTEP"], "server", "--init", "--config", "node.toml"]
    with log.open("w") as errors, running(command, cwd=folder, stderr=errors) as node:
        await_log(node, log, " serving ")
        yield SimpleNamespace(url=f"https://localhost:{port}/ui", provider=provider)
    provider.shutdown()


def test_a_login_at_the_provider_returns_to_the_page_and_lasts_the_day(page, site):
    page.goto(site.url + WANTED)
    page.get_by_role("link", name="Log in with your account").click()
    page.get_by_role("link", name="Sign in").click()
    page.wait_for_url(site.url + WANTED)
    (cookie,) = (cookie for cookie in page.context.cookies() if cookie["name"] == "everstep-session")
    assert cookie["secure"] and cookie["httpOnly"] and cookie["expires"] > time.time() + 11 * 3600

    page.goto(f"{site.provider.issuer}/mail?{urlencode({'link': f'{site.url}/cluster'})}")
    page.get_by_role("link", name="Look at this").click()
    page.wait_for_url(f"{site.url}/cluster")
    page.get_by_role("button", name="Log out").click()
    page.wait_for_url(f"{site.url}/login")
    page.goto(f"{site.url}/cluster")
    expect(page.locator("h1")).to_have_text("Log in")


def test_a_token_opens_the_pages_only_if_it_is_meant_for_them(page, site):
    def enter(audience):
        page.get_by_label("API key or token").fill(site.provider.sign(aud=audience, permissions="default:read"))
        page.get_by_role("button", name="Log in").click()

    page.goto(site.url + WANTED)
    enter("wiki")
    expect(page.get_by_role("alert")).to_have_text("This key is not valid.")
    enter(CLIENT_ID)
    page.wait_for_url(site.url + WANTED)


def test_the_codec_server_gets_the_token_of_the_provider_and_a_form_outlasts_the_login(page, site):
    page.goto(f"{site.url}/namespaces/default/workflows/+start")
    page.get_by_role("link", name="Log in with your account").click()
    page.get_by_role("link", name="Sign in").click()
    for field, value in {"type": "Order", "queue": "orders", "input": "false"}.items():
        page.locator(f"[name={field}]").fill(value)
    cookies = page.context.cookies()
    page.context.clear_cookies()
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("Your login has ended")
    page.context.add_cookies(cookies)
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.get_by_role("status")).to_contain_text("The workflow has started")
    claims = json.loads(urlsafe_b64decode(CodecServer.authorization.removeprefix("Bearer ").split(".")[1] + "=="))
    assert claims["realm_access"] == {"roles": [ROLE]}
