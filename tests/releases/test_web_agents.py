"""Agents that were written for an earlier release get the HTTP responses that they expect."""

import json
from contextlib import contextmanager, suppress

import httpx
import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.nodes import Node, unpack_home
from tests.releases.web_servers import PROGRAMS, web_server

pytestmark = pytest.mark.slow("releases_extended")

OF_0_5 = "62d9429b"
LINK = b'<li><a href="/12">12</a></li>\n'
LINKS = 2_000_000 // len(LINK)
LINK_COUNTER = """\
from html.parser import HTMLParser
from urllib.request import urlopen

class Links(HTMLParser):
    count = 0

    def handle_starttag(self, tag, attributes):
        self.count += tag == "a"

def answer(task):
    try:
        page = urlopen(task.text).read().decode()
    except OSError:
        return "skipped"
    links = Links()
    links.feed(page)
    return f"{links.count} links"
"""
CONFIG = """
[mesh]
listen = "off"
[[agents]]
name = "clerk"
wasm_path = "caller.wasm"
{rights}
[[agents]]
name = "buyer"
source = "links.py"
limits.wall_clock_s = 600  # the tests are about fuel, and a busy machine needs over 30 s
{rights}
"""


class LargePage(QuietHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", str(len(LINK) * LINKS))
        self.end_headers()
        with suppress(ConnectionError):  # the node refused the page
            self.wfile.write(LINK * LINKS)


@contextmanager
def serving(handler):
    with LoopbackServer(handler) as server:
        yield server.url


@pytest.fixture(scope="module")
def large_page():
    with serving(LargePage) as origin:
        yield origin


@contextmanager
def upgraded(release, folder, origin):
    """Run the home of `release`, with its agents `clerk` and `buyer` allowed to read `origin`."""
    node = Node(folder / "home")
    unpack_home(release, node.home)
    (node.home / "links.py").write_text(LINK_COUNTER)
    rights = f'capabilities.http_fetch = true\nendpoints.allowed = ["private GET {origin}"]'
    rights += "\napproval.http_fetch = false"  # If-Range has a high risk
    (node.home / "runtime.toml").write_text(CONFIG.format(rights=rights))
    with node.running():
        yield node


def fetch(node, url, headers=None):
    """Return what the component `clerk` reports about its request."""
    call = ["http-fetch.fetch", json.dumps({"url": url, "headers": headers or {}})]
    (result,) = json.loads(node.ask("self/clerk", json.dumps([call])))
    return json.loads(result["ok"]) if "ok" in result else result


def test_agent_of_0_5_has_the_fuel_to_parse_a_large_page(large_page, tmp_path):
    with upgraded(OF_0_5, tmp_path, large_page) as node:
        node.command("agents", "reload", "buyer", "--approve")
        assert node.ask("self/buyer", large_page) == f"{LINKS} links"


@pytest.mark.parametrize("server", PROGRAMS)
def test_conditional_requests_match_the_etag_of_a_compressing_server(server, tmp_path):
    with web_server(server) as origin, upgraded(OF_0_5, tmp_path, origin) as node:
        url = f"{origin}/page.html"
        assert httpx.get(url, trust_env=False).headers["content-encoding"] == "gzip"
        etag = fetch(node, url)["headers"]["etag"]
        conditions = (
            {"If-None-Match": etag},
            {"If-Match": etag},
            {"If-Range": etag, "Range": "bytes=0-9"},
        )
        assert [fetch(node, url, headers)["status"] for headers in conditions] == [304, 200, 206]
