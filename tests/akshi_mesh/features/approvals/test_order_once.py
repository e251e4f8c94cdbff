"""An order with a fresh idempotency key reaches the shop once, despite timeouts and a restart."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow, needs_jail]

# The first try has a short timeout. The second has none, so that a slow machine cannot miss it.
URLLIB = """import urllib.request, uuid

def answer(task):
    for timeout in (1, None):
        key = str(uuid.uuid4())
        order = urllib.request.Request(URL, b"tea", {"Idempotency-Key": key})
        try:
            return urllib.request.urlopen(order, timeout=timeout).read().decode()
        except TimeoutError:
            pass
"""
SDK = """import akshi, asyncio, uuid

async def answer(task):
    for timeout in (1, None):
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        order = akshi.http.fetch_async(URL, method="POST", body="tea", headers=headers)
        try:
            return (await asyncio.wait_for(order, timeout)).text
        except TimeoutError:
            pass
"""
CONFIG = """[[agents]]
name = "buyer"
tier = 2
{code}
[agents.capabilities]
http_fetch = true
[agents.endpoints]
allowed = ["private POST {url}"]
[agents.approval]
http_fetch = {{ when = "always", timeout_s = 3600 }}
"""


@pytest.fixture
def shop():
    class Orders(BaseHTTPRequestHandler):
        def do_POST(self):
            server.orders.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.send_header("content-length", "6")
            self.end_headers()
            self.wfile.write(b"placed")

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Orders) as server:
        server.orders = []
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("kind", ["command", "sdk"])
def test_order_is_placed_once_after_a_timeout_and_a_restart(shop, kind):
    url = f"http://127.0.0.1:{shop.server_port}/orders"
    with world.directory() as directory:
        source = directory / "code" / "buyer.py"
        source.parent.mkdir()
        if kind == "command":
            source.write_text(f"URL = {url!r}\n{URLLIB}\nprint(answer(None), end='')\n")
            code = f'source = "{source.parent}"\ncommand = ["python3", "buyer.py"]'
        else:
            source.write_text(f"URL = {url!r}\n{SDK}")
            code = f'source = "{source}"'
        node = world.node(directory, "n", CONFIG.format(code=code, url=url))

        def pending():
            return [row["id"] for row in node.must("approvals", "list", "--json").objects]

        def wait_for_retry():
            def has_retried():
                task = node.process.client.call(tasks.get, task_id)
                assert not task["final"], task["why"]
                return len(asked) + 2 == len(seen()) and pending() == seen()[-1:]

            world.wait_until(has_retried, "retry")
            asked[:] = seen()

        def seen():
            events = (event["approval"] for event in node.events("approval.asked"))
            return list(dict.fromkeys([*asked, *events]))

        asked = []
        with world.running(node):
            task_id = node.process.client.call(tasks.send, "self/buyer", "hi")["id"]
            wait_for_retry()
            assert "raise the client's timeout" in node.must("agents", "logs", "buyer").out
            node.start()
            wait_for_retry()
            assert not shop.orders
            for approval in pending():
                node.must("approvals", "approve", approval)
            task = node.process.client.call(tasks.wait, task_id, wait_s=world.WAIT_S)
            assert "placed" in str(task), task
            assert (shop.orders, pending()) == ([b"tea"], [])
