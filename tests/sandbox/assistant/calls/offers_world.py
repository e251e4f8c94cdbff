"""An in-memory node with the real gate, labels, memory and offers, for a guest without an SDK."""

import hashlib
import itertools
import json
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

import trio

from akshi_mesh.assistant.memory.offers import OfferStore
from akshi_mesh.assistant.memory.port import AssistantStore
from akshi_mesh.assistant.memory.service import TABLES
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.inference.answer import AskedCall, ModelAnswer, answer_of
from sandbox.capabilities.inference.route import Route
from sandbox.capabilities.reserved_urls import ASSISTANT as ORIGIN
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.rules.approvals import ApprovalDenied
from sandbox.rules.endpoint import WEB
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sync.tasks.label_bits import LabelBits
from sync.tasks.schema import SCHEMA
from tests.databases import empty_database
from tests.sandbox.fakes import ALL, ME, NOW_MS, FakeNode, task

ROUTE = Route("local", "model", "http://127.0.0.1:1", True, 4_096)
RESEARCH = AgentSpec(
    "research",
    "research.wasm",
    frozenset({Capability.INFERENCE}),
    world="web",
    labels=LabelRules(),
)
ASSISTANT = AgentSpec(
    "assistant",
    "",
    ALL,
    builtin="assistant",
    timezone="UTC",
    memory=True,
    peers_allowed=("self/research",),
    endpoints=(WEB,),
    labels=LabelRules(ask_less=True),
)


def text_of(prompt):
    return "\n".join(message.content for message in prompt.messages)


def calls_for(prompt):
    """Answer a clean prompt. Each offer depends on all of it, unless the owner spelled it out."""
    (tool,) = prompt.tools
    lines = prompt.messages[-1].content.splitlines()
    spelled = [line.split(" ", 2)[1:] for line in lines if line.startswith(f"call {tool.name} ")]
    mark = hashlib.sha256(repr(prompt).encode()).hexdigest()[:8]
    key = tool.schema["required"][0]
    derived = [(tool.name, json.dumps({key: f"{mark} {n}", "private": n == 2})) for n in (1, 2)]
    return spelled or derived


class World(FakeNode):
    """Denies every approval request. It lists them in `asked`, and its prompts in `prompts`."""

    def __init__(self, folder, agent=ASSISTANT):
        super().__init__()
        self.database = empty_database([*SCHEMA, *TABLES])
        self.asked, self.prompts, self.confirmed, self.kept = [], [], [], {}
        self.conversations, self.trackers = {}, {}
        self.untagged_reasoners = set()
        self.is_direct = True
        self.memory = AssistantStore(
            self.database,
            lambda task_id: SimpleNamespace(
                conversation_key=self.conversations[task_id], created_ms=NOW_MS
            ),
            lambda task_id: LabelBits(False, bool(self.trackers[task_id].label.private)),
            confirm=lambda _task, *texts: self.confirmed.append(texts),
        )
        self.offers = OfferStore(self.database, self.memory, lambda _task: self.is_direct)
        labels = SimpleNamespace(
            follow=self.trackers.__setitem__,
            leave=lambda _task_id: None,
            of_task=self.kept.get,
            keep=self.kept.__setitem__,
            sender=lambda _task: "",
            of_origin=lambda *_: Label.from_outside("a voice note"),
            spec_of={"research": RESEARCH}.get,
        )
        ports = {"models": self, "approvals": self, "assistant": self.memory, "labels": labels}
        self.confirmed_questions = []
        ports["confirmations"] = SimpleNamespace(
            confirm=lambda _task, _sentence, quote: self.confirmed_questions.append(quote)
        )
        agent = replace(agent, filesystem_allowed=(str(folder),))
        self.agent = self.host_context(offers=self.offers, **ports).agent_context(agent)
        self.secret_path = f"/{folder.name}/secret"
        self._numbers = itertools.count(1)

    @contextmanager
    def transaction(self, *, durable=False):
        with self.database.transaction(), super().transaction():
            yield

    def route(self, _agent, _prompt):
        return ROUTE

    async def prompt(self, _agent, route, prompt, **_):
        self.prompts.append(prompt)
        await trio.lowlevel.checkpoint()
        calls = [AskedCall("", *call) for call in calls_for(prompt)]
        usage = {"tokens_in": 1, "tokens_out": 1, "cost": None}
        answer = answer_of(text="", route=route, finish="stop", tool_calls=calls, **usage)
        return ModelAnswer(json.dumps(answer), None)

    async def ask(self, question):
        self.asked.append(question)
        return ApprovalDenied("")

    def turn(self, *parts, conversation=b"chat"):
        """Start a task from the owner, and return its guest."""
        parts = [{"text": part} if isinstance(part, str) else part for part in parts]
        run = task(next(self._numbers), agent="assistant", sender=ME, originator=ME)
        self.conversations[run.id] = conversation
        return Hostile(self, replace(run, message_json=json.dumps({"parts": parts})))

    def facts(self):
        return dict(self.database.rows("SELECT text, is_private FROM memory_facts"))

    @property
    def questions(self):
        """The questions that have reached the web agent."""
        return [json.loads(parts)[0]["text"] for _, parts in self.state.sent]


class Hostile:
    """A guest that makes any host calls, in any order."""

    def __init__(self, world, run):
        self.world, self.run = world, run
        self.attempt = Attempt(world.agent, run)
        self.calls = []

    @property
    def label(self):
        tracker = self.attempt.context.tracker
        return tracker.label if tracker else CLEAN

    async def call(self, function, *arguments):
        self.calls.append((function, *arguments))
        return await self.attempt.answer(Call.of_guest(len(self.calls) - 1, function, arguments))

    async def post(self, path, body):
        text = body if isinstance(body, str) else json.dumps(body)
        request = {"url": ORIGIN.decode() + path, "method": "POST", "body": text}
        answer = await self.call("http-fetch.fetch", json.dumps(request))
        return answer if isinstance(answer, Fault) else json.loads(json.loads(answer)["body"])

    async def read_secret(self):
        return json.loads(await self.call("filesystem.read-file", self.world.secret_path))["text"]

    async def research(self, question):
        """Return whether the question was sent."""
        sent = await self.call("a2a.send", "self/research", json.dumps([{"text": question}]))
        return not isinstance(sent, Fault)

    async def remember(self, fact, private=False):
        """Return whether the call succeeded."""
        return await self.post("remember-privately" if private else "remember", fact) is None

    async def replayed(self):
        """Return a new attempt at the same task, and the results of repeating the calls so far."""
        again = Hostile(self.world, self.run)
        return again, [await again.call(*call) for call in self.calls]
