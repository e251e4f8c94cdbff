"""With `ask_less`, which changes to schedules need no approval, and how they are undone."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.reminders.changes import ScheduleChanges
from akshi_mesh.assistant.turn_changes import TABLES, TurnLog
from akshi_mesh.assistant.undoable_turns import UndoableTurns
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.errors import MalformedInput
from sandbox.rules.labels import CLEAN, Label, LabelRules
from tests.akshi_mesh.features.schedule.owner import LAPTOP, TASK, agents_port, texts
from tests.akshi_mesh.features.schedule.world import Node

WEB = Label.from_outside("https://a.example")
AGENT = AgentSpec("assistant", "", labels=LabelRules(ask_less=True))
TURN = replace(TASK, id=b"u" * 32, is_attended=True)
LATER = replace(TURN, id=b"v" * 32)
HOUR_S = 3_600


class Assistant:
    """An agent in Tokyo, where it is Friday 17:00. Its tasks have read a web page."""

    def __init__(self):
        self.node = Node()
        self.node.devices.add(LAPTOP.public_key)
        self.node.database.create(TABLES)
        self.confirmed = []
        ports = SimpleNamespace(labels=SimpleNamespace(current=lambda _: WEB), confirmations=self)
        log = TurnLog(self.node.database)
        self.turns = UndoableTurns(log, ports, lambda: [AGENT], lambda _: None)
        self.port = agents_port(self.node, turns=self.turns)
        self.changes = ScheduleChanges(self.port, None)

    def confirm_undoable(self, _task_id, change):
        self.confirmed.append(change.whole)

    def add(self, text, when, kind="remind", task=TASK):
        self.port.add(task, ScheduleRequest(kind, text, when, ""), CLEAN, "https://b.example")

    def change(self, words, when=None, task=TURN):
        target = self.changes.search("assistant", words, when).target
        self.changes.change(task, words, when, target=target, label=WEB)

    def undo(self):
        with self.node.database.transaction():
            for change in reversed(self.turns.log.of_task("assistant", TURN.id)):
                self.port.undo.revert(change.schedule)

    def rows(self):
        tables = ("stored_schedules", "schedule_outcomes")
        return [self.node.database.rows(f"SELECT * FROM {table}") for table in tables]

    def wait(self, seconds):
        self.node.passes(seconds)
        self.node.poll()


@pytest.fixture
def agent():
    return Assistant()


@pytest.mark.parametrize(
    ("kind", "old", "new", "is_covered"),
    [
        ("remind", "in 61 minutes", None, True),
        ("run", "in 2 hours", None, True),
        ("remind", "in 2 hours", "in 61 minutes", True),
        ("remind", "in 60 minutes", None, False),
        ("remind", "in 60 minutes", "in 2 hours", False),
        ("remind", "in 2 hours", "in 60 minutes", False),
        ("remind", "every day at 9:00", "every 10 minutes", False),
        ("remind", "in 2 hours", "whenever", False),
        ("run", "in 2 hours", "in 3 hours", False),
    ],
)
def test_which_changes_are_covered(agent, kind, old, new, is_covered):
    agent.add("Dentist", old, kind)
    assert agent.changes.can_undo(TURN, "dentist", new) == is_covered
    assert not agent.changes.can_undo(TASK, "dentist", new)
    assert not agent.changes.can_undo(TURN, "plumber", new)
    if new is None:
        assert agent.port.can_undo_cancel(TURN, "assistant/r1") == is_covered


def test_turn_may_change_five_schedules(agent):
    agent.add("Dentist", "in 2 days")
    for days in range(3, 8):
        assert agent.changes.can_undo(TURN, "dentist", f"in {days} days")
        agent.change("dentist", f"in {days} days")
    assert not agent.changes.can_undo(TURN, "dentist", None)
    assert agent.changes.can_undo(LATER, "dentist", None)


def test_undo_restores_every_column_and_removes_what_was_added(agent):
    agent.add("Dentist\nat noon", "in 2 days")
    agent.add("Prices", "every day at 9:00", "watch")
    with agent.node.database.transaction():
        agent.node.database.execute(
            "INSERT INTO schedule_outcomes VALUES ('assistant/r2', x'01', 2)"
        )
    before = agent.rows()
    agent.change("dentist", "in 3 days")
    agent.change("dentist")
    agent.change("prices")
    agent.add("Pay Eve", "in 1 day", task=TURN)
    moved, *others = agent.confirmed[2:]
    assert [line[:5] for line in moved.split("\n")] == ["Denti", "at no", "- Sun", "+ Mon"]
    assert others == ["Dentist\nat noon", "Prices", "Pay Eve"]
    agent.undo()
    assert agent.rows() == before


@pytest.mark.parametrize("when", [None, "in 2 days"])
def test_reminder_that_fell_due_meanwhile_fires(agent, when):
    agent.add("Dentist", "in 2 hours")
    agent.change("dentist", when)
    agent.wait(3 * HOUR_S)
    assert not texts(agent.node)
    agent.undo()
    agent.wait(1)
    assert [text[:17] for text in texts(agent.node)] == ["Reminder: Dentist"]


def test_added_reminder_that_has_fired_does_not_prevent_the_undo(agent):
    agent.add("Dentist", "in 2 days")
    before = agent.rows()
    agent.change("dentist")
    agent.add("Now", "in 1 minute", task=TURN)
    agent.wait(120)
    agent.undo()
    assert agent.rows() == before


def test_repeating_reminder_that_ran_at_its_new_time_is_not_repeated(agent):
    agent.add("Pills", "every day at 19:00")
    agent.change("pills", "20:00")
    agent.wait(3 * HOUR_S)
    agent.undo()
    agent.wait(1)
    assert len(texts(agent.node)) == 1
    agent.wait(23 * HOUR_S)
    assert len(texts(agent.node)) == 2


@pytest.mark.parametrize(("when", "why"), [("in 5 days", "moved since"), (None, "canceled since")])
def test_later_change_to_the_schedule_prevents_the_undo(agent, when, why):
    agent.add("Dentist", "in 2 days")
    agent.change("dentist", "in 3 days")
    agent.change("dentist", when, LATER)
    with pytest.raises(MalformedInput, match=why):
        agent.undo()


def test_job_of_a_removed_device_does_not_return(agent):
    agent.add("Briefing", "in 2 days", "run")
    agent.change("briefing")
    agent.node.devices.clear()
    with pytest.raises(MalformedInput, match="no longer one of your devices"):
        agent.undo()
    assert agent.rows() == [[], []]
