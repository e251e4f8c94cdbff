"""`/undo` does not pass over a write whose outcome is still unknown."""

import errno
from dataclasses import replace
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.chat.node_commands import NodeCommands
from akshi_mesh.features.documents.notes.folder import FolderFile
from sandbox.rules.labels import LabelRules


@pytest.fixture(params=[False, True], ids=["by change", "by turn"])
def chat(request, desk):
    desk.spec = replace(desk.spec, labels=LabelRules(ask_less=request.param))
    node = Mock(cleaned=str, ports=desk.notes.ports)
    node.hooks.undoable_turns = lambda: desk.notes.turns
    node.hooks.undo_note = desk.notes.undo
    node.hooks.undo_notes_of = desk.notes.undo_task
    return NodeCommands(node, desk.spec, requester=bytes(32), is_trusted=True)


@pytest.fixture
def failing(monkeypatch):
    """The paths whose writes cannot be settled."""
    paths = {"log.md"}
    settle = FolderFile.settle

    def settle_or_fail(file, swap):
        if file.path in paths:
            raise OSError(errno.EIO, "the disk is unavailable")
        return settle(file, swap)

    monkeypatch.setattr(FolderFile, "settle", settle_or_fail)
    return paths


@pytest.mark.parametrize("is_same_turn", [False, True])
async def test_undo_is_refused_while_the_latest_write_is_pending(desk, chat, failing, is_same_turn):
    first = desk.turn()
    await first.append("shopping", "milk")
    second = first if is_same_turn else desk.turn()
    assert await second.append("log", "a") == "unknown"
    files = desk.files()
    with pytest.raises(BadRequest, match=r"log\.md"):
        await chat.answer("undo", "older")
    assert desk.files() == files


async def test_undo_reverts_a_pending_write_once_its_folder_is_back(desk, chat, failing):
    await desk.turn().append("shopping", "milk")
    files = desk.files()
    assert await desk.turn().append("log", "a") == "unknown"
    failing.clear()
    await chat.answer("undo", "older")
    assert desk.files() == files


async def test_pending_write_does_not_block_undoing_a_later_one(desk, chat, failing):
    assert await desk.turn().append("log", "a") == "unknown"
    files = desk.files()
    await desk.turn().append("shopping", "milk")
    await chat.answer("undo", "older")
    assert desk.files() == files
