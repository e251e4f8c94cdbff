"""A restored node warns before its owner approves a call that it may have made already."""

import shutil
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow

BUYER = """
import akshi

def answer(task):
    akshi.http.fetch(task.text, method="POST", body="1")
    if task.text.endswith("tea"):
        akshi.a2a.wait([akshi.a2a.send("self/helper", task.text.replace("tea", "milk"))], 120_000)
    return "ordered"
"""
WARNING = "restored from a backup"


class Shop(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.server.orders.append(self.path)
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def shop():
    with HTTPServer(("127.0.0.1", 0), Shop) as server:
        server.orders = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def approve(node, item):
    """Approve the request for `item`, and return what `approvals show` and `list` printed."""

    def pending():
        infos = node.process.client.call(approvals.list_, state="pending")
        return [info for info in infos if item in info["target"]]

    wait_until(pending, f"request for {item}")
    (info,) = pending()
    printed = [node.must("approvals", *words).out for words in (["show", info["id"]], ["list"])]
    node.must("approvals", "approve", info["id"], "--yes")
    return printed


def test_requests_of_a_restored_task_and_its_subtask_say_so(shop, tmp_path, monkeypatch):
    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    url = f"http://127.0.0.1:{shop.server_port}"
    with world.directory() as at:
        (at / "buyer.py").write_text(BUYER)
        rules = f'endpoints.allowed = ["private {url}"]\napproval.http_fetch = true'
        options = {"capabilities": ["http_fetch", "a2a"], "peers": ["self/*"], "settings": rules}
        agents = [world.agent(name, at / "buyer.py", **options) for name in ("buyer", "helper")]
        with world.running(node := world.node(at, "office", "".join(agents))):

            def with_passphrase(command):
                with monkeypatch.context() as patch:
                    patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
                    node.must(command, str(tmp_path / "backup"))

            task = node.process.client.send("self/buyer", f"{url}/tea")
            wait_until(lambda: node.process.client.call(approvals.list_), "request")
            with_passphrase("backup")
            assert WARNING not in str(approve(node, "tea") + approve(node, "milk"))
            assert task.result(wait_s=WAIT_S) == "ordered"
            assert shop.orders == ["/tea", "/milk"]

            node.process.kill()
            shutil.rmtree(node.home)
            with_passphrase("restore")
            node.start(listen=node.address)

            printed = approve(node, "tea")  # the request in the backup
            node.must("task", "resume", task.id)
            # The restore has moved the agent's source, which voids that approval.
            printed += approve(node, "tea") + approve(node, "milk")
            assert all(WARNING in text for text in printed)
            assert node.process.client.task(task.id).result(wait_s=WAIT_S) == "ordered"

            node.process.client.send("self/buyer", f"{url}/tea")
            assert WARNING not in str(approve(node, "tea"))
