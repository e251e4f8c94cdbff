"""What the task engine, the sender and the owner see of a task that an error has paused."""

import json
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.features.agents.running.pauses import POST_PAUSE_S, PauseAdapter
from akshi_mesh.presentation import diagnostics
from sandbox.agents.answers import WaitMark
from sync.tasks.events import TaskHeld, TaskLimits, TaskParked, TaskResumed
from sync.tasks.messages import HELD, Failed, status_text
from sync.tasks.pauses import ERASED, WAITED_MS
from sync.tasks.states import TaskState
from tests.sync.task_nodes import deliver, linked, pair, pass_time, ready, state, unlinked

TRACEBACK = 'Traceback\n  File "a.py", line 1, in answer\n    source(line)\nKeyError: hunter2'
BUG = Failed("guest-error", TRACEBACK)


def hide(text):
    return text.replace("hunter2", "[redacted]")


class Desk:
    def __init__(self, limits=None):
        self.ann, self.bob = pair(limits)
        self.posts = []
        self.of_consumers = set()
        linked(self.ann, self.bob)
        bob = self.bob
        consumers = SimpleNamespace(of_task=self.of_consumers.__contains__)
        mesh = SimpleNamespace(
            me=bob.me, transaction=bob.db.transaction, journals=SimpleNamespace(consumers=consumers)
        )
        self.pauses = PauseAdapter(
            mesh,
            bob.store,
            None,
            secrets=SimpleNamespace(cleaned=hide, cleaned_for_others=hide),
            unpin=lambda _: None,
            add_post=self.posts.append,
            wall_ms=lambda: bob.clock.now.wall_ms,
        )

    def start(self, **order):
        task_id = self.ann.submit(self.bob, **order)
        pass_time(1, self.ann, self.bob)
        assert task_id in self.bob.running
        return task_id

    def pause(self, task_id, failure=BUG):
        del self.bob.running[task_id]
        self.pauses.pause(task_id, "echo", failure)
        self.bob.handle(TaskParked(task_id))
        return task_id

    def told(self, task_id):
        return status_text(self.ann.tasks.views.get(task_id).progress)


async def test_paused_tasks_count_as_parked_also_after_a_restart():
    desk = Desk(TaskLimits(waiting_max=2))
    ann, bob = desk.ann, desk.bob
    paused = [desk.pause(desk.start()) for _ in range(4)]
    bob.restart()
    bob.handle(*map(TaskHeld, bob.store.running.load()))
    ready(bob)
    linked(ann, bob)
    assert (bob.store.parked.counts["echo"], bob.running) == (4, {})
    bob.finish(desk.start())
    assert {state(node, task_id) for node in (ann, bob) for task_id in paused} == {
        TaskState.SUBMITTED
    }
    with bob.db.transaction():
        bob.store.running.release(paused[0])
    bob.handle(TaskResumed(paused[0]))
    assert list(bob.running) == paused[:1]


async def test_cancelled_task_stays_paused_until_it_is_resumed_for_its_cleanup():
    desk = Desk()
    ann, bob = desk.ann, desk.bob
    bob.tasks.cleanups.can_clean_up.fill(lambda _: True)
    task_id = desk.start()
    with bob.db.transaction():
        for is_in_doubt in (True, False):  # a POST
            bob.store.running.set_in_doubt(task_id, 0, is_in_doubt=is_in_doubt)
    ann.cancel(desk.pause(task_id))
    pass_time(60, ann, bob)
    assert (state(ann, task_id), bob.running) == (TaskState.SUBMITTED, {})
    with bob.db.transaction():
        bob.store.running.release(task_id)
    bob.handle(TaskResumed(task_id))
    assert task_id in bob.running
    assert task_id in bob.tasks.cleanups.due()


async def test_sender_that_was_offline_gets_the_pause_notice():
    desk = Desk()
    ann, bob = desk.ann, desk.bob
    task_id = desk.start()
    unlinked(ann, bob)
    desk.pause(task_id)
    linked(ann, bob)
    with bob.db.transaction():
        bob.perform(bob.tasks.waits.tell(bob.tasks.waits.due({}), {}, bob.clock.now))
    deliver(ann, bob)
    assert desk.told(task_id) == HELD


@pytest.mark.parametrize("is_erased", [False, True])
async def test_task_fails_with_its_error_at_its_expiry_and_not_before(is_erased):
    desk = Desk()
    ann, bob = desk.ann, desk.bob
    task_id = desk.pause(desk.start(expires_ms=ann.clock.now.wall_ms + 60_000))
    assert bob.store.pauses.error(task_id).text == hide(TRACEBACK)
    assert not any(b"KeyError" in sent.data for sent in bob.wire)
    if is_erased:
        with bob.db.transaction():
            bob.store.pauses.erase_errors("echo")
    pass_time(120, ann, bob)
    view = ann.tasks.views.get(task_id)
    without_source = hide(TRACEBACK).replace("    source(line)\n", "")
    assert (view.state, view.reason) == (TaskState.FAILED, ERASED if is_erased else without_source)
    assert not bob.db.rows("SELECT * FROM task_pauses")


@pytest.mark.parametrize("code", ["guest-error", "timeout", "trapped", "worker-fault"])
async def test_expiry_is_in_doubt_if_the_error_has_not_passed_through_the_tasks_handlers(code):
    desk = Desk()
    ann, bob = desk.ann, desk.bob
    bob.tasks.cleanups.can_clean_up.fill(lambda _: True)
    task_id = desk.start(expires_ms=ann.clock.now.wall_ms + 60_000)
    with bob.db.transaction():
        for is_in_doubt in (True, False):  # a POST
            bob.store.running.set_in_doubt(task_id, 0, is_in_doubt=is_in_doubt)
    desk.pause(task_id, Failed(code, "it broke"))
    pass_time(120, ann, bob)
    facts = json.loads(ann.store.sent.get(task_id).result)["metadata"]
    assert (facts["code"], facts.get("inDoubt", False)) == (code, code != "guest-error")


async def test_owner_gets_one_post_a_minute_and_hears_of_every_pause(autojump_clock, nursery):
    desk = Desk()
    await nursery.start(desk.pauses.run)
    for _ in range(20):
        desk.pause(desk.start())
        await trio.sleep(POST_PAUSE_S / 21)
    assert len(desk.posts) == 1
    await trio.sleep(10 * POST_PAUSE_S)
    assert [post.text.splitlines()[0] for post in desk.posts] == [
        "An error has paused 1 task of echo.",
        "An error has paused 20 tasks of echo.",
    ]
    assert not any("KeyError" in post.text for post in desk.posts)


async def test_commands_in_a_post_select_the_home_from_any_folder():
    desk = Desk()
    diagnostics.remember_node(home=Path("office"), config=None)
    try:
        task_id = desk.pause(desk.start())
    finally:
        diagnostics.remember_node(home=None, config=None)
    program = f"akshi-node --home {shlex.quote(str(Path.cwd() / 'office'))}"
    assert f"{program} task get {task_id.hex()[:8]}" in desk.posts[0].text
    assert f"{program} task resume --agent echo" in desk.posts[0].text


def test_wait_that_a_replay_has_not_reached_counts_too():
    desk = Desk()
    bob = desk.bob
    task_id = desk.start()
    with bob.db.transaction():
        bob.store.running.remember(task_id, 0, b"", WaitMark(bob.clock.now.wall_ms, "").encode())
    assert not desk.pauses.may_pause(task_id)
    bob.clock.mono_s += WAITED_MS / 1_000 + 1
    assert desk.pauses.may_pause(task_id)


def test_consumer_or_unknown_outcome_prevents_a_pause_and_a_restore_does_not():
    desk = Desk()
    running = desk.bob.store.running
    task_id = desk.start()
    desk.pauses.qualify(task_id)
    running.hold_unfinished("restored")
    for is_in_doubt in (True, False):
        with desk.bob.db.transaction():
            running.set_in_doubt(task_id, 3, is_in_doubt=is_in_doubt)
        assert desk.pauses.may_pause(task_id) != is_in_doubt
    desk.of_consumers.add(task_id)
    assert not desk.pauses.may_pause(task_id)
