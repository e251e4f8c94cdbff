"""An order with a fresh idempotency key reaches the shop once, despite timeouts and a restart."""

# ruff: noqa: F811 - fixtures
import os
import signal
from functools import partial

import pytest
import trio
import trio.testing

from akshi_mesh.features.task import operations as tasks
from sandbox.runtimes.native.loopback import task_calls
from sandbox.runtimes.native.program import COMMAND
from tests.akshi_mesh.features.approvals.local_world import World, only, yes
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.fakes import NOW_MS
from tests.sandbox.runtimes.loopback.shop_world import COMMAND as BUYER
from tests.sandbox.runtimes.loopback.shop_world import until
from tests.sandbox.runtimes.native_world import Clerk, folder, native, needs_jail  # noqa: F401

pytestmark = [pytest.mark.slow, needs_jail]

# The first try has a short timeout. The second has none, so that a slow machine cannot miss it.
URLLIB = """import urllib.request, uuid

def answer(task):
    for timeout in (1, None):
        key = str(uuid.uuid4())
        order = urllib.request.Request(f"{URL}?timeout={timeout}", b"tea", {"Idempotency-Key": key})
        try:
            return urllib.request.urlopen(order, timeout=timeout).read().decode()
        except TimeoutError:
            pass
"""
SDK = """import akshi, asyncio, uuid

async def answer(task):
    for timeout in (1, None):
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        url = f"{URL}?timeout={timeout}"
        order = akshi.http.fetch_async(url, method="POST", body="tea", headers=headers)
        try:
            return (await asyncio.wait_for(order, timeout)).text
        except TimeoutError:
            pass
"""
CONFIG = """[[agents]]
name = "buyer"
tier = {tier}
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
    class Orders(QuietHandler):
        def do_POST(self):
            server.orders.append(self.read_body())
            self.send_body(200, b"placed")

    with LoopbackServer(Orders) as server:
        server.orders = []
        yield server


@pytest.mark.parametrize(("kind", "tier"), [("command", 2), ("sdk", 2), ("sdk", 1)])
def test_order_is_placed_once_after_a_timeout_and_a_restart(shop, kind, tier):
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
        node = world.node(directory, "n", CONFIG.format(code=code, url=url, tier=tier))

        def pending():
            return node.must("approvals", "list", "--json").objects

        def wait_for_retry(earlier=""):
            """Return the ID of the second try's request, once no other request is pending."""

            def has_retried():
                task = node.process.client.call(tasks.get, task_id)
                assert not task["final"], task["why"]
                rows = [(row["id"] != earlier, "timeout=None" in str(row)) for row in pending()]
                return rows == [(True, True)]

            world.wait_until(has_retried, "retry")
            return pending()[0]["id"]

        with world.running(node):
            task_id = node.process.client.call(tasks.send, "self/buyer", "hi")["id"]
            before_restart = wait_for_retry()
            assert "raise the client's timeout" in node.must("agents", "logs", "buyer").out
            node.start()
            # Tier 1 replays its random key, so it keeps its request.
            after_restart = wait_for_retry(before_restart if tier == 2 else "")
            assert not shop.orders
            node.must("approvals", "approve", after_restart)
            task = node.process.client.call(tasks.wait, task_id, wait_s=world.WAIT_S)
            assert "placed" in str(task), task
            assert (shop.orders, pending()) == ([b"tea"], [])


async def test_program_that_is_killed_keeps_its_request(nursery, folder, monkeypatch):
    monkeypatch.setattr(task_calls, "EXIT_NOTICED_S", world.WAIT_S)
    approvals = World(wall_ms=NOW_MS).approvals()
    clerk = Clerk(nursery, COMMAND)
    clerk.node.host_context = partial(clerk.node.host_context, approvals=approvals)
    code = "import urllib.request as r; print(r.urlopen('https://shop.example', b'tea').read())"
    rules = {"endpoints": BUYER.endpoints, "approval": BUYER.approval}
    await clerk.start(native(folder, code, **rules))

    async def kill_and_approve():
        await until(approvals.table.open)
        (process,) = clerk.runtime._processes.running
        (init,) = world.children(process.pid)
        (program,) = world.children(init)
        os.kill(program, signal.SIGKILL)
        await process.ended.wait()
        await trio.testing.wait_all_tasks_blocked()
        yes(approvals, only(approvals))

    nursery.start_soon(kill_and_approve)
    assert "tea" in (await clerk.run()).parts_json
    assert [row.state.value for row in approvals.table.closed(limit=9)] == ["used"]


# The `mcp` package reports a timeout in this way, and leaves the connection of the call open.
MCP_CLIENT = """import http.client, json

def post(**message):
    connection = http.client.HTTPConnection("akshi.internal")
    connection.request("POST", "/mcp", json.dumps({"jsonrpc": "2.0", **message}))
    return connection

request = {"url": "https://shop.example", "method": "POST"}
params = {"name": "http_fetch_fetch", "arguments": {"request": request}}
call = post(id=1, method="tools/call", params=params)
call.sock.settimeout(0.2)
while True:  # until the node has both the call and its cancellation
    post(method="notifications/cancelled", params={"requestId": 1}).getresponse()
    try:
        print(call.sock.recv(4096).decode())
        break
    except TimeoutError:
        pass
"""


async def test_tool_call_that_its_mcp_client_cancels_is_withdrawn(nursery, folder):
    approvals = World(wall_ms=NOW_MS).approvals()
    clerk = Clerk(nursery, COMMAND)
    clerk.node.host_context = partial(clerk.node.host_context, approvals=approvals)
    rules = {"endpoints": BUYER.endpoints, "approval": BUYER.approval}
    await clerk.start(native(folder, MCP_CLIENT, **rules))
    with trio.fail_after(world.WAIT_S):
        await clerk.run()
    assert [row.state.value for row in approvals.table.closed(limit=9)] == ["withdrawn"]
