"""The owner's phone: Chromium behind a Caddy proxy, with notifications from ntfy."""

import json
import os
import re
import shutil
import socket
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest
from playwright.sync_api import expect

from testnet.processes import leash
from tests.akshi_mesh.gateways.dashboard.accessibility import violations
from tests.akshi_mesh.gateways.dashboard.browser import (
    PATIENT,
    PHONE,
)
from tests.promises import world
from tests.testnet.pair import reserved_port

HOW_TO = world.ROOT / "docs" / "howto" / "dashboard.md"
HOST, TOPIC = "node.localhost", "akshi-7f3a9c1e"
# Caddy uses its own CA, listens only on loopback, and makes no internet requests.
CADDY = """{
    admin off
    default_bind 127.0.0.1
    local_certs
    skip_install_trust
    auto_https disable_redirects
}
"""


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def serving(directory, port, name, *arguments):
    """Run a program of `make tools` until the block ends."""
    places = os.pathsep.join((str(world.ROOT / ".venv-agents"), *os.get_exec_path()))
    if (program := shutil.which(name, path=places)) is None:
        assert not os.environ.get("AKSHI_TOOLCHAINS"), f"no {name}: make {name}"
        pytest.skip(f"no {name}: make {name}")
    with (log := directory / f"{name}.log").open("wb") as output:
        argv, variables = [*leash(), program, *arguments], {"HOME": str(directory)}
        process = subprocess.Popen(argv, env=variables, stdout=output, stderr=output)
    try:
        world.wait_until(lambda: is_open(port) or process.poll() is not None, name)
        assert process.poll() is None, log.read_text()
        yield
    finally:
        process.kill()
        process.wait()


@contextmanager
def caddy(directory, port, upstream):
    """Run Caddy with the site of the how-to."""
    site = re.findall(r"```caddyfile\n(.*?)```", HOW_TO.read_text(), re.DOTALL)[0]
    site = site.replace("node.example.net", f"{HOST}:{port}").replace("127.0.0.1:3210", upstream)
    (file := directory / "Caddyfile").write_text(CADDY + site)
    with serving(directory, port, "caddy", "run", "--adapter", "caddyfile", "--config", file):
        world.wait_until(lambda: list(directory.rglob(f"{HOST}.crt")), "certificate")
        yield


@contextmanager
def ntfy(directory, port):
    # After 60 requests ntfy refuses more, and the test polls from the address of the node.
    settings = f"listen-http: 127.0.0.1:{port}\nvisitor-request-limit-burst: 100000\n"
    (file := directory / "ntfy.yml").write_text(settings)
    with serving(directory, port, "ntfy", "serve", "--config", file):
        yield


def messages(port):
    """Return what the app of ntfy would show."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=world.WAIT_S)) as connection:
        connection.request("GET", f"/{TOPIC}/json?poll=1")
        return [json.loads(line) for line in connection.getresponse().read().splitlines()]


@pytest.fixture
def new_phone(chromium):
    contexts = []

    def new_phone():
        touch = {"is_mobile": True, "has_touch": True}
        contexts.append(chromium.new_context(viewport=PHONE, ignore_https_errors=True, **touch))
        page = contexts[-1].new_page()
        page.set_default_timeout(world.WAIT_S * 1_000)
        page.add_init_script(PATIENT)
        return page

    yield new_phone
    for context in contexts:
        context.close()


def sees(page, text):
    """Assert that the page shows `text`, fits the phone, and that axe-core finds nothing."""
    expect(page.get_by_role("main")).to_contain_text(text)
    page.wait_for_load_state()
    # Stop the page from refreshing while axe runs.
    page.evaluate("typeof taken === 'number' && (taken = Infinity)")
    report = violations(page)
    assert not report, report
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    page.evaluate("typeof taken === 'number' && (taken = asked)")


def tap_link(page, link, site):
    """Follow `link` from another site, so that the browser withholds its cookie."""
    page.goto(site)
    page.set_content(f'<a href="{link}">the notification</a>')
    page.get_by_role("link").tap()


@pytest.fixture
def ports():
    with reserved_port() as pages, reserved_port() as proxy, reserved_port() as push:
        yield [sock.getsockname()[1] for sock in (pages, proxy, push)]
