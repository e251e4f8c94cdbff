"""How the host calls for notes read their arguments, and find their folder."""

import json
from dataclasses import replace

import pytest

from sandbox.assistant.calls.notes import TEXT_CHARS_MAX, writable_folders
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    NOT_OWNER,
    OWNER,
    context_of,
    request_to,
    rights,
)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ([], "with the strings path, text"),
        ({"path": "shopping"}, "with the strings path, text"),
        ({"path": "shopping", "text": 1}, "with the strings path, text"),
        ({"path": "shopping", "text": "a" * TEXT_CHARS_MAX}, "send it in parts"),
        ({"path": "shopping", "text": "a\x1b[2J"}, "control character"),
    ],
)
async def test_malformed_arguments_are_refused(desk, body, why):
    before = desk.files()
    url = "http://assistant.akshi.internal/append-note"
    request = {"url": url, "method": "POST", "body": json.dumps(body)}
    turn = desk.turn()
    assert await turn.call("http-fetch.fetch", json.dumps(request)) == "invalid"
    assert why in turn.why
    assert desk.files() == before


async def test_path_must_name_its_folder_if_several_are_writable(desk, tmp_path):
    (tmp_path / "work").mkdir()
    roots = (str(desk.folder), str(tmp_path / "work"))
    desk.spec = replace(desk.spec, filesystem_allowed=roots, filesystem_writable=roots)
    turn = desk.turn()
    assert await turn.append("plan", "call Ann") == "invalid"
    assert await turn.append("work/plan", "call Ann") == "done"
    assert (tmp_path / "work/plan.md").read_text() == "call Ann\n"


def test_call_shows_only_its_path_until_the_change_is_known():
    call = request_to("append-note", {"path": "shopping", "text": "milk"}).call
    assert call.shown_arguments == ("shopping",)


@pytest.mark.parametrize(
    ("permissions", "permitted", "expected"),
    [(OWNER, (), ["/notes"]), (NOT_OWNER, (), []), (OWNER, rights("inference"), [])],
)
def test_writable_folders_are_listed_only_for_an_owner_who_may_use_them(
    permissions, permitted, expected
):
    agent = replace(ASSISTANT, filesystem_allowed=("/a/notes",), filesystem_writable=("/a/notes",))
    context = context_of(agent, permissions=permissions, permitted=permitted)
    assert writable_folders(context) == expected
