"""Which folder a write to a note goes to, and how long its text may be."""

from dataclasses import replace

import pytest

from sandbox.capabilities.assistant.notes import TEXT_CHARS_MAX
from sandbox.capabilities.base import Allow, Unreadable
from sandbox.errors import FaultCode
from tests.sandbox.capabilities.assistant.calls import ASSISTANT, request_to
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
