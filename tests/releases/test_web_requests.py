"""HEAD, compressed uploads and placeholders on real nodes, before and after an upgrade of 0.10."""

import gzip
import json
import random

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

OF_0_10 = "57baee13"
SECRET = "sk-4f9a1c77e0b35d28a6"
LARGE = random.Random(1).randbytes(600_000)  # too large for one host call
PROGRAM = """\
import gzip
import json
import random
from urllib.request import Request, urlopen

def run(text):
    origin, *steps = text.split()
    def send(method, path, body=None, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        return urlopen(Request(origin + path, body, headers, method=method))
    def upload(method, path, content):
        return send(method, path, gzip.compress(content, mtime=0), Content_Encoding="gzip")
    said = []
    for step in steps:
        if step in ("length", "chunked"):
            said.append(send("HEAD", f"/{step}").headers["Content-Length"])
        elif step == "key":
            said.append(send("GET", "/key", X_Api_Key="unused").read().decode())
        elif step == "large":
            upload("POST", "/large", random.Random(1).randbytes(600_000))
        elif step == "report":
            upload("POST", "/report", json.dumps(said).encode())
        elif step == "delete":
            upload("DELETE", "/delete", b"all old orders")
        else:
            try:
                filler = random.Random(1).randbytes(600_000) + bytes(99_000)
                upload("POST", "/leak", filler + step[::-1].encode())
            except OSError:
                said.append("refused")
    return json.dumps(said)

def answer(task):
    return run(task.text)
"""
CONFIG = """
[mesh]
listen = "off"
[[agents]]
name = "native"
tier = 2
command = ["python3", "program.py"]
source = "{folder}"
capabilities.http_fetch = true
endpoints.allowed = ["private {origin}"]
"""


class Store(QuietHandler):
    def do_HEAD(self):
        self.send_response(200)
        if self.path == "/length":
            self.send_header("content-length", "1234")
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        self.wfile.write(b"valid" if self.headers["x-api-key"] == SECRET else b"invalid")

    def do_POST(self):
        body = self.read_body()
        upload = (self.path, self.headers["content-encoding"], gzip.decompress(body))
        self.server.uploads.append(upload)
        self.do_HEAD()

    def do_DELETE(self):
        self.do_POST()


@pytest.fixture
def store():
    with LoopbackServer(Store) as server:
        server.uploads = []
        server.origin = server.url
        yield server


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "program").mkdir()
    (tmp_path / "program/program.py").write_text(f"{PROGRAM}print(run(input()))")
    return tmp_path / "program"


def add(node, name, tier, *options):
    file = node.home.with_name(name) / "agent.py"
    file.parent.mkdir()
    file.write_text(PROGRAM)
    node.command("agents", "add", file, "--name", name, "--tier", tier, "--no-trial", *options)


def configured(node, folder, store):
    node.command("init")
    (node.home / "runtime.toml").write_text(CONFIG.format(folder=folder, origin=store.origin))
    binding = ("--endpoint", f"{store.origin}/key", "--header", "X-Api-Key", "--format", "{}")
    node.command("secrets", "set", "key", *binding, "--key", "file", typed=SECRET)
    return node


def test_task_that_0_10_left_unfinished_repeats_no_upload(store, folder, tmp_path):
    old = configured(Node(tmp_path / "home", python_of(OF_0_10)), folder, store)
    new = Node(old.home)
    with old.running():
        task_id = old.send("self/native", f"{store.origin} length report large delete length")
        unseen = old.question(task_id, "")
    with new.running():

        def shown_again():
            question = new.question(task_id, "")
            return question["id"] != unseen["id"] and question

        question = wait_for(shown_again)
        assert question["policy_hash"] == unseen["policy_hash"]
        assert "all old orders" in new.command("approvals", "show", question["id"])
        new.approve(question)
        assert json.loads(new.answer(task_id)) == ["0", "1234"]
    assert store.uploads == [
        ("/report", None, b'["0"]'),
        ("/large", None, LARGE),
        ("/delete", "gzip", b"all old orders"),
    ]


def test_added_agents_get_the_results_of_direct_requests(store, folder, tmp_path):
    node = configured(Node(tmp_path / "home"), folder, store)
    steps = f"{store.origin} length chunked report large"
    program = {}
    exec(PROGRAM, program)
    direct = json.loads(program["run"](steps))
    direct_uploads = list(store.uploads)
    with node.running():
        for tier in ("1", "2"):
            add(node, f"tier{tier}", tier, "--cap", f"http_fetch:private {store.origin}")
            store.uploads.clear()
            said = json.loads(node.ask(f"self/tier{tier}", f"{steps} key {SECRET[::-1]}"))
            assert (said, store.uploads) == ([*direct, "valid", "refused"], direct_uploads)

        assert json.loads(node.ask("self/native", f"{store.origin} key")) == ["valid"]
