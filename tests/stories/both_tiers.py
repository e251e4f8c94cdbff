"""A node that has each agent twice, from one source: in WebAssembly, and in the runner."""

import os
import sys
import textwrap
import threading
from contextlib import contextmanager
from dataclasses import dataclass
from unittest import mock

from akshi_mesh.authoring.environments.resolve import update_lock
from akshi_mesh.features.approvals import operations as approvals
from testnet.processes import Testnet
from tests.environments import pip_variables, real_wheels
from tests.forks import ForkedNode
from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import obedient_model
from tests.promises.world import JSON_LOGS, WAIT_S, Node, wait_until

# These agents run their message or their entries as Python, and return its variable `out`.
_PUPPET = """
import ast, asyncio, threading, time
import akshi
from akshi import a2a, database, files, filesystem, http, inference, journal, mcp, spend

kept = []

def fault(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except akshi.Fault as refused:
        return refused.code

def pay(micros):
    return spend.charge(akshi.Charge(micros, "EUR", "ledger", "shop"))

def run(text, names):
    return eval(compile(text, "<task>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
"""
_SYNC = """
def answer(task):
    names = globals() | {"task": task}
    for text in [entry.text for entry in task.entries] or [task.parts[0]["text"]]:
        run(text, names)
    return {"out": names.get("out")}
"""
_ASYNC = """
async def answer(task):
    names = globals() | {"task": task}
    await run(task.parts[0]["text"], names)
    return {"out": names.get("out")}
"""
_TYPED = """
import akshi, dataclasses

@dataclasses.dataclass
class Order:
    count: int

@akshi.typed
def answer(order: Order) -> Order:
    return Order(count=2 * order.count)
"""
_MODEL = """
try:
    import pydantic
    Order = pydantic.create_model("Order", count=(int, ...))
except ImportError:
    pass

@akshi.typed"""
_MCP_SERVER = """
import json, sys

for request in map(json.loads, sys.stdin):
    given = request.get("params", {})
    about = {"capabilities": {"tools": {}}, "serverInfo": {"name": "echo", "version": "1"}}
    result = {
        "initialize": {"protocolVersion": given.get("protocolVersion"), **about},
        "tools/list": {"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]},
        "tools/call": {"content": [{"type": "text", **given.get("arguments", {})}]},
    }.get(request["method"])
    reply = {"result": result} if result else {"error": {"code": -32601, "message": "unknown"}}
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **reply}), flush=True)
"""
# A node with a lower call limit, whose audit log cannot store the records of one URL.
_NODE = """
from akshi_mesh.program.main import main
from akshi_mesh.storage.audit_log import AuditLog, AuditUnavailable
from sandbox.agents import attempt

def append(log, values, real=AuditLog._append, **options):
    if "/a/unaudited" in str(values):
        raise AuditUnavailable(why="disk full")
    real(log, values, **options)

AuditLog._append = append
attempt.CALLS_PER_TASK_MAX = 1_000
raise SystemExit(main())
"""
_AGENT = """
[[agents]]
name = "{name}{tier}"
source = "{at}/{source}.py"
tier = {tier}
limits.memory_mb = 512
"""
_WEB_AND_FILES = """
capabilities.http_fetch = true
capabilities.filesystem = true
endpoints.allowed = ["private {site}/a"]
filesystem.allowed = ["{at}/notes"]
"""
_OTHERS = ("inference", "journal", "database", "a2a", "mcp", "spend")
_EVERYTHING = (
    _WEB_AND_FILES
    + "".join(f"capabilities.{name} = true\n" for name in _OTHERS)
    + """
labels = false
peers.allowed = ["self/typed*", "self/bare*"]
journals = {{ allowed = ["inbox{tier}", "board{tier}", "orders{tier}"], \
writable = ["board{tier}", "orders{tier}"] }}
approval = {{ spend = false, http_fetch = false }}
spend = {{ daily = "1.00EUR", rails = ["ledger"] }}
mcp_servers = [{{ name = "tools", argv = ["{python}", "-IS", "{at}/mcp.py"], \
read = ["{at}/mcp.py"], tools = ["echo"] }}]
"""
)
_STRICT = """
capabilities.journal = true
rates.journal = "1/d"
approval = {{ http_fetch = true, filesystem = {{ timeout_s = 1 }} }}
"""
_AGENTS = {
    "plain": ("plain", _EVERYTHING),
    "async": ("coroutine", _EVERYTHING),
    "strict": ("plain", _WEB_AND_FILES + _STRICT),
    "labeled": ("plain", _WEB_AND_FILES + 'labels.public = ["{site}"]\n'),
    "bare": ("early", "limits.fuel = 1_000_000_000\n"),
    "typed": ("typed", ""),
    "model": ("model/agent", ""),
}


class _Site(QuietHandler):
    def do_POST(self):
        body = self.read_body()
        self.server.paths.append(self.path)
        if self.path == "/a/drop":
            return
        if self.path == "/a/meet":
            self.server.three.wait(WAIT_S)
        is_down = self.path == "/a/down" and self.server.is_down
        self.send_body(503 if is_down else 200, body)

    do_GET = do_POST


@dataclass
class Tier:
    number: int
    node: Node
    site: LoopbackServer
    model: LoopbackServer

    @property
    def client(self):
        return self.node.process.client

    def own(self, name):
        """Return the name of this tier's agent or journal."""
        return f"{name}{self.number}"

    def wait_logged(self, start):
        def lines():
            events = self.node.events("agent.said", agent=self.own("plain"))
            return [event for event in events if event["text"].startswith(start)]

        wait_until(lines, f"log line {start}")
        return lines()[-1]

    def filled(self, code):
        code = textwrap.dedent(code).replace("TIER", str(self.number))
        return code.replace("SITE", f"'http://127.0.0.1:{self.site.server_port}'")

    def send(self, code, agent="plain", **options):
        return self.client.send(f"self/{agent}{self.number}", self.filled(code), **options)

    def run(self, code, agent="plain", **options):
        return out_of(self.send(code, agent, **options))

    def pending_approvals(self):
        return list(self.client.call(approvals.list_, state="pending"))

    def decide(self, decision):
        wait_until(self.pending_approvals, "approval request")
        (request,) = self.pending_approvals()
        hashes = [bytes.fromhex(request["hash"])]
        self.client.call(approvals.answer, [request["id"]], hashes=hashes, decision=decision)


def out_of(task):
    return task.result(returns=dict, wait_s=WAIT_S)["out"]


def wait_question(task, text):
    wait_until(
        lambda: task.info()["final"] or text in str(task.info()["question"]), f"question {text}"
    )
    assert not task.info()["final"], task.info()


@contextmanager
def running_tiers(at):
    with (
        LoopbackServer(_Site) as site,
        obedient_model() as model,
        mock.patch.dict(os.environ, pip_variables(real_wheels())),
    ):
        site.paths = []
        site.three = threading.Barrier(3)
        config = f'{JSON_LOGS}log_level = "debug"\n'  # for `agent.said`
        config += model.route + _write_agents(at, site.url)
        node = Node(ForkedNode.create("ann", at / "ann", config))
        node.process.command = (sys.executable, "-I", "-c", _NODE)
        with Testnet([node.process]).running():
            node.wait_agents_ready()
            yield {number: Tier(number, node, site, model) for number in (1, 2)}


def _write_agents(at, site):
    (at / "notes").mkdir()
    (at / "model").mkdir()
    for name, text in {
        "plain.py": _PUPPET + _SYNC,
        "early.py": _PUPPET + _SYNC + "at_import = fault(akshi.task.now)",
        "coroutine.py": _PUPPET + _ASYNC,
        "typed.py": _TYPED,
        "model/agent.py": _TYPED.replace("@akshi.typed", _MODEL),
        "model/requirements.txt": "pydantic",
        "mcp.py": _MCP_SERVER,
        "notes/rent.txt": "rent 940",
        "notes/long.txt": "line\n" * 300_000,
    }.items():
        (at / name).write_text(text)
    update_lock(at / "model/agent.py")
    config = ""
    for tier in (1, 2):
        facts = {"at": at, "site": site, "tier": tier, "python": sys._base_executable}
        config += f'[[journals]]\nname = "inbox{tier}"\n[[journals]]\nname = "board{tier}"\n'
        config += f'[[journals]]\nname = "orders{tier}"\n'
        for name, (source, rest) in _AGENTS.items():
            config += (_AGENT + rest).format(name=name, source=source, **facts)
    return config
