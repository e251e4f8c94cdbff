"""A guest's floods use bounded memory in the node, and its actions are still counted."""

import itertools
import tracemalloc
from collections.abc import Iterator
from dataclasses import replace

import pytest
import trio.testing

from akshi_mesh.features.approvals.store import CLOSED_PER_AGENT_MAX
from identity.trust import Capability
from sandbox.agents.attempt import KEPT_BYTES_MAX, Attempt
from sandbox.agents.trace import TRACE_BYTES_MAX
from sandbox.audit import FOLDS_MAX, RECORDS_BURST, AuditEvent, AuditRecord, AuditWriter
from sandbox.errors import Fault, FaultCode
from sandbox.hostcall import TEXT_BYTES_MAX, Call
from sandbox.rules.approvals import PENDING_PER_AGENT_MAX, ApprovalRule
from sync.errors import TooManyCalls
from sync.storage.database import MEMORY, Database
from sync.tasks.running import CALLS_MAX, RunningTasks
from sync.tasks.schema import SCHEMA
from tests.akshi_mesh.features.approvals.local_world import World
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task

pytestmark = pytest.mark.slow("long")

MIB = 1 << 20


@pytest.fixture
def allocated() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


class Endless(FakeNode):
    """A journal whose reads always return a megabyte."""

    async def read(self, *, journal: str, task_id: bytes, after: str, limit: int) -> str:
        return f"{after:>{TEXT_BYTES_MAX - 100}}"


async def test_stored_call_results_use_bounded_memory(
    autojump_clock: trio.testing.MockClock, allocated: None
) -> None:
    """The guest requests 40 MB of results, and is refused after 16 MB."""
    node = Endless()
    attempt = Attempt(node.host_context().agent_context(spec()), task())
    given, refused = 0, 0
    for number in range(40):
        answer = await attempt.answer(Call(number, "journal.read", (str(number), 1)))
        if isinstance(answer, Fault):
            assert answer.code is FaultCode.BUDGET_EXCEEDED
            refused += 1
        else:
            assert not refused, "an answer after the limit"
            given += len(answer)
    assert refused > 20
    assert given <= KEPT_BYTES_MAX + 2 * TEXT_BYTES_MAX
    now, _peak = tracemalloc.get_traced_memory()
    assert now < KEPT_BYTES_MAX + 4 * MIB
    assert attempt.trace(("ok", "[]")) is None
    assert attempt._answered_chars <= TRACE_BYTES_MAX + TEXT_BYTES_MAX


def test_stored_calls_per_task_are_limited() -> None:
    """The store enforces its own limit, whatever its callers do."""
    database = Database.open(MEMORY, schemas=SCHEMA)
    calls = RunningTasks(database)
    with database.transaction():
        for number in range(CALLS_MAX):
            calls.remember(bytes(32), number, bytes(32), b"o")
        with pytest.raises(TooManyCalls):
            calls.remember(bytes(32), CALLS_MAX, bytes(32), b"o")


async def test_identical_refusals_are_coalesced_in_audit_log(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    approvals = node.host_context().agent_context(spec(capabilities=frozenset()))
    attempt = Attempt(approvals, task())
    for number in range(5_000):
        await attempt.answer(Call(number, "journal.append", ("tag", "text")))
        await trio.lowlevel.checkpoint()  # as between two calls of a real guest
        node.now_ms = NOW_MS + number // 4  # a real guest makes 4,000 calls per second
    approvals.audit_writer.close()
    assert len(node.state.audit) < 10
    assert sum(record.count for record in node.state.audit) == 5_000
    assert {record.event for record in node.state.audit} == {AuditEvent.REFUSED}


def test_distinct_refusals_are_coalesced_after_audit_budget() -> None:
    """Each record is written in full while the budget lasts. Later ones lose their details."""
    node = FakeNode()
    ledger = AuditWriter(node, now_s=0.0)
    flood = RECORDS_BURST + 20_000
    first = AuditRecord(
        NOW_MS,
        AuditEvent.REFUSED,
        "a",
        "o",
        bytes(32),
        0,
        "journal.append",
        "invalid",
        "",
        bytes(32),
    )
    for number in range(flood):
        assert ledger.record(replace(first, detail=str(number)), now_s=0.0)
        assert len(ledger._coalescer) <= FOLDS_MAX
    ledger.close()
    assert sum(record.count for record in node.state.audit) == flood
    assert len(node.state.audit) <= RECORDS_BURST + 2 * FOLDS_MAX


def test_actions_are_refused_when_audit_budget_is_exhausted() -> None:
    """An action that cannot be recorded does not happen, so the audit budget also limits
    actions.
    """
    node = FakeNode()
    ledger = AuditWriter(node, now_s=0.0)
    act = AuditRecord(
        NOW_MS, AuditEvent.DONE, "a", "o", bytes(32), 0, "journal.append", "", "", bytes(32)
    )
    done = sum(ledger.record(act, now_s=0.0) for _ in range(RECORDS_BURST + 5_000))
    assert done == RECORDS_BURST == len(node.state.audit)


@pytest.mark.usefixtures("no_cpu_throttling")
async def test_approval_flood_keeps_bounded_rows(nursery: trio.Nursery) -> None:
    """Three hundred tasks request approval and then end. Eight requests stay open, and few rows
    remain.
    """
    node, world = FakeNode(), World(wall_ms=NOW_MS)
    approvals = world.approvals()
    host_context = node.host_context()
    host_context.ports = replace(host_context.ports, approvals=approvals)
    agent = host_context.agent_context(spec(approval={Capability.JOURNAL: ApprovalRule("always")}))
    answers: list[str | Fault] = []

    async def ask(number: int) -> None:
        attempt = Attempt(agent, task(number))
        answers.append(await attempt.answer(Call(0, "journal.append", ("tag", str(number)))))

    numbers = itertools.count(1)
    for _ in range(300):
        number = next(numbers)
        with trio.CancelScope() as scope:
            nursery.start_soon(ask, number)
            await trio.testing.wait_all_tasks_blocked()
        assert not scope.cancelled_caught
        assert len(approvals.table.open()) <= PENDING_PER_AGENT_MAX
        if number % 2:
            approvals.withdraw(task(number).id, "its task has ended")
            await trio.testing.wait_all_tasks_blocked()
        world.pass_ms(1_000)
        node.now_ms += 1_000
    assert len(approvals.table.open()) == PENDING_PER_AGENT_MAX
    assert len(approvals.table.closed(limit=10_000)) <= CLOSED_PER_AGENT_MAX
    assert [answer for answer in answers if isinstance(answer, str)] == []
    assert node.state.staged == []
    nursery.cancel_scope.cancel()
