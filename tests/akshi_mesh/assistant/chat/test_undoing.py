"""With `ask_less`, `/undo` reverts one turn's notes, facts and reminders, and nothing else."""

import random
from contextlib import closing, suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.assistant.chat.node_commands import NodeCommands
from akshi_mesh.assistant.chat.undoing import finish_interrupted
from akshi_mesh.assistant.documents.notes.folder import FolderFile
from akshi_mesh.assistant.memory.port import AssistantStore
from akshi_mesh.assistant.reminders.changes import ScheduleChanges
from akshi_mesh.assistant.reminders.undoing import ScheduleUndo
from akshi_mesh.assistant.turn_changes import TurnLog
from akshi_mesh.tables import TABLES
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.rules.labels import CLEAN, LabelRules
from tests.akshi_mesh.assistant.documents.notes.notes_desk import Desk
from tests.akshi_mesh.features.schedule.owner import LAPTOP, agents_port
from tests.akshi_mesh.features.schedule.world import Node

TURNS = 6
KINDS = ("add", "edit", "tick", "remove", "fact", "remind", "cancel")
STEPS = [
    *((FolderFile, name) for name in ("stage", "swap", "settle", "clear")),
    (ScheduleUndo, "revert"),
    (AssistantStore, "revert"),
    (TurnLog, "set_state"),
]


class Killed(BaseException):
    pass


class Home:
    """The real notes, memory and schedules of one agent, in one database."""

    def __init__(self, directory):
        self.scheduler = Node()
        self.scheduler.devices.add(LAPTOP.public_key)
        self.database = self.scheduler.database
        self.database.create(TABLES)
        self.desk = Desk(directory, self.database)
        self.desk.spec = replace(self.desk.spec, labels=LabelRules(ask_less=True))
        self.note = self.desk.folder / "list.md"
        self.note.write_text("# List\n- [ ] bread\n")
        self.restart()

    def restart(self):
        self.scheduler.restart()
        self.desk.restart()
        turns = self.desk.notes.turns
        ports = turns.ports
        ports.notes = self.desk.notes
        ports.permissions = SimpleNamespace(is_owner=lambda _: self.desk.is_owner)
        ports.schedules = self.reminders = agents_port(self.scheduler, turns=turns)
        ports.assistant = self.memory = AssistantStore(
            self.database,
            received=None,
            label_bits=None,
            add_to_turn=turns.add_fact,
            add_irreversible=turns.add_irreversible,
        )
        self.node = Mock(cleaned=str, ports=ports)

    async def undo(self, turn=None):
        commands = NodeCommands(self.node, self.desk.spec, bytes(32), is_trusted=True)
        return (await commands.answer("undo", turn.id.hex() if turn else "older")).text

    def facts(self):
        return dict(self.database.rows("SELECT text, is_private FROM memory_facts"))

    def contents(self):
        reminders = [schedule.text for schedule in self.scheduler.stored.all()]
        return sorted([*self.note.read_text().splitlines(), *self.facts(), *reminders])

    async def change(self, turn, kind, name):
        match kind:
            case "add":
                await turn.append("list", name, heading="")
            case "edit":
                await turn.edit("list", name, f"new {name}", heading="")
            case "tick" | "remove":
                await turn.edit("list", **{kind: [name]})
            case "fact":
                self.memory.remember_as_ordinary(turn.run, name)
            case "remind":
                request = ScheduleRequest("remind", name, "in 3 days", "")
                self.reminders.add(turn.run, request, CLEAN, "")
            case "cancel":
                changes = ScheduleChanges(self.reminders, None)
                target = changes.search(turn.run.agent, name, None).target
                changes.change(turn.run, name, None, target=target, label=CLEAN)


@pytest.fixture
def home(tmp_path):
    home = Home(tmp_path)
    with closing(home.database):
        yield home


def kill_after(patch, count):
    """Fail at the start or end of a step, and at every later one, so that no cleanup runs."""
    lives = iter(range(count))

    def check():
        if next(lives, None) is None:
            raise Killed

    def dying(function):
        def call(*arguments):
            check()
            result = function(*arguments)
            check()
            return result

        return call

    for owner, name in STEPS:
        patch.setattr(owner, name, dying(getattr(owner, name)))


@pytest.mark.parametrize("seed", range(8))
async def test_each_undo_reverts_only_its_own_turn_in_any_order_and_with_kills(home, seed):
    draw = random.Random(seed)
    plans = [
        [(kind, f"{kind}{number}") for kind in draw.sample(KINDS, draw.randint(1, 3))]
        for number in range(TURNS)
    ]
    planned = [change for plan in plans for change in plan]
    draw.shuffle(planned)
    for kind, name in planned:
        if kind in ("edit", "tick", "remove"):
            home.note.write_text(f"{home.note.read_text()}- [ ] {name}\n")
        elif kind == "cancel":
            await home.change(home.desk.turn(), "remind", name)

    differences = {}
    for plan in plans:
        turn = home.desk.turn(is_attended=True)
        before = set(home.contents())
        for kind, name in plan:
            await home.change(turn, kind, name)
            assert not turn.why
        differences[turn] = before ^ set(home.contents())
        assert len(differences[turn]) >= len(plan)

    for turn in draw.sample(list(differences), TURNS):
        before = home.contents()
        expected = sorted(set(before) ^ differences[turn])
        is_latest = turn is list(differences)[-1]
        reply = ""
        while not reply:
            with pytest.MonkeyPatch.context() as patch, suppress(Killed):
                kill_after(patch, draw.randrange(30))
                reply = await home.undo(None if is_latest else turn)
            home.restart()
            await finish_interrupted(home.node)
            assert home.contents() in (before, expected), reply
        assert home.contents() == expected, reply
        assert "no change left" in await home.undo(turn)
        del differences[turn]


async def test_undo_of_a_fact_that_was_stored_again_restores_its_kind(home):
    home.memory.remember(home.desk.turn().run, "asthma", call_number=None)
    home.memory.public_fact = lambda *_: "asthma"
    home.memory.remember(home.desk.turn().run, "asthma", call_number=1)
    for facts in ({"asthma": False}, {"asthma": True}, {}):
        assert home.facts() == facts
        await home.undo()


async def test_undo_names_a_deleted_fact_and_leaves_an_earlier_turn_alone(home):
    await home.change(home.desk.turn(), "fact", "asthma")
    await home.change(home.desk.turn(), "add", "milk")
    home.memory.forget(home.desk.turn().run, "asthma")
    before = home.contents()
    assert "Fact deleted" in await home.undo()
    assert home.contents() == before


async def test_undo_leaves_another_senders_fact_alone(home):
    home.desk.is_owner = False
    await home.change(home.desk.turn(), "fact", "asthma")
    await home.undo()
    assert home.facts() == {"asthma": False}


async def test_reminder_that_cannot_return_is_rolled_back_alone_and_can_be_retried(home):
    await home.change(home.desk.turn(), "remind", "dentist")
    before = home.contents()
    turn = home.desk.turn()
    for kind, name in (("fact", "asthma"), ("cancel", "dentist"), ("add", "milk")):
        await home.change(turn, kind, name)
    home.scheduler.devices.clear()
    assert "dentist" in (await home.undo()).partition("Not undone")[2]
    assert [*home.contents(), "dentist"] == before
    home.scheduler.devices.add(LAPTOP.public_key)
    await home.undo(turn)
    assert home.contents() == before
