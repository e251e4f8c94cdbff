"""Agents on a real node download and upload large bodies, with the limits of `agents add`."""

import random
import threading

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.agents.http_client_agent import write_client
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("extended")

LARGEST = 32 << 20
EPISODE = b"<item><title>Episode</title><description>%s</description></item>" % (b"word " * 188)
FEED = b"<rss><channel>%s</channel></rss>" % (EPISODE * 6_000)
PYTHON = """\
import asyncio, json
from urllib.request import urlopen
from xml.etree import ElementTree
import akshi, httpx
from wit_world.imports import http_fetch

async def copy(url):
    async with httpx.AsyncClient(timeout=300) as client:
        return (await client.post(url, content=(await client.get(url)).content)).text

def answer(task):
    how, url = task.text.split()
    if how == "feed":
        return str(len(ElementTree.parse(urlopen(url)).findall("channel/item")))
    if how == "pdf":
        return [akshi.files.part(urlopen(url).read(), "report.pdf", "application/pdf")]
    if how == "urllib":
        return urlopen(url, urlopen(url).read()).read().decode()
    if how == "httpx":
        return httpx.post(url, content=httpx.get(url, timeout=300).content, timeout=300).text
    if how == "async":
        return asyncio.run(copy(url))
    if how == "abi":  # what compiled components and the wasi:http adapter do
        body = json.loads(http_fetch.fetch(json.dumps({"url": url})))["body_base64"]
        request = {"url": url, "method": "POST", "body_base64": body}
        return json.loads(http_fetch.fetch(json.dumps(request)))["body"]
    body = akshi.http.fetch(url).body
    if how == "crash":
        akshi.http.fetch(url, method="POST", body=body)
        try:
            akshi.http.fetch(url + "/hang", timeout_ms=300_000)
        except akshi.Fault:
            pass
    return akshi.http.fetch(url, method="POST", body=body).text
"""
NATIVE = """\
import sys
from urllib.request import HTTPError, urlopen

how, url = sys.stdin.read().split()
body = urlopen(url).read()
if how == "crash":
    urlopen(url, body)
    try:
        urlopen(url + "/hang")
    except HTTPError:
        pass
try:
    bodies = {"chunked": iter([body]), "oversized": bytes(40 << 20)}
    print(urlopen(url, bodies.get(how, body)).read().decode())
except HTTPError as refusal:
    print(refusal.read().decode())
"""


def content_of(path):
    return FEED if path == "/feed" else random.Random(0).randbytes(int(path[1:]))


class Handler(QuietHandler):
    def do_GET(self):
        if self.path.endswith("/hang"):
            self.server.is_hanging.set()
            self.rfile.read()
        else:
            self.send_body(200, content_of(self.path))

    def do_POST(self):
        body = self.read_body()
        self.send_body(200, b"intact" if body == content_of(self.path) else b"damaged")

    def log_message(self, *_):
        self.server.methods.append(self.command)


@pytest.fixture(scope="module")
def server():
    with LoopbackServer(Handler) as server:
        server.methods = []
        yield server


@pytest.fixture(scope="module")
def node(server):
    web = (
        "[agents.capabilities]\nhttp_fetch = true\n"
        f'[agents.endpoints]\nallowed = ["private {server.url}"]\n'
    )
    native = '[[agents]]\nname = "native"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
    with world.directory() as directory:
        program = directory / "native"
        program.mkdir()
        (program / "agent.py").write_text(NATIVE)
        node = world.node(directory, "host", f'{native}source = "{program}"\n{web}')
        source = directory / "script"
        write_client(source)
        (source / "agent.py").write_text(PYTHON)
        allow = f"http_fetch:private {server.url}"
        node.must("agents", "add", str(source), "--no-trial", "--cap", allow)
        # Time depends on the machine's load; memory and fuel do not.
        with node.process.config.open("a") as config:
            config.write("[agents.limits]\nwall_clock_s = 600\n")
        with world.running(node):
            yield node


def ask(node, agent, text, *options):
    return node.must(
        "task", "send", f"self/{agent}", text, "--timeout", "300s", *options
    ).out.strip()


def test_parses_a_6_mb_feed(node, server):
    assert ask(node, "script", f"feed {server.url}/feed") == "6000"


@pytest.mark.job("night")
def test_downloads_and_saves_a_10_mb_pdf(node, server, tmp_path):
    ask(node, "script", f"pdf {server.url}/10000000", "--save", str(tmp_path))
    assert (tmp_path / "report.pdf").read_bytes() == content_of("/10000000")


SIZES = [1_500_000, pytest.param(LARGEST, marks=pytest.mark.job("night"))]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("how", ["sdk", "urllib", "httpx", "async", "abi"])
def test_python_agent_downloads_and_uploads_large_body_intact(node, server, how, size):
    assert ask(node, "script", f"{how} {server.url}/{size}") == "intact"


@needs_jail
@pytest.mark.parametrize("size", [700_000, *SIZES])
@pytest.mark.parametrize("how", ["sized", "chunked"])
def test_native_agent_downloads_and_uploads_large_body_intact(node, server, how, size):
    assert ask(node, "native", f"{how} {server.url}/{size}") == "intact"


@needs_jail
@pytest.mark.job("night")
def test_an_oversized_native_upload_is_refused(node, server):
    assert "32 MiB" in ask(node, "native", f"oversized {server.url}/1")


@pytest.mark.parametrize("agent", ["script", pytest.param("native", marks=needs_jail)])
def test_replay_after_a_crash_repeats_no_transfer(node, server, agent):
    server.methods = []
    server.is_hanging = threading.Event()
    task = node.process.client.call(tasks.send, f"self/{agent}", f"crash {server.url}/1500000")
    world.wait_until(server.is_hanging.is_set, "the third request")
    node.process.kill()
    node.start()
    while task["state"] in {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING"}:
        task = node.process.client.call(tasks.wait, task["id"], wait_s=10)
    assert task["text"] == "intact"
    assert server.methods == ["GET", "POST", "POST"]
