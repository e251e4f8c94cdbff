"""Agents that were written for an earlier release get the HTTP responses that they expect."""

import gzip
import json
import shutil
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from tests.releases.nodes import Node, installed, python_of, unpack_home, wait_for
from tests.releases.web_servers import PROGRAMS, web_server

pytestmark = pytest.mark.slow("releases")

OF_0_4 = "0977124d"
OF_0_5 = "62d9429b"
OF_0_6 = "6627d3b8"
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

PRICE = b'{"price": 3}'
# The content type and the content of files that are sent with `Content-Encoding: gzip`.
GZIP_FILES = {
    "/a.json.gz": ("binary/octet-stream", PRICE),
    "/a.csv.gz": (None, PRICE),
    "/export": ("application/gzip", PRICE),
    "/large.json.gz": ("binary/octet-stream", PRICE + b" " * 2_000_000),
    "/src.tar.gz": ("application/gzip", PRICE),
}
PYTHON_READER = """\
import json
import akshi

def answer(task):
    try:
        json.loads(akshi.http.fetch(task.text).text)
    except ValueError:
        return "stored"
    return "decoded"
"""
NATIVE_READER = """\
from urllib.request import urlopen

print("stored" if urlopen(input()).read().startswith(b"\\x1f\\x8b") else "decoded")
"""
READERS_CONFIG = """
[mesh]
listen = "off"
[[agents]]
name = "clerk"
wasm_path = "caller.wasm"
{rights}
[[agents]]
name = "python"
source = "reader.py"
{rights}
[[agents]]
name = "native"
tier = 2
command = ["python3", "reader.py"]
source = "{folder}/native"
{rights}
"""


class ObjectStore(BaseHTTPRequestHandler):
    def do_GET(self):
        content_type, content = GZIP_FILES[self.path]
        body = gzip.compress(content)
        self.send_response(200)
        if content_type:
            self.send_header("content-type", content_type)
        self.send_header("content-encoding", "gzip")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class LargePage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", str(len(LINK) * LINKS))
        self.end_headers()
        with suppress(ConnectionError):  # the node refused the page
            self.wfile.write(LINK * LINKS)


@contextmanager
def serving(handler):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def large_page():
    with serving(LargePage) as origin:
        yield origin


@pytest.fixture(scope="module")
def store():
    with serving(ObjectStore) as origin:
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


def test_agents_of_0_4_catch_the_refusal_of_a_large_page_until_it_is_allowed(large_page, tmp_path):
    with upgraded(OF_0_4, tmp_path, large_page) as node:
        assert "unknown" in str(fetch(node, large_page))
        node.command("agents", "reload", "buyer", "--approve")
        assert node.ask("self/buyer", large_page) == "skipped"
        assert "large_responses = true" in node.run("agents", "show", "buyer").stderr

        file = node.home / "runtime.toml"
        file.write_text(file.read_text().replace('"buyer"', '"buyer"\nlarge_responses = true'))
        node.command("reload")
        wait_for(lambda: node.post("agents_show", agent="buyer")["large_responses"])
        assert node.ask("self/buyer", large_page) == f"{LINKS} links"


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


def readers_of(release, folder, origin):
    """Return a node of `release` with a component, a Python agent and a native agent."""
    node = Node(folder / "home", python_of(release))
    node.command("init")
    shutil.copy(installed(release) / "tests/agents/caller.wasm", node.home)
    (node.home / "reader.py").write_text(PYTHON_READER)
    (folder / "native").mkdir()
    (folder / "native/reader.py").write_text(NATIVE_READER)
    rights = f'capabilities.http_fetch = true\nendpoints.allowed = ["private GET {origin}"]'
    (node.home / "runtime.toml").write_text(READERS_CONFIG.format(folder=folder, rights=rights))
    return node


def gzip_results(node, origin):
    """Return how each file arrives, which must be the same for every kind of agent."""
    results = {}
    for path in GZIP_FILES:
        url = origin + path
        forms = {node.ask(f"self/{agent}", url).strip() for agent in ("python", "native")}
        if path != "/large.json.gz":  # `clerk` returns the body, which would not fit in a result
            forms.add("stored" if "body_base64" in fetch(node, url) else "decoded")
        (results[path],) = forms
    return results


@pytest.mark.parametrize(("release", "form"), [(OF_0_5, "decoded"), (OF_0_6, "stored")])
def test_gzip_files_arrive_as_they_did_before_the_upgrade(release, form, store, tmp_path):
    with readers_of(release, tmp_path, store).running() as old:
        before = gzip_results(old, store)
        old.with_passphrase("backup", tmp_path / "backup.akshi")
    assert before == dict.fromkeys(GZIP_FILES, form)
    expected = before | {"/src.tar.gz": "stored"}  # 0.5 broke its checksum
    with Node(old.home).running() as upgraded:
        assert gzip_results(upgraded, store) == expected

    restored = Node(tmp_path / "restored")
    restored.with_passphrase("restore", tmp_path / "backup.akshi")
    with restored.running():
        assert gzip_results(restored, store) == expected


def test_agent_of_0_5_decodes_gzip_files_until_its_setting_is_changed(store, tmp_path):
    url = f"{store}/a.json.gz"
    with readers_of(OF_0_5, tmp_path, store).running() as old:
        pass
    node = Node(old.home)
    (tmp_path / "added.py").write_text(PYTHON_READER)
    node.command("agents", "add", tmp_path / "added.py", "--cap", f"http_fetch:private GET {store}")
    with node.running():
        assert (node.ask("self/python", url), node.ask("self/added", url)) == ("decoded", "stored")
        assert "decode_gzip_files = false" in node.run("agents", "show", "python").stderr
        packed = node.run("agents", "pack", "python", "--out", tmp_path / "python.akshi")
        assert "decode_gzip_files" in packed.stderr

        file = node.home / "runtime.toml"
        text = file.read_text().replace('"python"', '"python"\ndecode_gzip_files = false')
        file.write_text(text.replace('name = "added"', 'name = "added"\ndecode_gzip_files = true'))
        node.command("reload")
        wait_for(lambda: node.post("agents_show", agent="added")["decode_gzip_files"])
        assert (node.ask("self/python", url), node.ask("self/added", url)) == ("stored", "decoded")
