"""Count the SQL statements per task on two full nodes, with receipts, recording and audit.

Time advances only while the nodes, link and worker are all idle, so the same tasks share each
commit on every machine. `python -m bench --only task_commits` counts in real time.
"""

import math
import time
from functools import partial

import pytest
import trio
import trio.testing

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.task.operations import send
from akshi_mesh.node_services import NodeServices
from bench.task_counts import COMMITS, STATEMENTS, counted, linked_nodes
from sandbox.agents.worker_session import WorkerSession
from sandbox.pacing.rate import LoopShare
from sync.tasks import outbox

pytestmark = pytest.mark.slow("processes")

STEP_S = 0.0011  # no timer is a multiple of this, so rounding has no effect
ROUNDS = 5  # other services' timers add statements to some rounds


async def ask(a: NodeServices, b: NodeServices, message_id: str) -> None:
    """Run one task, as `akshi_mesh.client` does."""
    passed = send.bind(f"{b.did}/echo", "hello", message_id=message_id, wait_s=600)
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
