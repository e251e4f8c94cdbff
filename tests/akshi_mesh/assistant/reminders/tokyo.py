"""An assistant that sets reminders through the gate, on a node with a controlled clock."""

from types import SimpleNamespace

from akshi_mesh.assistant.reminders.changes import ScheduleChanges
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import NodeState
from sandbox.gate import Request, decide
from sandbox.rules.labels import CLEAN, Label, LabelRules
from tests.akshi_mesh.features.schedule.owner import LAPTOP, TASK, agents_port
from tests.akshi_mesh.features.schedule.world import Node

WEB = Label.from_outside("https://a.example")
AGENT = AgentSpec(
    "assistant",
    "",
    frozenset({Capability.INFERENCE}),
    timezone="UTC",
    labels=LabelRules(),
)


class Assistant:
    """An agent in Tokyo, where it is Friday 2027-01-15 17:00."""

    def __init__(self, *, is_owner=True):
        self.node = Node()
        self.node.devices.add(LAPTOP.public_key)
        self.confirmed = []
        self.port = agents_port(
            self.node, is_owner=is_owner, confirm=lambda _task, text, _: self.confirmed.append(text)
        )
        self.changes = ScheduleChanges(self.port, None)
        self.ports = SimpleNamespace(
            schedules=self.port, schedule_changes=self.changes, labels=None
        )
        self.context = SimpleNamespace(task=TASK, agent=AGENT, ports=self.ports)

    def add(self, text, when, kind="remind", label=CLEAN):
        return self.port.add(TASK, ScheduleRequest(kind, text, when, "", is_brief=True), label)

    def change(self, words, when=None, label=CLEAN):
        target = self.changes.search("assistant", words, when).target
        return self.changes.change(TASK, words, when, target=target, label=label)

    def listed(self):
        return self.changes.overview("assistant").stored

    def wait(self, seconds):
        self.node.passes(seconds)
        self.node.poll()

    def verdict(self, call, label=CLEAN, task=TASK):
        preview = call.preview("assistant", self.ports)
        state = NodeState(
            "me",
            {}.get,
            risks=RISKS,
            label=label,
            exit=call.flow(AGENT, self.context).exit,
            target=preview.target,
            fields=preview.fields,
            problem=call.problem(task, AGENT, self.ports),
        )
        return decide(AGENT, Request(0, type(call), call, b""), state)
