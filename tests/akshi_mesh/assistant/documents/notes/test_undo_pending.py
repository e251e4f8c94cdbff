"""`/undo` reports what really happened to writes that were interrupted or overwritten."""

import errno
from dataclasses import replace
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.chat.node_commands import NodeCommands
from akshi_mesh.assistant.documents.notes.folder import FolderFile
from sandbox.rules.labels import LabelRules


@pytest.fixture(params=[False, True], ids=["by change", "by turn"])
def chat(request, desk):
    desk.spec = replace(desk.spec, labels=LabelRules(ask_less=request.param))
    node = Mock(cleaned=str, ports=desk.notes.ports)
    node.ports.notes = desk.notes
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


async def test_refusal_names_the_missing_folder_and_a_remedy_that_works(desk, chat, failing):
    files = desk.files()
    await desk.turn().append("shopping", "milk")
    folder = desk.folder / "trips"
    folder.mkdir()
    failing.add("trips/rome.md")
    assert await desk.turn().append("trips/rome", "a") == "unknown"
    failing.clear()
    folder.rename(desk.folder.parent / "elsewhere")
    with pytest.raises(BadRequest) as refusal:
        await chat.answer("undo", "older")
    assert f"restore {folder}, or create it" in str(refusal.value)
    folder.mkdir()
    assert "moved or deleted" in (await chat.answer("undo", "older")).text
    await chat.answer("undo", "older")
    assert desk.files() == files


@pytest.mark.parametrize("has_other_change", [False, True])
async def test_undo_does_not_list_a_write_that_never_happened(
    desk, chat, failing, monkeypatch, has_other_change
):
    turn = desk.turn()
    if has_other_change:
        await turn.append("shopping", "milk")
    with monkeypatch.context() as patch:
        patch.setattr(FolderFile, "swap", Mock())
        assert await turn.append("log", "a") == "unknown"
    failing.clear()
    reply = await chat.answer("undo", "older")
    assert "log.md" not in reply.text
    assert reply.text.startswith("Undone") == has_other_change


@pytest.mark.parametrize("chat", [True], ids=["by turn"], indirect=True)
async def test_undo_names_every_note_that_changed_while_it_ran(desk, chat):
    names = [f"note {number}.md" for number in range(5)]
    turn = desk.turn()
    for name in ["shopping", *names]:
        await turn.append(name, "a")

    undo_task = desk.notes.undo_task

    async def undo_while_notes_are_deleted(task_id, begin):
        def begin_and_delete():
            begin()
            for name in names:
                (desk.folder / name).unlink()

        return await undo_task(task_id, begin_and_delete)

    desk.notes.undo_task = undo_while_notes_are_deleted
    reply = await chat.answer("undo", "older")
    assert reply.text.startswith("Only some changes were undone")
    assert [name for name in names if name in reply.text] == names
    assert desk.files() == {"Shopping.md": b"- eggs\n- tea\n"}
