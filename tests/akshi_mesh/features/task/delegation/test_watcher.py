"""A delegated answer or question reaches the owner once, however often the watcher runs."""

from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.features.task.delegation.subtasks import SCHEMA, Delegation, Delegations
from akshi_mesh.features.task.delegation.watcher import DelegationWatcher
from sync.errors import StoreFull
from sync.tasks.conversations import sent_conversation
from sync.tasks.device_context import DeviceContext
from tests.akshi_mesh.features.task.posts.world import post_store
from tests.sync.task_nodes import deliver, linked, pair, ready

ANSWER = "desktop/echo has finished “Count”:\n\n42"
QUESTION = "desktop/echo has a question about “Count”:\n\nWhich sheep?"


class World:
    """A server whose assistant has delegated a job to the desktop, and still waits for it."""

    def __init__(self):
        self.server, self.desktop = pair()
        ready(self.server, "assistant")
        linked(self.server, self.desktop)
        self.server.db.create(SCHEMA)
        self.parent = self.server.submit(self.server, agent="assistant", context_id="chat")
        self.subtask = self.server.submit(self.desktop, "Count")
        self.deliver()
        self.is_linked = {self.desktop.me}
        self.start()
        context = str(DeviceContext(self.server.me, "chat"))
        with self.server.db.transaction():
            self.delegations.update(Delegation(self.subtask, self.parent, "assistant", context))

    def start(self):
        """Create everything that a new process would, over the same database."""
        server = self.server
        mesh = SimpleNamespace(me=server.me, tasks=server.tasks, transaction=server.db.transaction)
        self.posts = post_store(mesh, server.db)
        node = SimpleNamespace(
            me=server.me,
            mesh=mesh,
            database=server.db,
            tasks=server.store,
            agents={"assistant": SimpleNamespace(labels=None)},
            ports=SimpleNamespace(labels=self.posts.labels),
            posts=self.posts,
            name_of=lambda _key: "desktop",
            router=SimpleNamespace(
                is_linked=self.is_linked,
                changed=lambda _task_id: None,
                wait_changed=lambda _task_ids: trio.sleep(1),  # so it runs again every second
            ),
        )
        self.delegations = Delegations(node, None)
        self.watcher = DelegationWatcher(node, self.delegations)

    def deliver(self):
        deliver(self.server, self.desktop)

    def end_parent(self):
        self.server.finish(self.parent)
        self.deliver()

    def answer(self):
        self.server.clock.mono_s += 1
        self.desktop.finish(self.subtask, "42")
        self.deliver()

    async def watch(self, seconds=5):
        with trio.move_on_after(seconds):
            await self.watcher.run()

    async def watch_and_restart(self):
        await self.watch()
        self.server.restart()
        self.start()
        await self.watch()

    @property
    def texts(self):
        rows = self.server.db.rows("SELECT id FROM posts ORDER BY number")
        return [self.posts.get(post_id).text for (post_id,) in rows]


@pytest.fixture
def world():
    return World()


async def test_late_answer_is_posted_once(world, autojump_clock):
    world.end_parent()
    await world.watch()
    assert world.texts == []
    world.answer()
    await world.watch_and_restart()
    assert world.texts == [ANSWER]


async def test_answer_that_the_parent_has_passed_on_is_not_posted(world, autojump_clock):
    world.answer()
    await world.watch()
    world.end_parent()
    await world.watch_and_restart()
    assert world.texts == []


async def test_answer_from_a_node_that_was_offline_is_posted_once(world, autojump_clock):
    world.is_linked.clear()
    await world.watch(60)
    world.answer()
    await world.watch()
    world.end_parent()
    await world.watch_and_restart()
    assert world.texts == [ANSWER]


async def test_open_question_is_posted_once_and_then_the_answer(world, autojump_clock):
    world.end_parent()
    world.desktop.ask(world.subtask, "Which sheep?")
    world.deliver()
    await world.watch_and_restart()
    assert world.texts == [QUESTION]
    linked(world.server, world.desktop)
    world.answer()
    await world.watch_and_restart()
    assert world.texts == [QUESTION, ANSWER]


async def test_answer_does_not_return_after_its_conversation_is_deleted(world, autojump_clock):
    world.end_parent()
    world.answer()
    await world.watch()
    assert world.texts == [ANSWER]
    with world.server.db.transaction():
        key = sent_conversation(world.server.me, "assistant", "chat", None).key
        world.server.tasks.views.conversations.delete(key)
    await world.watch_and_restart()
    assert world.texts == []


async def test_answer_is_posted_once_after_a_failed_write(world, autojump_clock):
    add = world.posts.add

    def add_and_fail(post):
        add(post)
        raise StoreFull("node.db", "disk full")

    world.posts.add = add_and_fail
    world.end_parent()
    world.answer()
    await world.watch_and_restart()
    assert world.texts == [ANSWER]
