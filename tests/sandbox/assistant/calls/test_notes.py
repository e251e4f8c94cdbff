"""Which folder a write to a note goes to, and how long its text may be."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from sandbox.assistant.calls.notes import NAMES_MAX, TEXT_CHARS_MAX, NoteChange
from sandbox.capabilities.base import THREAD_MS, Allow, Unreadable
from sandbox.errors import FaultCode
from sandbox.rules.labels import CLEAN, Label
from tests.sandbox.assistant.calls.calls import ASSISTANT, context_of, request_to
from tests.sandbox.gate_driver import STATE

NOTES, WORK = "/srv/notes", "/srv/work"


def verdict_on(path, *writable):
    allowed = (NOTES, WORK, "/srv/Notes", "/srv/tax")
    agent = replace(ASSISTANT, filesystem_allowed=allowed, filesystem_writable=writable)
    return request_to("append-note", {"path": path, "text": "milk"}).call.decide(agent, STATE)


@pytest.mark.parametrize(("path", "root"), [("work/a.md", WORK), ("/NOTES/a.md", NOTES)])
def test_path_names_its_folder_in_any_letter_case(path, root):
    assert verdict_on(path, NOTES, WORK) == Allow(root)


@pytest.mark.parametrize("path", ["a.md", "/a.md", "tax", "lists/a.md"])
def test_path_without_a_folder_needs_a_single_writable_one(path):
    assert verdict_on(path, NOTES) == Allow(NOTES)
    assert verdict_on(path, NOTES, WORK).code is FaultCode.INVALID


@pytest.mark.parametrize("path", ["tax/a.md", "Notes/a.md", "/unknown/a.md", "~/a.md"])
def test_path_in_another_folder_is_refused(path):
    assert verdict_on(path, NOTES).code is FaultCode.INVALID


@pytest.mark.parametrize("excess", [0, 1])
def test_path_and_text_may_just_reach_the_limit(excess):
    body = {"path": "a", "text": "a" * (TEXT_CHARS_MAX - 1 + excess)}
    assert isinstance(request_to("append-note", body).call, Unreadable) is bool(excess)


WRITER = replace(ASSISTANT, filesystem_allowed=(NOTES,), filesystem_writable=(NOTES,))
UNTRUSTED = Label.from_outside("https://a.example")
WRITE = {"path": "a.md", "text": "milk", "old": "tea", "new": "milk"}


@pytest.mark.parametrize(
    ("path", "source"), [("edit-note", Label.of_folder(NOTES, NOTES)), ("append-note", CLEAN)]
)
def test_only_an_edit_reveals_something_about_the_folder(path, source):
    assert request_to(path, WRITE).call.flow(WRITER, context_of(WRITER)).source == source


@pytest.mark.parametrize(
    ("label", "holds", "is_used"),
    [(UNTRUSTED, True, True), (None, True, True), (UNTRUSTED, False, False), (CLEAN, True, False)],
    ids=["untrusted", "unknown label", "does not hold", "not needed"],
)
async def test_exemption_is_used_up_only_if_it_spared_an_approval(label, holds, is_used):
    change = NoteChange("a.md", "", "milk", exemption=Mock(holds=lambda *_: holds))
    notes = AsyncMock(**{"plan.return_value": change})
    context = context_of(WRITER, notes=notes, labels=Mock(current=lambda _id: label))
    call = request_to("append-note", WRITE).call
    await call.prepare(context)
    context.charge.assert_called_once_with(THREAD_MS)
    await call.perform(context, NOTES)
    assert notes.write.await_args.args[-1].exemption is (change.exemption if is_used else None)


@pytest.mark.parametrize(("label", "relies_on_undo"), [(UNTRUSTED, True), (CLEAN, False)])
async def test_undoable_change_counts_only_after_untrusted_text_and_uses_no_exemption(
    label, relies_on_undo
):
    change = NoteChange("a.md", "", "milk", exemption=Mock(), relies_on_undo=True)
    notes = AsyncMock(**{"plan.return_value": change})
    context = context_of(WRITER, notes=notes, labels=Mock(current=lambda _id: label))
    call = request_to("append-note", WRITE).call
    await call.prepare(context)
    await call.perform(context, NOTES)
    written = notes.write.await_args.args[-1]
    assert (written.relies_on_undo, written.exemption) == (relies_on_undo, None)


def test_append_neither_ticks_nor_removes_items():
    call = request_to("append-note", WRITE | {"tick": ["tea"], "remove": ["tea"]}).call
    assert (call.tick, call.remove) == ((), ())


@pytest.mark.parametrize(
    ("fields", "is_valid"),
    [
        ({"tick": ["tea"] * NAMES_MAX}, True),
        ({"tick": ["tea"] * (NAMES_MAX + 1)}, False),
        ({"tick": [1]}, False),
        ({"tick": ["tea"], "new": "milk"}, False),
        ({"heading": "a" * TEXT_CHARS_MAX}, False),
        ({"heading": "a\0"}, False),
    ],
    ids=["most items", "too many", "no string", "items and text", "long heading", "control"],
)
def test_items_and_heading_of_an_edit_are_validated(fields, is_valid):
    call = request_to("edit-note", {"path": "a.md", "old": "", "new": ""} | fields).call
    assert isinstance(call, Unreadable) is not is_valid


def test_heading_is_read_without_surrounding_spaces():
    assert request_to("append-note", WRITE | {"heading": " Dairy "}).call.heading == "Dairy"


@pytest.mark.parametrize(
    ("path", "heading", "shown"),
    [
        ("append-note", "", "/notes/a.md"),
        ("append-note", "dairy", "/notes/a.md, under Dairy"),
        ("edit-note", "", "/notes/a.md, under Dairy"),
    ],
)
async def test_append_shows_only_a_heading_that_the_agent_named(path, heading, shown):
    notes = AsyncMock(**{"plan.return_value": NoteChange("a.md", "", "milk", heading="Dairy")})
    call = request_to(path, WRITE | {"heading": heading}).call
    await call.prepare(context_of(WRITER, notes=notes, labels=Mock(current={}.get)))
    assert call.shown_arguments[0] == shown
