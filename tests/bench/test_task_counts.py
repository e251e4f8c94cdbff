"""Count the SQL statements per task on two full nodes, with receipts, recording and audit.

Time advances only while the nodes, link and worker are all idle, so the same tasks share each
commit on every machine. `python -m bench --only task_commits` counts in real time.
"""

import math
import time
from collections import Counter
from functools import partial

import pytest
import trio
import trio.testing

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.task.operations import BulkMessage, send, send_many, wait_many
from akshi_mesh.node_services import NodeServices
from akshi_mesh.transport.links import Links
from bench.task_counts import COMMITS, STATEMENTS, counted, linked_nodes
from identity.auto_ids import AUTO_MARK
from sandbox.agents.worker_session import WorkerSession
from sandbox.pacing.rate import LoopShare
from sync.tasks import outbox

pytestmark = pytest.mark.slow("processes")

STEP_S = 0.0011  # no timer is a multiple of this, so rounding has no effect
ROUNDS = 5  # other services' timers add statements to some rounds


async def ask(a: NodeServices, b: NodeServices, message_id: str) -> None:
    """Run one task, as `akshi_mesh.client` does."""
    passed = send.bind(f"{b.did}/echo", "hello", message_id=message_id + AUTO_MARK, wait_s=600)
    assert (await send.run(a.task, OWNER, passed))["text"] == "hello"


def bytes_in_flight(*nodes: NodeServices) -> int:
    """Return a number that grows while bytes are sent and not yet received."""
    links = [link for node in nodes for link in node.links.links()]
    return sum(link.bytes_sent - link.bytes_received for link in links)


async def cost_of(
    tasks: int, a: NodeServices, b: NodeServices, clock: trio.testing.MockClock
) -> tuple[int, int]:
    """Return the statements and commits for a batch of concurrent tasks, up to the last receipt."""
    at_rest = bytes_in_flight(a, b)  # exclude the bytes of the handshake
    with counted() as counts:
        async with trio.open_nursery() as nursery:
            for number in range(tasks):
                nursery.start_soon(ask, a, b, f"{trio.current_time()} {number}")
            while nursery.child_tasks or b.tasks.peer(a.me).owed:
                await trio.testing.wait_all_tasks_blocked(0.001)
                if bytes_in_flight(a, b) <= at_rest and not b.supervisor.agent("echo").is_busy:
                    clock.jump(STEP_S)
    return counts[STATEMENTS], counts[COMMITS]


async def test_task_uses_exact_number_of_statements_and_commits(
    mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LoopShare, "charge", lambda *_: None)
    monkeypatch.setattr(outbox, "_CLOCK_STEP_MS", math.inf)
    monkeypatch.setattr(WorkerSession, "deadline_s", 1e9)  # a thread enforces it in real time
    mock_clock.rate = 1.0
    async with linked_nodes() as (a, b):
        await ask(a, b, "starts the worker")
        mock_clock.rate = 0.0
        with monkeypatch.context() as patch:
            for name in ("perf_counter", "thread_time"):  # no event loop turn is cut short
                patch.setattr(time, name, partial(float, getattr(time, name)()))
            b.supervisor.agent("echo").tasks.run_times.expected_s = 0.0
            alone = min([await cost_of(1, a, b, mock_clock) for _ in range(ROUNDS)])
            for node in (a, b):  # as between earlier and later tasks
                patch.setattr(node.router.window, "_is_busy", lambda: True)
            together = min([await cost_of(16, a, b, mock_clock) for _ in range(ROUNDS)])
        mock_clock.rate = 1.0
    assert alone == (30, 6)
    assert together == (347, 8)  # 21.7 and 0.5 for each task


async def run_batch(a: NodeServices, *, prefetch: bool) -> None:
    """Run 16 tasks on the pool `@gpu`, as `task map` does."""
    names = (f"{trio.current_time()} {number}{AUTO_MARK}" for number in range(16))
    messages = [BulkMessage(message_id=name, parts=[{"text": "hello"}]) for name in names]
    passed = send_many.bind("@gpu/echo", messages, prefetch=prefetch)
    task_ids = [task["id"] for task in (await send_many.run(a.task, OWNER, passed))["tasks"]]
    passed = wait_many.bind(task_ids, wait_s=600, count=16, gather_s=600)
    ended = (await wait_many.run(a.task, OWNER, passed))["ended"]
    assert [task["outcome"] for task in ended] == ["completed"] * 16


async def test_pool_task_stays_within_its_statements_commits_and_messages(
    mock_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LoopShare, "charge", lambda *_: None)
    monkeypatch.setattr(outbox, "_CLOCK_STEP_MS", math.inf)
    monkeypatch.setattr(WorkerSession, "deadline_s", 1e9)
    messages = Counter[int]()  # by type
    send_message = Links.send

    def count_message(links: Links, peer: bytes, kind: int, *rest, **options):
        messages[kind] += 1
        return send_message(links, peer, kind, *rest, **options)

    async def cost_of_batch(*, prefetch: bool) -> tuple[int, int, int]:
        at_rest = bytes_in_flight(a, b)
        messages.clear()
        with counted() as counts:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(run_batch, a, prefetch=prefetch))
                while nursery.child_tasks or b.tasks.peer(a.me).owed:
                    await trio.testing.wait_all_tasks_blocked(0.001)
                    if bytes_in_flight(a, b) <= at_rest and not agent.is_busy:
                        mock_clock.jump(STEP_S)
        return counts[STATEMENTS], counts[COMMITS], messages.total()

    monkeypatch.setattr(Links, "send", count_message)
    mock_clock.rate = 1.0
    async with linked_nodes() as (a, b):
        a.trust.add(str(b.did), address=None, allow=(), tags=["gpu"])
        await ask(a, b, "starts the worker")
        mock_clock.rate = 0.0
        agent = b.supervisor.agent("echo")
        with monkeypatch.context() as patch:
            for name in ("perf_counter", "thread_time"):
                patch.setattr(time, name, partial(float, getattr(time, name)()))
            agent.tasks.run_times.expected_s = 0.0
            plain = [await cost_of_batch(prefetch=False) for _ in range(ROUNDS)]
            prefetched = [await cost_of_batch(prefetch=True) for _ in range(ROUNDS)]
        mock_clock.rate = 1.0
    # The messages are 16 tasks, 16 results, one query with its response, and one receipt. The
    # other counts are bounds, because the order of trio's tasks decides which share a commit.
    statements, commits, sent = map(min, zip(*plain, strict=True))
    assert statements <= 700  # 44 for each task
    assert commits <= 70
    assert sent == 35
    statements, commits, sent = map(min, zip(*prefetched, strict=True))
    assert statements <= 600  # 37.5 for each task
    assert commits <= 20
    assert sent == 35
