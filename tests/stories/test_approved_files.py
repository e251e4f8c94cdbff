"""An approver sees the name, type, size and hash of a file that a call sends, and can open it."""

import hashlib
import random
import re
from urllib.parse import urlsplit

import httpx
import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.dashboard import operations as dashboard
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow

FORWARDER = """
import akshi

def answer(task):
    data = akshi.files.read(task.files[0])
    if task.text.startswith("http"):
        headers = {"Content-Type": "image/jpeg"}
        return akshi.http.fetch(task.text, method="POST", headers=headers, body=data).text
    parts = [part for part in task.parts if "text" not in part]
    if task.text == "understated":
        parts[0]["url"] = parts[0]["url"].rpartition("/")[0] + "/12"
    return akshi.a2a.wait([akshi.a2a.send("self/shop", parts)], 300_000).text
"""
SHOP = """
import hashlib

import akshi

def answer(task):
    return hashlib.sha256(akshi.files.read(task.files[0])).hexdigest()
"""


class Hashes(QuietHandler):
    def do_POST(self):
        body = self.read_body()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(hashlib.sha256(body).hexdigest().encode())


@pytest.fixture(scope="module")
def office():
    with world.directory() as at, LoopbackServer(Hashes) as server:
        url = server.url
        (at / "clerk.py").write_text(FORWARDER)
        (at / "shop.py").write_text(SHOP)
        capabilities = ["a2a", "http_fetch"]
        config = world.agent("shop", at / "shop.py")
        config += world.agent("clerk", at / "clerk.py", capabilities=capabilities, peers=["self/*"])
        config += f'[agents.endpoints]\nallowed = ["private {url}"]\n'
        config += '[agents.approval]\na2a = { when = "medium" }\nhttp_fetch = true\n'
        with world.running(node := world.node(at, "office", config)):
            yield node, url


def send(node, text, photo):
    options = ("--file", str(photo), "--no-wait", "--json")
    sent = node.must("task", "send", "self/clerk", text, *options)
    return node.process.client.task(sent.objects[0]["id"])


def from_dashboard(node, *paths):
    url = urlsplit(node.process.client.call(dashboard.open_).url)
    origin = f"http://127.0.0.1:{url.port}"
    with httpx.Client(base_url=origin, headers={"host": url.netloc}, trust_env=False) as web:
        cookie = web.get(url.path).headers["set-cookie"].partition(";")[0]
        return [web.get(path, headers={"cookie": cookie}, timeout=WAIT_S) for path in paths]


@pytest.mark.parametrize(
    ("way", "size_kb"), [("agent", 30), ("agent", 214), ("web", 214), ("web", 600)]
)
def test_request_describes_a_file_and_lets_the_approver_open_it(office, tmp_path, way, size_kb):
    node, url = office
    data = random.Random(size_kb).randbytes(size_kb * 1_000)
    sha256 = hashlib.sha256(data).hexdigest()
    (photo := tmp_path / "dent.jpg").write_bytes(data)
    task = send(node, f"{url}/dent.jpg" if way == "web" else "forward", photo)
    wait_until(lambda: node.process.client.call(approvals.list_) or task.info()["final"], "request")
    assert not task.info()["final"], task.info()["why"]
    (request,) = node.process.client.call(approvals.list_)

    shown = node.must("approvals", "show", request["id"]).out
    unwrapped = re.sub(r"\n\s*\| *", "", shown)
    for fact in ("dent.jpg", "image/jpeg", f"{len(data):,} bytes", sha256):
        assert fact in unwrapped, shown
    save = ("approvals", "show", request["id"], "--file", "1", "--output", str(tmp_path / "copy"))
    node.must(*save)
    assert (tmp_path / "copy").read_bytes() == data
    assert node.type(*save).code != 0, "it overwrites no file"
    for wrong in (save[:-2], (*save[:-1], ".")):
        assert "--output" in node.type(*wrong).err
    path = f"/approvals/self/{request['id']}"
    page, file, missing = from_dashboard(node, path, f"{path}/files/1", f"{path}/files/2")
    assert f'href="{path}/files/1"' in page.text
    assert (file.content, missing.status_code) == (data, 404)
    assert file.headers["content-disposition"].startswith("attachment")

    node.must("approvals", "approve", request["id"])
    assert task.result(wait_s=WAIT_S) == sha256
    assert from_dashboard(node, f"{path}/files/1")[0].status_code == 404


def test_reference_with_a_false_size_asks_nobody(office, tmp_path):
    node, _ = office
    (photo := tmp_path / "dent.jpg").write_bytes(bytes(100_000))
    task = send(node, "understated", photo)
    wait_until(lambda: node.process.client.call(approvals.list_) or task.info()["final"], "the end")
    assert not node.process.client.call(approvals.list_)
    assert "has no such file" in str(task.info())
