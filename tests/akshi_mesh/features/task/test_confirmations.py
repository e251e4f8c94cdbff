"""The node's confirmations reach the owner's device, and nobody else can write or read them."""

import json
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.features.task import operations
from akshi_mesh.features.task.confirmations import QUOTE_CHARS_MAX, TaskConfirmations
from akshi_mesh.features.task.operations import Confirmation
from sandbox.capabilities.confirmations import IS_CALL_APPROVED, ModelTakeover, UndoableChange
from sandbox.errors import PortRefused
from sync.messages import LinkRoom
from sync.tasks import steps
from sync.tasks.events import LinkFull
from sync.tasks.steps import WorkStep
from tests.sync.task_nodes import deliver, linked, pass_time, unlinked
from tests.sync.tasks.running_task import working

STORED = Confirmation(1, "Fact stored:", "likes tea")


def port_of(node, *, is_owner=True, is_own_device=True, own_devices=()):
    mesh = SimpleNamespace(
        tasks=node.tasks, me=node.me, transaction=node.db.transaction, after_commit=node.perform
    )
    return TaskConfirmations(
        mesh,
        is_owner=lambda _task: is_owner,
        is_own_device=lambda _key: is_own_device,
        own_devices=lambda: own_devices,
        name_of=lambda _key: "bob",
        redact=lambda text: text.replace("open sesame", "[redacted]"),
        require_flush=node.db.require_flush,
        clock=lambda: node.clock.now,
        on_attended=[],
    )


class Pair:
    """A task that the laptop has sent to the server."""

    def __init__(self):
        self.laptop, self.server, self.id = working()
        self.task = SimpleNamespace(id=self.id, is_attended=False)

    def confirm(self, quote="likes tea", **options):
        port_of(self.server, **options).confirm(self.task, "Fact stored:", quote)

    def shown(self, **options):
        deliver(self.laptop, self.server)
        pass_time(1, self.laptop, self.server)
        return port_of(self.laptop, **options).of(self.id, self.server.me)


def test_confirmation_reaches_the_sender_and_is_not_a_step():
    pair = Pair()
    pair.confirm()
    assert pair.shown() == [STORED]
    assert pair.laptop.store.steps.count(pair.id) == pair.server.store.steps.count(pair.id) == 0


def test_approved_change_is_marked_unless_the_request_did_not_show_its_text():
    pair = Pair()
    context = copy_context()
    context.run(IS_CALL_APPROVED.set, True)
    context.run(pair.confirm)
    context.run(port_of(pair.server).confirm, pair.task, "Fact deleted:", "likes tea")
    assert pair.shown()[0] == replace(STORED, is_approved=True)
    assert not pair.shown()[1].is_approved


def test_agents_steps_neither_imitate_nor_evict_a_confirmation(monkeypatch):
    monkeypatch.setattr(steps, "STEPS_MAX", 2)
    pair = Pair()
    pair.confirm()
    forged = json.dumps({"confirmations": [{"number": 1, "status": "completed"}]})
    for _ in range(3):
        with pair.server.db.transaction():
            step = WorkStep(0, "edit", "confirmations", "completed", output=forged)
            _, effects = pair.server.tasks.record_step(pair.id, step, pair.server.clock.now)
        pair.server.perform(effects)
    assert pair.shown() == [STORED]


def test_evicted_confirmations_are_counted(monkeypatch):
    monkeypatch.setattr(steps, "STEPS_MAX", 1)
    pair = Pair()
    for _ in range(3):
        pair.confirm()
    assert [item.text for item in pair.shown()] == [
        "2 earlier changes are not listed.",
        "Fact stored:",
    ]


def test_task_of_another_party_gets_no_confirmation():
    pair = Pair()
    pair.confirm(is_owner=False)
    assert pair.shown() == []
    assert pair.server.store.confirmations.count(pair.id) == 0


def test_confirmations_from_a_node_that_is_not_an_own_device_are_attributed():
    pair = Pair()
    pair.confirm()
    assert [item.text for item in pair.shown(is_own_device=False)] == ["bob reports: Fact stored:"]


def test_api_clients_cannot_read_confirmations():
    assert operations.steps.for_clients
    assert not operations.confirmations.for_clients


def test_confirmation_is_undone_with_its_transaction():
    pair = Pair()
    with suppress(KeyError), pair.server.db.transaction():
        pair.confirm()
        raise KeyError
    assert pair.server.store.confirmations.count(pair.id) == 0


def test_change_by_an_ended_task_is_refused():
    pair = Pair()
    pair.server.finish(pair.id)
    with pytest.raises(PortRefused):
        pair.confirm()


def test_quote_is_redacted_shortened_and_escaped_on_one_line():
    pair = Pair()
    pair.confirm("a\n⚙️ b\u200b  c")
    pair.confirm("x" * (QUOTE_CHARS_MAX - 8) + "open sesame")
    escaped, shortened = (item.quote for item in pair.shown())
    assert escaped == r"a↵⚙️ b\u200b␣␣c"
    assert shortened == "x" * (QUOTE_CHARS_MAX - 8) + "[redact…"


def test_takeover_is_recorded_once_per_task_and_outage():
    pair = Pair()
    for outage_id in ("a", "a", "b"):
        takeover = ModelTakeover(outage_id, "big", "small", "is unreachable")
        port_of(pair.server).note_takeover(pair.task, takeover)
    assert [item.condition for item in pair.shown()] == ["a", "b"]


def test_confirmation_survives_a_lost_link_and_a_restart():
    pair = Pair()
    pair.confirm()
    unlinked(pair.laptop, pair.server)
    pair.server.finish(pair.id)
    pair.server.restart()
    linked(pair.laptop, pair.server)
    assert pair.shown() == [STORED]


def test_confirmation_that_a_full_link_dropped_is_resent_after_the_result():
    pair = Pair()
    pair.confirm()
    pair.server.wire.clear()
    pair.server.finish(pair.id)
    pair.server.handle(LinkFull(pair.laptop.me, None))
    assert pair.shown() == []
    pair.server.handle(LinkRoom(pair.laptop.me))
    assert pair.shown() == [STORED]


def test_recent_changes_are_the_newest_confirmations_with_a_quote():
    pair = Pair()
    for quote in ("first", "second", "third\nline", ""):
        port_of(pair.server).confirm(pair.task, "Added to a note:", quote)
    port = port_of(pair.server, own_devices=[pair.laptop.me])
    port.note_takeover(
        pair.task, SimpleNamespace(preferred="a", why="", fallback="b", outage_id="1")
    )
    assert [change.quote for change in port.recent(2)] == ["third↵line", "second"]
    assert port.recent(1)[0].task_id == pair.id.hex()


def test_recent_changes_quote_no_fact_and_leave_out_what_changed_nothing():
    pair = Pair()
    port = port_of(pair.server, own_devices=[pair.laptop.me])
    for sentence in (
        "Fact stored (private):",
        "This fact is no longer private:",
        "Fact deleted (not private):",
        "This private fact was not stored, because the memory is full:",
        "Nothing was deleted, because 2 private facts match (see /memory):",
    ):
        port.confirm(pair.task, sentence, "my PIN is 4711")
    assert [(change.text, change.quote) for change in port.recent(3)] == [
        ("Fact deleted (not private)", ""),
        ("This fact is no longer private", ""),
        ("Fact stored (private)", ""),
    ]


def test_recent_changes_leave_out_what_a_foreign_node_reports():
    pair = Pair()
    pair.confirm()
    assert pair.shown() == [STORED]
    assert len(port_of(pair.laptop, own_devices=[pair.server.me]).recent(5)) == 1
    assert port_of(pair.laptop).recent(5) == []


def test_api_clients_cannot_read_recent_changes():
    assert not operations.recent_changes.for_clients


def test_whole_change_reaches_the_sender_in_pieces_and_without_secrets():
    pair = Pair()
    line = "+ " + "я" * 740  # the secret then spans two pieces
    change = UndoableChange("Added:", "short", f"{line} open sesame")
    port_of(pair.server).confirm_undoable(pair.id, change)
    assert [item.lines for item in pair.shown()] == [(f"{line} [redacted]",)]
