"""A change that was made in place of an approval becomes a post, unless a chat has shown it."""

from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.chat.service import TABLES, ChatService
from akshi_mesh.assistant.chat.unshown import WAIT_S
from akshi_mesh.features.task.operations import Confirmation
from sync.storage.database import MEMORY, Database
from tests.sync.engine_node import ALICE

TASK = bytes(range(32))
WHOLE = {"lines": ("- milk", "+ eggs"), "can_undo": True}


class Node:
    def __init__(self, database):
        self.database = database
        self.me = ALICE.public_key
        self.agents = {"clerk": None}
        self.confirmations = []
        self.posted = []
        self.tasks = SimpleNamespace(received={TASK: SimpleNamespace(agent="clerk", context="c")})
        self.posts = SimpleNamespace(add=self.posted.append)

    def find_agent(self, _target):
        return f"{ALICE.did}/clerk"

    async def call(self, *_):
        return self.confirmations

    def confirm(self, **fields):
        number = len(self.confirmations) + 1
        self.confirmations.append(Confirmation(number, f"Change {number}:", "short", **fields))
        with self.database.transaction():
            self.chat.unshown.add(TASK, number)

    @asynccontextmanager
    async def running(self):
        self.chat = ChatService(self)
        async with trio.open_nursery() as nursery:
            await nursery.start(self.chat.unshown.run)
            await nursery.start(self.chat.send_reports)
            yield
            nursery.cancel_scope.cancel()


@pytest.fixture
def node():
    with closing(Database.open(MEMORY, schemas=TABLES)) as database:
        yield Node(database)


async def test_unshown_changes_are_posted_once_even_after_a_restart(node, autojump_clock):
    async with node.running():
        node.confirm(**WHOLE)
        node.confirm()
        await trio.sleep(WAIT_S - 1)
    assert node.posted == []
    async with node.running():
        await trio.sleep(5 * WAIT_S)
    (post,) = node.posted
    assert post.text.splitlines()[1:] == [
        *("Change 1:", "│ - milk", "│ + eggs", "Change 2:", "│ short"),
        "To undo them: /undo_000102030405",
    ]
    assert (post.label, post.is_silent) == (None, False)


async def test_only_the_changes_after_a_report_are_posted(node, autojump_clock):
    async with node.running():
        node.confirm(**WHOLE)
        node.chat.mark_shown("self/clerk", TASK.hex(), 1)
        await trio.sleep(WAIT_S - 1)
        node.confirm(**WHOLE)
        await trio.sleep(WAIT_S - 1)
        assert node.posted == []
        await trio.sleep(2)
    assert ["Change 1" in post.text for post in node.posted] == [False]


@pytest.mark.parametrize("is_deleted", [False, True], ids=["ordinary change", "deleted task"])
async def test_nothing_else_is_posted_or_stays_listed(node, is_deleted, autojump_clock):
    async with node.running():
        node.confirm(**WHOLE if is_deleted else {})
        if is_deleted:
            node.tasks.received.clear()
        await trio.sleep(WAIT_S + 1)
    assert node.posted == node.database.rows("SELECT * FROM unshown_confirmations") == []


async def test_untrusted_chat_cannot_report_a_change_as_shown(node, autojump_clock):
    async with node.running():
        node.confirm(**WHOLE)
        with pytest.raises(BadRequest, match="unknown command"):
            await node.chat.command("self/clerk", "shown", f"{TASK.hex()} 1", is_trusted=False)
        await trio.sleep(WAIT_S + 1)
    assert len(node.posted) == 1


async def test_brief_changes_cannot_push_a_whole_one_past_the_end_of_a_post(node, autojump_clock):
    async with node.running():
        node.confirm()
        node.confirm(**WHOLE)
        await trio.sleep(WAIT_S + 1)
    assert node.posted[0].text.splitlines()[1:4] == ["Change 2:", "│ - milk", "│ + eggs"]


async def test_change_whose_post_failed_is_included_in_the_next_post(node, autojump_clock):
    async def fail_once(*_):
        del node.call
        raise OSError("the disk is full")

    node.call = fail_once
    async with node.running():
        node.confirm(**WHOLE)
        node.confirm(**WHOLE)
        await trio.sleep(5 * WAIT_S)
    (post,) = node.posted
    assert "Change 1:" in post.text
    assert "Change 2:" in post.text
