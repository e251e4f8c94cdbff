"""Short Python tasks are tried in groups, and keep every guarantee of an attempt."""

import json
import signal
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio
import trio.testing

from akshi_mesh.features.agents.running.attempts import task_run
from sandbox.agents import pool, trials
from sandbox.agents.trace import Trace
from sandbox.agents.trials import GROUP_MAX, TaskTrials
from sandbox.agents.worker_session import EXPIRED
from sandbox.audit import AuditEvent
from sandbox.gate import read_request, whole
from sandbox.hostcall import KEY_BYTES, KEY_CALL, TRIAL_LINES_MAX
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptPutBack,
    RememberedAnswer,
)
from sandbox.rules.permissions import Permissions
from sandbox.runtimes.base import Exit
from sandbox.runtimes.wasm.forks import ForkedWorker
from sync.tasks.events import StartAttempt
from tests.sandbox.fakes import FRIEND, STRANGER, spec
from tests.sandbox.runtimes import hoarder

pytestmark = pytest.mark.slow("processes")

RUNS_ITS_TEXT = """\
import os, random, time
import akshi

def answer(task):
    return str(eval(task.text))
"""
# The hoarder's search must fit into the fuel of a trial.
SMALL_HOARDER = hoarder.SOURCE.replace("range(20, 5, -1)", "range(13, 5, -1)")


class Batch:
    """Dispatches tasks as a node does, and records the groups that the agent forms."""

    def __init__(self, world, monkeypatch):
        self.world = world
        self.agent = world.supervisor.agent("hostile")
        self.groups = []  # the tasks of each
        self.pids = []
        self.kept_forks = []  # whether each group left its fork alive
        self.on_group = lambda _tasks: None
        self._number = 0
        run_group = TaskTrials._run_group

        async def record(trials, lease, group, scope):
            self.groups.append([trial.task for trial in group])
            self.on_group(self.groups[-1])
            await run_group(trials, lease, group, scope)
            self.pids.append(lease.worker.pid)
            self.kept_forks.append(lease.worker.has_fork)

        monkeypatch.setattr(TaskTrials, "_run_group", record)

    def task(self, text, sender=FRIEND, **facts):
        self._number += 1
        facts |= {"agent": "hostile", "sender": sender, "originator": sender}
        return self.world.task(text, self._number, **facts)

    async def run(self, *tasks):
        """Start tasks, or texts, in this order and in one step, and return their outcomes."""
        tasks = [self.task(task) if isinstance(task, str) else task for task in tasks]
        left = list(tasks)
        outcomes = {}

        async def run_next():
            task = left.pop(0)
            outcomes[task.id] = await self.world.supervisor.run_task(task, is_begun=True)

        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                for _ in tasks:
                    nursery.start_soon(run_next)
        return [outcomes[task.id] for task in tasks]

    async def warm_up(self, text="0"):
        for _ in range(16):
            if not self.agent.tasks.trials.are_on:
                await self.run(text)
        assert self.agent.tasks.trials.are_on


@pytest.fixture
def batch_of(start, tmp_path, monkeypatch):
    monkeypatch.setattr(pool, "FORK_IDLE_S", 3_600)
    for name in ("GROUP_S_MAX", "OFFER_S"):
        monkeypatch.setattr(trials, name, 3_600)
    monkeypatch.setattr(trials, "GROUP_FUEL", 1 << 40)

    async def batch_of(source=RUNS_ITS_TEXT, first="0", **changes):
        (tmp_path / "agent.py").write_text(source)
        facts = {"name": "hostile", "wasm_path": "", "source": str(tmp_path), "memory_mb": 64}
        agent = spec(**facts, capabilities=frozenset(), wall_clock_s=600, **changes)
        batch = Batch(await start(agent), monkeypatch)
        if first:
            await batch.warm_up(first)
            batch.agent.tasks.run_times.expected_s = 0.0  # so that eight tasks are not put back
        return batch

    return batch_of


def text_of(outcome):
    return json.loads(outcome.parts_json)[0]["text"]


async def test_hostile_agent_sees_nothing_of_the_other_tasks_in_groups_of_two_senders(batch_of):
    batch = await batch_of(SMALL_HOARDER, "secret-old", share_originators=True)
    (control,) = await batch.run("secret-ann hide('secret-own'); found.extend(leftovers())")
    assert "secret-own" in text_of(control), "the search works"
    await batch.warm_up("secret-old")
    batch.groups.clear()
    batch.pids.clear()
    tasks = [
        batch.task(f"secret-{letter * 3} print(end=secret)", (FRIEND, STRANGER)[number % 2])
        for number, letter in enumerate("abcdefghijkl")
    ]
    found, *drawn = zip(*(text_of(end).split() for end in await batch.run(*tasks)), strict=True)
    assert set(found) == {"[]"}
    assert [len(set(values)) for values in drawn] == [12, 12, 12]
    assert [len(group) for group in batch.groups] == [6, 6]
    assert all(len({task.sender for task in group}) == 1 for group in batch.groups)
    assert len(set(batch.pids)) == 2
    assert batch.agent.tasks.trials.are_on, "no task needed an attempt"


async def test_trial_leaves_the_same_trace_lines_and_usage_as_an_attempt(batch_of):
    batch = await batch_of()
    task = batch.task("print('one') or print('two') or random.random()")
    usage = batch.agent.usage
    seen = []
    for is_tried in (True, False):
        assert batch.agent.tasks.trials.are_on is is_tried
        batch.world.node.said.clear()
        usage.calls.clear()
        (outcome,) = await batch.run(task)
        lines = list(batch.world.node.said)
        seen.append((outcome, outcome.trace, usage.fuel_last, dict(usage.calls), lines))
        batch.agent.tasks.trials.end()
    assert batch.groups == [[task]]
    assert seen[0] == seen[1]
    assert seen[0][3] == {"task.random": 1, "task.log": 2}
    assert not (await batch.agent.replay(Trace.decode(seen[0][1]))).differs


@pytest.mark.parametrize(
    "code",
    [
        "time.time() and 0",
        "sum(range(3_000_000)) and 0",
        f"[print(n) for n in range({TRIAL_LINES_MAX + 1})] and 0",
        "len(bytearray(20 << 20)) and 0",
    ],
)
async def test_task_that_is_not_short_ends_the_trials_and_everything_runs_once(batch_of, code):
    batch = await batch_of(has_workers=True)
    assert batch.agent.capacity == GROUP_MAX
    batch.world.node.said.clear()
    outcomes = await batch.run("print('a')", f"print('b') or {code}", "print('c')")
    assert list(map(text_of, outcomes)) == ["None", "0", "None"]
    assert len(batch.groups) == 1
    assert [line for line in said(batch) if line.isalpha()] == ["a", "b", "c"]
    assert batch.agent.capacity < GROUP_MAX


def said(batch):
    return [line.partition(": ")[2] for line in batch.world.node.said]


async def test_task_that_raises_in_a_group_fails_alone(batch_of):
    batch = await batch_of()
    first, failed, last = await batch.run("1", "1 / 0", "3")
    assert (text_of(first), text_of(last)) == ("1", "3")
    assert (failed.code, failed.is_bug) == ("guest-error", True)


async def test_fork_with_unread_results_ends_with_its_group(batch_of):
    batch = await batch_of()
    await batch.run("1", "2")
    await batch.run("1", "1 / 0", "3")
    assert batch.kept_forks == [True, False]


async def test_task_keeps_its_randomness_after_a_failed_trial(batch_of):
    batch = await batch_of()
    task = batch.task("random.random()")
    (tried,) = await batch.run(task)
    text = "(random.random(), time.time())[0]"
    (again,) = await batch.run(replace(batch.task(text), id=task.id))
    assert len(batch.groups) == 2
    assert text_of(again) == text_of(tried)


async def test_task_that_is_received_again_gets_new_randomness(batch_of):
    """A pool task's ID follows from its content, so its sender could repeat a lucky draw."""
    batch = await batch_of(first="")
    start = StartAttempt(bytes(32), "hostile", bytes(32), (), "", 0)
    task = batch.task("random.random()")
    drawn = set()
    for received_ms in range(6):
        received = task_run(start._replace(received_ms=received_ms), bytes(32))
        received = replace(received, message_json=task.message_json, expires_ms=task.expires_ms)
        drawn.update(map(text_of, await batch.run(received)))
    assert batch.groups, "both attempts and trials have drawn"
    assert len(drawn) == 6


async def test_task_with_stored_calls_is_replayed_instead_of_tried(batch_of):
    batch = await batch_of()
    task = batch.task("random.random()")
    stored = RememberedAnswer(read_request(KEY_CALL).hash, whole(bytes(KEY_BYTES).hex()))
    batch.world.node.state.calls[task.id, 0] = stored
    (outcome,) = await batch.run(task)
    assert isinstance(outcome, AttemptCompleted)
    assert not batch.groups


async def test_task_that_was_dispatched_before_the_trials_ended_is_put_back(batch_of):
    batch = await batch_of(has_workers=True)
    batch.agent.tasks.run_times.expected_s = 60.0
    batch.agent.tasks.trials.end()
    first, late = await batch.run("1", "2")
    assert (text_of(first), late) == ("1", AttemptPutBack())


async def test_one_worker_keeps_the_order_across_trials_and_attempts(batch_of):
    batch = await batch_of(has_workers=True)
    batch.world.node.said.clear()
    tasks = [batch.task(f"print({number})") for number in range(8)]
    tasks[5] = batch.task("print(5) or time.time()")
    await batch.run(*tasks)
    assert batch.groups == [tasks]
    assert said(batch) == list("01234567")


async def test_group_does_not_overtake_a_task_that_cannot_be_tried(batch_of):
    batch = await batch_of(has_workers=True)
    batch.world.node.said.clear()
    tasks = [batch.task(f"print({number})") for number in range(8)]
    in_conversation = tasks[6].message_json.replace("{", '{"contextId":"c",', 1)
    tasks[6] = replace(tasks[6], message_json=in_conversation)
    await batch.run(*tasks)
    assert batch.groups == [tasks[4:6]], "after a streak of four"
    assert said(batch) == list("01234567")


async def test_tasks_that_arrive_during_a_group_form_one_more(batch_of, nursery):
    batch = await batch_of()
    arrivals = [batch.task("1") for _ in range(3)]
    read_result = trials._read_result

    async def read_after_arrivals(worker):
        while arrivals:
            nursery.start_soon(batch.run, arrivals.pop())
            await trio.testing.wait_all_tasks_blocked()
        return await read_result(worker)

    with patch.object(trials, "_read_result", read_after_arrivals):
        await batch.run("1")
        await batch.world.wait_until(lambda: not batch.agent.is_busy)
    assert [len(group) for group in batch.groups] == [1, 3]
    assert len(set(batch.pids)) == 1


async def test_tasks_behind_a_slow_one_return_to_the_queue_of_the_node(batch_of):
    batch = await batch_of(has_workers=True)
    batch.agent.tasks.run_times.expected_s = 60.0
    done, slow, *behind = await batch.run("1", *["time.time() and 2"] * 20)
    assert (text_of(done), text_of(slow)) == ("1", "2")
    assert behind == [AttemptPutBack()] * 19
    assert not batch.agent.is_busy


async def test_task_stays_short_while_its_worker_gets_no_cpu(batch_of, monkeypatch):
    receive = ForkedWorker.receive

    async def receive_late(worker):
        await trio.sleep(0.3)
        return await receive(worker)

    batch = await batch_of(first="")
    leases = []
    monkeypatch.setattr(
        TaskTrials, "note_attempt", lambda _trials, lease, _end: leases.append(lease)
    )
    monkeypatch.setattr(ForkedWorker, "receive", receive_late)
    await batch.run("time.time()")
    (lease,) = leases
    assert lease.work_s <= lease.computed_s - 0.5, "at least two frames were late"


@pytest.mark.parametrize("cancelled", [0, 1])
async def test_task_that_is_cancelled_in_a_group_has_no_result(batch_of, cancelled):
    batch = await batch_of()
    batch.on_group = lambda tasks: batch.agent.cancel(tasks[cancelled].id)
    tasks = [batch.task("1"), batch.task("1")]
    outcomes = dict(zip(tasks, await batch.run(*tasks), strict=True))
    assert outcomes.pop(batch.groups[0][cancelled]) == AttemptCancelled()
    assert list(map(text_of, outcomes.values())) == ["1"]


async def test_task_that_expires_in_a_group_has_no_result(batch_of):
    batch = await batch_of()
    node = batch.world.node
    batch.on_group = lambda _: setattr(node, "now_ms", node.now_ms + 2_000)
    late, other = await batch.run(batch.task("1", expires_ms=node.now_ms + 1_000), "2")
    assert (late, text_of(other)) == (EXPIRED, "2")


async def test_group_of_a_sender_that_is_removed_has_no_results_or_lines(batch_of):
    batch = await batch_of()
    ports = batch.world.host_context.ports
    removed = SimpleNamespace(permissions=lambda _: (Permissions(FRIEND, gone="was removed"),))
    batch.on_group = lambda _: setattr(ports, "permissions", removed)
    batch.world.node.said.clear()
    outcomes = await batch.run("print('a')", "print('b')")
    assert len(batch.groups) == 1
    assert all(isinstance(outcome, AttemptFailed) for outcome in outcomes)
    assert not said(batch)


async def test_stopped_agent_completes_no_task_of_its_group(batch_of):
    batch = await batch_of()
    batch.on_group = lambda _: batch.agent.stop("enough")
    assert await batch.run("1", "2") == [AttemptFailed("agent-stopped", "enough")] * 2


async def test_violation_in_a_group_names_its_task_and_stops_the_agent(batch_of, monkeypatch):
    async def violated(_worker):
        return Exit(signal=signal.SIGSYS)

    batch = await batch_of(has_workers=True)
    monkeypatch.setattr(ForkedWorker, "wait", violated)
    tasks = [batch.task(text) for text in ("1", "time.time()", "3")]  # the call ends the fork
    first, *others = await batch.run(*tasks)
    records = [
        record for record in batch.world.node.state.audit if record.event is AuditEvent.VIOLATION
    ]
    assert [record.task_id for record in records] == [tasks[1].id]
    assert isinstance(first, AttemptCompleted)
    assert not any(isinstance(outcome, AttemptCompleted) for outcome in others)


async def test_no_group_forms_while_a_task_is_suspected_of_a_crash(batch_of):
    batch = await batch_of(has_workers=True)
    batch.world.node.has_crash_suspects = True
    assert (batch.agent.capacity, batch.agent.task_slots) == (1, 1)
    await batch.run("1")
    assert not batch.groups


async def test_places_are_only_offered_soon_after_a_success(batch_of, monkeypatch):
    batch = await batch_of(has_workers=True)
    monkeypatch.setattr(trials, "OFFER_S", 0)
    assert batch.agent.capacity == 1


async def test_agent_whose_import_reads_the_clock_gets_no_key_and_no_trials(batch_of):
    batch = await batch_of(f"{RUNS_ITS_TEXT}\nbegan = time.time()\n", first="")
    for _ in range(4):
        assert list(map(text_of, await batch.run("1"))) == ["1"]
    assert not batch.groups


async def test_rare_failures_keep_the_trials_but_frequent_ones_end_them(batch_of):
    batch = await batch_of()
    for _ in range(6):
        await batch.run(*["0"] * trials.STREAK_PAYING)
        await batch.run("1 / 0")
        await batch.run("0")
        await batch.run("0")
        assert batch.agent.tasks.trials.are_on
    for _ in range(3):
        await batch.warm_up()
        await batch.run("1 / 0")
    for _ in range(8):
        await batch.run("0")
    assert not batch.agent.tasks.trials.are_on


async def test_task_that_gets_its_slot_during_a_hold_is_not_tried(batch_of):
    batch = await batch_of(has_workers=True)
    batch.groups.clear()
    trials = batch.agent.tasks.trials
    trials.queue.slots.ask(b"busy")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(batch.run, "0")
        await trio.testing.wait_all_tasks_blocked()
        batch.agent.hold("the owner has paused it")
        for _ in range(8):  # as if attempts had ended after that
            trials._note_success(0)
        trials.queue.slots.give_back(b"busy")
        await trio.testing.wait_all_tasks_blocked()
        batch.agent.start()
    assert batch.groups == []
