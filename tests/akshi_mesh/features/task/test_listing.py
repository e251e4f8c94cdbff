"""Paging through tasks and conversations that have equal times."""

import json
import random
from functools import partial
from itertools import count
from typing import get_args

import pytest
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.task import listing
from akshi_mesh.features.task.conversations import cursor_of, page_start
from akshi_mesh.features.task.operations import Outcome
from akshi_mesh.features.task.outcome import outcome_of
from sandbox.pacing.rate import LoopShare
from sync.tasks.conversations import account_of_client
from sync.tasks.events import AgentReady, AgentStopped
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.pool.world import now, open_world


def lister(site, info=lambda view: {"id": view.id}, held=()):
    tasks = listing.TaskListing(
        site.database,
        site.engine,
        me=site.me,
        info=info,
        is_held=lambda view: view.id in held,
        name_of=str,
        clock=now,
    )
    return partial(tasks.listed, state=None)


@pytest.mark.parametrize("seed", range(3))
async def test_cursor_gives_each_task_once_while_tasks_come_and_go(autojump_clock, seed):
    dice = random.Random(seed)
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        stored = []
        for _ in range(30):
            sender, receiver = dice.choice([(ann, bob), (bob, ann), (ann, ann)])
            stored.append(sender.submit(peer=receiver.me))
            await trio.sleep(dice.choice([0, 0, 0, 0, 0.005]))
        await trio.sleep(0.1)
        found = []
        listed = partial(lister(ann), state="open")
        cursor = ""
        while page := await listed(before=cursor, limit=dice.randint(1, 9)):
            found += [task["id"] for task in page]
            cursor = page[-1]["cursor"]
            if ann.store.sent.get(found[-1]):
                ann.cancel_task(found[-1])
            ann.submit(peer=bob.me)
            bob.submit(peer=ann.me)
            await trio.sleep(0.02)
        assert sorted(found) == sorted(stored)
        assert await listed(before=f"{10**17}.{10**17}", limit=1) == await listed(limit=1)


@pytest.mark.parametrize(("row_s", "steps"), [(0.0, range(1, 2)), (0.01, range(10, 21))])
async def test_listing_yields_by_time(autojump_clock, monkeypatch, row_s, steps):
    clock_s = partial(next, count(0.0, row_s))
    monkeypatch.setattr(listing, "LoopShare", partial(LoopShare, clock_s=clock_s))
    ticks = []

    async def tick():
        while True:
            ticks.append(None)
            await trio.lowlevel.checkpoint()

    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        for _ in range(20):
            ann.submit(peer=bob.me)
        world.nursery.start_soon(tick)
        found = await lister(ann, lambda _view: {"step": len(ticks)})(limit=20)
    assert len({task["step"] for task in found}) in steps


async def test_filters_find_paused_old_and_doubtful_tasks(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        old, paused = (ann.submit(peer=bob.me) for _ in range(2))
        await trio.sleep(0.05)
        ann.submit(peer=bob.me)
        withdrawn = ann.submit(peer=bob.me)
        ann.cancel_task(withdrawn)  # it has left, but is not acknowledged
        listed = partial(lister(ann, lambda view: {"id": view.id}, held={paused}), limit=9)

        async def ids(**filters):
            return [task["id"] for task in await listed(**filters)]

        assert await ids(outcome="unknown") == [withdrawn]
        assert await ids(outcome="completed") == []
        assert await ids(is_paused=True) == [paused]
        assert await ids(waiting_over_s=0.03) == [paused, old]
        with pytest.raises(BadRequest):
            await ids(waiting_over_s=-1)


async def test_each_ended_task_is_listed_under_exactly_its_own_outcome(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        bob.engine.handle_task_event(AgentStopped("clerk"))
        expired = ann.submit(peer=bob.me, expires_ms=now().wall_ms + 5_000)
        await ann.wait_ended(expired)
        bob.engine.handle_task_event(AgentReady("clerk"))
        completed, withdrawn = (ann.submit(peer=bob.me) for _ in range(2))
        ann.cancel_task(withdrawn)
        await ann.wait_ended(completed, withdrawn)
        await trio.sleep(5)
        for site in (ann, bob):
            listed = partial(lister(site), limit=9)
            views = [site.engine.tasks.views.get(task["id"]) for task in await listed()]
            shown = {view.id: outcome_of(view, json.loads(view.result)) for view in views}
            found = [
                (task["id"], outcome)
                for outcome in get_args(Outcome)
                for task in await listed(outcome=outcome)
            ]
            assert sorted(found) == sorted(shown.items())
            assert (shown[completed], shown[expired]) == ("completed", "failed")
            assert site.engine.tasks.views.get(expired).state is TaskState.REJECTED


async def test_cursor_gives_each_conversation_once(autojump_clock):
    async with open_world() as world:
        ann, (bob,) = await world.pool(1)
        for name in "abcdefg":
            ann.submit(peer=bob.me, context_id=name)
        listed = partial(ann.store.conversations.of_account, account_of_client(None), None, limit=2)
        found = []
        while page := listed(before=page_start(cursor_of(found[-1]) if found else "", None)):
            found += page
        assert sorted(conversation.context_id for conversation in found) == list("abcdefg")
        assert not listed(before=page_start("", found[0].updated_ms))


def test_any_conversation_cursor_is_parsed_or_refused():
    dice = random.Random(0)
    for _ in range(500):
        cursor = "".join(dice.choices(["1", "a", "0f", ".", "-", "٣", "9" * 18], k=4))
        try:
            at_ms, _key = page_start(cursor, None)
        except BadRequest:
            continue
        assert 0 <= at_ms < 2**63
