"""What happens to stored events over time, and under quotas that real nodes are slow to reach."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.running import events
from akshi_mesh.tables import TABLES
from identity.keys import Did
from sandbox.errors import FaultCode, PortRefused
from sandbox.ports import TaskRun
from sync.storage.database import MEMORY, Database
from sync.tasks.early_events import KEPT_MS, PER_PARTY_MAX, PURGED_AT_ONCE
from sync.tasks.store import TaskStore
from tests.sandbox.capabilities.flow_helpers import BOB, ME


@pytest.fixture
def port():
    with closing(Database.open(MEMORY, schemas=TABLES)) as database:
        node = SimpleNamespace(
            did=Did.parse(ME),
            database=database,
            tasks=TaskStore(database),
            ports=SimpleNamespace(labels=None),
            trust=SimpleNamespace(sponsor_of=lambda key: key),
        )
        yield events.EventAdapter(node)


def task_of(did, chain=()):
    return TaskRun(bytes(32), "claims", did, did, chain, "{}", 0)


def add(port, task, count=1):
    with port.node.database.transaction():
        for _ in range(count):
            port.add(task, "key", "1")


def refusal_of(port, task):
    with pytest.raises(PortRefused) as refused:
        add(port, task)
    return refused.value.fault.code


async def test_event_waits_for_thirty_days_and_is_then_deleted(port, monkeypatch):
    monkeypatch.setattr(events, "settled_ms", lambda: 0)
    add(port, task_of(BOB), 2 * PURGED_AT_ONCE + 1)
    for now_ms, is_kept in ((KEPT_MS - 1, True), (KEPT_MS, False)):
        monkeypatch.setattr(events, "settled_ms", lambda now_ms=now_ms: now_ms)
        assert port.has(task_of(ME), BOB, "key") is is_kept
        await port.delete_expired()
        assert bool(port.node.tasks.events.owners()) is is_kept


@pytest.mark.parametrize("erased", [b"first", b"other"])
async def test_erasure_finds_an_event_after_the_rows_of_its_tasks_are_gone(port, erased):
    task = task_of(BOB)
    parents = {task.id: b"middle", b"middle": b"first"}
    rows = {task_id: SimpleNamespace(origin_task=parent) for task_id, parent in parents.items()}
    port.node.tasks.sent = SimpleNamespace(get=rows.get)
    add(port, task)
    rows.clear()
    await port.erase_task(b"", erased)
    assert port.has(task, BOB, "key") is (erased != b"first")
    await port.erase_task(b"", task.id)
    assert not port.has(task, BOB, "key")


def test_all_agents_of_a_node_share_its_quota_and_a_take_frees_it(port):
    add(port, task_of(f"{BOB}/garage"), PER_PARTY_MAX)
    assert refusal_of(port, task_of(f"{BOB}/office")) is FaultCode.RATE_LIMITED
    add(port, task_of(ME))
    with port.node.database.transaction():
        assert port.take(task_of(ME), BOB, "key") == "1"
    add(port, task_of(BOB))


def test_sponsor_cannot_multiply_its_quota_with_new_keys(port, monkeypatch):
    monkeypatch.setattr(events, "PER_SPONSOR_MAX", 3)
    port.node.trust.sponsor_of = lambda _key: b"sponsor"
    add(port, task_of(BOB), 3)
    assert refusal_of(port, task_of(BOB)) is FaultCode.RATE_LIMITED
    add(port, task_of(ME))


def test_task_of_an_ended_token_does_not_count_as_the_owners(port):
    assert refusal_of(port, task_of(ME, (f"{ME}/client.ed",))) is FaultCode.NOT_ALLOWED


def test_asking_for_an_event_lets_an_error_pause_the_task(port):
    task = task_of(BOB)
    assert not port.node.tasks.pauses.is_qualified(task.id)
    with port.node.database.transaction():
        assert port.take(task, BOB, "key") is None
    assert port.node.tasks.pauses.is_qualified(task.id)
