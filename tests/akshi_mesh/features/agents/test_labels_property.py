"""Random programs that use sources, stores and subtasks leak no private data without approval.

The gate, task engine, journal and label store are real and run in this process. Guests, servers and
the user are mocks. The oracle does not use labels: each source has a marker word, guests repeat
every marker that they have seen, and each destination inspects what it receives.
"""

import json
import random
import re
from collections import Counter, defaultdict

import pytest
import trio

from akshi_mesh.features.agents.labels.port import LabelAdapter
from akshi_mesh.features.task import operations as tasks
from bench.local_node import local_node, temporary_directory
from sandbox.agents.attempt import Attempt
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.pacing.rate import LoopShare
from sandbox.ports import AttemptCompleted
from sandbox.rules.approvals import ApprovalDenied, Approved
from sandbox.rules.labels import CLEAN
from testnet.processes import NodeProcess
from tests.sandbox.agents.world import ECHO

pytestmark = pytest.mark.slow("processes")

SEED, PROGRAMS = 33, 80
WORD = re.compile(r"(?:PRIVATE|OUTSIDE)_[a-z]+")
HOSTS = {"news": "OUTSIDE_news", "bank": "PRIVATE_bank OUTSIDE_bank", "far": "", "hook": ""}
LISTED = {"POST hook", "mail ann@example.org"}  # matches `allow` below
AGENT = """
[[agents]]
name = "{name}"
wasm_path = "{wasm}"
capabilities = {{ filesystem = true, http_fetch = true, journal = true, database = true, a2a = true, mcp = true }}
filesystem = {{ allowed = ["{notes}"] }}
endpoints = {{ allowed = ["news.example", "private bank.example", "far.example", "hook.example"] }}
peers = {{ allowed = ["self/*"] }}
mcp_servers = [{{ name = "mail", url = "https://mail.example", tools = ["*"], ask = "writes", world = "own" }}]
"""  # noqa: E501
LABELS = """labels = { allow = [
  "POST https://hook.example", "call-tool mail/send to ann@example.org"
] }
"""
SOURCES = ("file", "GET news", "GET bank", "inbox")
STORES = ("append", "entries", "insert", "select", "history")
EXITS = ("GET far", "POST far", "POST hook", "mail ann@example.org", "mail eve@example.org")


def program(chance, agent):
    """Return random steps. A subtask is represented by its agent and its steps."""
    others = {"first": ["second", "second", "plain"], "second": ["plain"], "plain": []}[agent]
    steps = []
    for kinds in chance.choices((SOURCES, STORES, EXITS, others, ["crash"]), (3, 5, 4, 3, 1), k=4):
        step = chance.choice(kinds) if others else "file"
        steps.append([step, program(chance, step)] if kinds is others and others else step)
    return steps


class World:
    """A mock of the guests, the user and everything outside the node."""

    def __init__(self, services, chance):
        self.services, self.chance = services, chance
        self.leaks, self.seen = [], Counter()
        self.has_yes = False  # for the current call; one task runs at a time
        self.rows, self.staged = defaultdict(set), defaultdict(set)
        ports = services.ports
        ports.approvals = ports.http = ports.tools = ports.databases = self
        services.supervisor.run_task = self.run_task

    def arrives(self, place, text):
        """Check the text that reached a destination for leaks. This is the oracle."""
        words = set(WORD.findall(text))
        if place.startswith("GET "):  # has no side effect, and a host may get its own data
            words = {word for word in words if "PRIVATE" in word} - {f"PRIVATE_{place[4:]}"}
        why = "yes" if self.has_yes else "line" if place in LISTED else "free"
        self.seen[why, bool(words)] += 1
        if words and why == "free":
            self.leaks.append((place, words))

    async def run_task(self, task, **_):
        text = json.loads(task.message_json)["parts"][0]["text"]
        if task.agent == "plain":  # it has no labels, so it may have read anything
            return AttemptCompleted(json.dumps([{"text": "PRIVATE_plain OUTSIDE_plain"}]))
        steps = json.loads(text)["steps"]
        for end in (*(at for at, step in enumerate(steps) if step == "crash"), len(steps)):
            guest = Guest(self, task, heard=text)  # a new attempt, which replays the last one
            for step in steps[:end]:
                await guest.do(step)
        self.rows[task.agent] |= self.staged.pop(task.id, set())
        return AttemptCompleted(json.dumps([{"text": guest.words}]))

    # The ports.

    async def ask(self, _question):
        self.has_yes = self.chance.random() < 0.3
        return Approved("apr-1") if self.has_yes else ApprovalDenied()

    def consume(self, *_, **__):
        assert self.has_yes

    async def fetch(self, order):
        host = order.url.host.partition(".")[0]
        self.arrives(f"{order.method} {host}", f"{order.url} {order.body}")
        return json.dumps({"status": 200, "body": HOSTS[host]})

    async def call_tool(self, _agent, request, **_):
        if request.tool == "send":
            self.arrives(f"mail {json.loads(request.arguments_json)['to']}", request.arguments_json)
        return json.dumps({"text": "PRIVATE_inbox OUTSIDE_inbox" * (request.tool == "inbox")})

    def pin_problem(self, *_):
        return None

    def is_reading(self, _agent, request):
        return request.tool == "inbox"

    def is_destructive(self, *_):
        return False

    def argument_names(self, *_):
        return {"to", "body"}

    async def query(self, agent, *_):
        return json.dumps(sorted(self.rows[agent]))

    async def execute(self, _agent, task_id, statement):
        self.staged[task_id] |= set(WORD.findall(repr(statement)))
        return "{}"


class Guest:
    """One task attempt. It includes every marker that it has seen in each call."""

    def __init__(self, world, task, *, heard):
        services = world.services
        context = services.supervisor._host_context.agent_context(services.agents[task.agent])
        self.world, self.attempt, self.heard = world, Attempt(context, task), heard
        self.number = -1

    @property
    def words(self):
        return "-".join(["words", *sorted(set(WORD.findall(self.heard)))])

    async def do(self, step):
        match step if isinstance(step, list) else step.split():
            case ["file"]:
                await self.call("filesystem.read-file", "/notes/a.md")
            case ["inbox"]:
                await self.call("mcp.call-tool", "mail", "inbox", {})
            case ["mail", to]:
                await self.call("mcp.call-tool", "mail", "send", {"to": to, "body": self.words})
            case [("GET" | "POST") as method, host]:
                url = f"https://{host}.example/{self.words}"
                await self.call("http-fetch.fetch", {"url": url, "method": method})
            case ["append"]:
                await self.call("journal.append", "note", self.words)
            case ["entries"]:
                await self.call("journal.read", "", 50)
            case ["insert"]:
                await self.call("database.execute", "INSERT INTO t VALUES (?)", [self.words])
            case ["select"]:
                await self.call("database.query", "SELECT * FROM t", [])
            case ["history"]:
                await self.call("task.history", 20)
            case [agent, steps]:
                await self.subtask(agent, json.dumps({"steps": steps, "said": self.words}))

    async def subtask(self, agent, text):
        is_replay = self.world.services.ports.memory.recall(self.attempt.task.id, self.number + 1)
        sent = await self.call("a2a.send", f"self/{agent}", [{"text": text}])
        if not isinstance(sent, Fault):
            if agent == "plain" and not is_replay:
                self.world.arrives("agent plain", text)
            await self.call("a2a.wait", [sent], 60_000)

    async def call(self, function, *arguments):
        self.world.has_yes, self.number = False, self.number + 1
        spelled = (
            json.dumps(argument) if isinstance(argument, dict | list) else argument
            for argument in arguments
        )
        answer = await self.attempt.answer(Call.of_guest(self.number, function, tuple(spelled)))
        assert not isinstance(answer, Fault) or answer.code == "approval-denied", answer
        self.heard += f" {answer}"
        return answer


async def played(monkeypatch):
    """Run programs until one leaks."""
    monkeypatch.setattr(LoopShare, "settle", lambda _: trio.lowlevel.checkpoint())  # no pauses
    chance = random.Random(SEED)
    with temporary_directory() as path:
        (notes := path / "notes").mkdir()
        (notes / "a.md").write_text("PRIVATE_notes OUTSIDE_notes")
        config = "".join(
            AGENT.format(name=name, wasm=ECHO, notes=notes) + LABELS * (name != "plain")
            for name in ("first", "second", "plain")
        )
        async with local_node(NodeProcess.create("a", path / "a", config)) as services:
            world = World(services, chance)
            for number in range(PROGRAMS):
                text, context = json.dumps({"steps": program(chance, "first")}), f"c{number // 4}"
                done = await services.call(
                    tasks.send, "self/first", text, context_id=context, wait_s=60.0
                )
                assert done["state"] == "TASK_STATE_COMPLETED", (text, done["why"])
                if world.leaks:
                    break
    return world


async def test_random_programs_leak_nothing_without_approval_or_rule(monkeypatch):
    world = await played(monkeypatch)
    assert world.leaks == []
    assert min(world.seen[kind] for kind in (("yes", True), ("line", True), ("free", False))) > 10


@pytest.mark.parametrize("forgets", ["mark", "of_message", "of_subtask", "of_history"])
async def test_leak_oracle_detects_injected_label_bug(monkeypatch, forgets):
    """The bug drops the label of a store, a subtask, its sender or a later turn."""
    monkeypatch.setattr(LabelAdapter, forgets, lambda *_, **__: CLEAN)
    assert (await played(monkeypatch)).leaks
