"""Host adapters: journal paging within the response limit, and waiting for subtasks."""

import json
import threading
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from akshi_mesh.features.agents.running.deadlocks import DeadlockCheck
from akshi_mesh.features.agents.running.journal_adapter import JournalAdapter, read_page
from akshi_mesh.features.agents.running.subtasks import TaskAdapter
from akshi_mesh.features.journal.search import JournalSearch
from identity.keys import Did, SigningKey
from identity.trust import CapRight, Scope
from sandbox.agents.attempt import CALLS_PER_TASK_MAX
from sandbox.hostcall import TEXT_BYTES_MAX
from sandbox.ports import EndedTask
from sync.embeddings import HashingEmbedder
from sync.journal.entry import Cursor
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.search import SearchIndex
from sync.storage.database import Database
from sync.tasks.device_context import DeviceContext
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.running import CALLS_MAX
from sync.tasks.schema import SCHEMA
from sync.tasks.states import SenderPhase, TaskState
from sync.tasks.store import SentTable, TaskStore
from tests.sync.journal_mesh import Mesh

AUTHOR = SigningKey.from_seed(bytes(32)).public_key


class Journal:
    """A journal view whose entries all have this text. Nothing is staged."""

    def __init__(self, count: int, text: str) -> None:
        entry = SimpleNamespace(nonce=b"n", time=1 << 32, originator="o", tag="t", text=text)
        self.entries = [
            SimpleNamespace(
                entry=entry, author=AUTHOR, cursor=Cursor(0, bytes(16), number), is_in_future=False
            )
            for number in range(count)
        ]

    def read(self, _agent: str, *, after: str, limit: int, now_ms: int) -> list[Any]:
        return self.entries[Cursor.parse(after).seq + 1 if after else 0 :][:limit]

    def staged_count(self, _agent: str, _task_id: bytes) -> int:
        return 0


@pytest.mark.parametrize(("count", "text"), [(700, "x" * 16_000), (2_500, "short"), (0, "")])
def test_journal_of_any_length_is_read_in_bounded_pages(count: int, text: str) -> None:
    journal: Any = Journal(count, text)
    after: str | None = ""
    found = pages = 0
    while after is not None:
        answer = read_page(journal, "a", b"", after=after, limit=1_000, now_ms=0)
        assert len(answer.encode()) <= TEXT_BYTES_MAX
        page = json.loads(answer)
        found, pages, after = found + len(page["entries"]), pages + 1, page["next"]
    assert found == count
    assert pages <= 1 + count // 50


@pytest.mark.parametrize(("limit", "chars"), [(1, 2), (7, 2), (1_000, 16_000)])
def test_paging_includes_staged_entries_and_terminates_while_staging(
    limit: int, chars: int
) -> None:
    mesh, task = Mesh(1), bytes(32)
    (node,) = mesh.nodes
    texts = ["stored"]
    node.write("stored", mesh.now)

    def stage() -> None:
        texts.append(str(len(texts)).ljust(chars))
        with node.database.transaction():
            node.engine.stage(
                "notes",
                node.id,
                task_id=task,
                number=len(texts),
                tag="t",
                text=texts[-1],
                originator="me",
                now=mesh.now,
            )

    for _ in range(70):
        stage()
    after, found = "", []
    while after is not None:
        answer = read_page(
            node.view, "notes", task, after=after, limit=limit, now_ms=mesh.now.wall_ms
        )
        assert len(answer.encode()) <= TEXT_BYTES_MAX
        page = json.loads(answer)
        found += [entry["text"] for entry in page["entries"]]
        assert len(found) <= 72, "it follows its own entries for ever"
        after = page["next"]
        stage()
    assert found == texts[: 72 if limit == 1 else 71]


async def test_wait_does_not_reread_unfinished_subtasks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer controls the size of its progress reports, and how often it sends them."""
    tables = TaskStore(Database.open(":memory:", schemas=SCHEMA))
    waiting, peer = bytes(32), b"p" * 32
    times = {"created_ms": 1, "expires_ms": 2}
    tables.received.add(
        ReceivedTask(waiting, peer, "a", "m", None, b"", **times, provenance="", message="")
    )
    ids = [bytes([number]) * 32 for number in range(1, 4)]
    for sent in ids:
        tables.sent.add(
            SentTask(
                *(sent, peer, "b", sent.hex(), None, b"", waiting, 1),
                **times,
                size_bytes=1,
                outbox=None,
            )
        )
    reads: list[list[bytes]] = [[]]
    get = SentTable.get
    monkeypatch.setattr(SentTable, "get", lambda table, id: reads[-1].append(id) or get(table, id))

    class Router:
        async def wait_changed(self, _task_ids: object) -> None:
            await trio.lowlevel.checkpoint()
            reads.append([])
            if len(reads) == 4:
                tables.sent.end(
                    ids[1],
                    SenderPhase.ANSWERED,
                    ended_ms=1,
                    reason="",
                    result="{}",
                )

    mesh: Any = SimpleNamespace(me=AUTHOR)
    unused: Any = None
    waits = DeadlockCheck(lambda _: 8)
    port = TaskAdapter(mesh, tables, Router(), unused, waits, scope_of=unused)
    ended = await port.wait(task_id=waiting, ids=[id.hex() for id in ids], timeout_s=60)
    assert ended == EndedTask(ids[1].hex(), "{}")
    assert reads[1:] == [[], [], [ids[1]]]


def test_store_remembers_all_calls_of_a_task() -> None:
    assert CALLS_MAX >= CALLS_PER_TASK_MAX


def test_circular_wait_is_found() -> None:
    waits = DeadlockCheck(lambda _: 1)
    assert not waits.would_deadlock(b"9", "a", ["b"])
    with waits.waiting(b"1", "a", ["b"]):
        assert waits.would_deadlock(b"9", "b", ["a"])
        assert not waits.would_deadlock(b"9", "b", ["c"])
        with waits.waiting(b"2", "b", ["c"]):
            assert waits.would_deadlock(b"9", "c", ["a"])
            assert not waits.would_deadlock(b"9", "c", ["a", "d"]), "d may end first"
    assert not waits.would_deadlock(b"9", "b", ["a"])


def test_circular_wait_with_a_free_worker_is_allowed() -> None:
    waits = DeadlockCheck(lambda agent: 2 if agent == "a" else 1)
    with waits.waiting(b"1", "a", ["b"]):
        assert not waits.would_deadlock(b"9", "b", ["a"])
        with waits.waiting(b"2", "a", ["b"]):
            assert waits.would_deadlock(b"9", "b", ["a"])


def test_task_with_two_waits_takes_one_slot() -> None:
    waits = DeadlockCheck(lambda agent: 2 if agent == "a" else 1)
    with waits.waiting(b"1", "a", ["c"]), waits.waiting(b"2", "b", ["a"]):
        assert not waits.would_deadlock(b"1", "a", ["b"])
        assert waits.would_deadlock(b"3", "a", ["b"])


async def test_journal_read_runs_off_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer can write a million entries, and hide all of them by forking its log."""
    threads: list[int] = []

    def read(*_: object, **__: object) -> list[Any]:
        threads.append(threading.get_ident())
        return []

    monkeypatch.setattr(JournalView, "read", read)
    database = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    search = JournalSearch(database, SearchIndex.at(None, HashingEmbedder()))
    mesh: Any = None
    clock: Any = lambda: SimpleNamespace(wall_ms=0)  # noqa: E731
    journals = JournalAdapter(mesh, search, {}, clock)
    page = await journals.read(journal="a", task_id=b"", after="", limit=10)
    assert json.loads(page) == {"entries": [], "next": None}
    assert threads
    assert threading.get_ident() not in threads


@pytest.mark.parametrize(
    ("state", "is_local", "is_linked", "is_at_work"),
    [
        (TaskState.WORKING, True, False, True),
        (TaskState.WORKING, False, True, True),
        (TaskState.WORKING, False, False, False),
        (TaskState.SUBMITTED, True, True, False),
    ],
)
def test_subtask_is_at_work_only_if_working_and_reachable(state, is_local, is_linked, is_at_work):
    task = SimpleNamespace(state=state, peer=AUTHOR if is_local else b"far", ended_ms=None)
    tables = SimpleNamespace(sent={b"\x01": task})
    router = SimpleNamespace(is_linked={b"far"} if is_linked else set())
    port = TaskAdapter(SimpleNamespace(me=AUTHOR), tables, router, None, None, scope_of=None)
    assert port.is_at_work("01") is is_at_work


def test_subtask_inherits_scope_of_device_that_started_conversation():
    laptop, sent = SigningKey.from_seed(bytes([1]) * 32).public_key, []
    context_id = str(DeviceContext(laptop, "fix"))
    task = ReceivedTask(b"\x01", AUTHOR, "boss", "m", context_id, b"", 0, 1, "", "{}")

    def submit(order, _now):
        sent.append(order)
        return b"\x02", []

    def scope_of(_agent, originator, chain, _scope):
        return Scope.of(CapRight("a2a", f"{node}/*") for node in (originator, *chain))

    mesh = SimpleNamespace(me=AUTHOR, tasks=SimpleNamespace(submit=submit), after_commit=id)
    tables = SimpleNamespace(received={task.id: task})
    TaskAdapter(mesh, tables, None, int, None, scope_of=scope_of).send(
        task_id=task.id,
        number=1,
        from_agent="boss",
        chain=(),
        target=f"{Did(AUTHOR)}/clerk",
        parts_json="[]",
        expires_ms=1,
    )
    assert {cap.scope for cap in sent[0].scope.caps} == {f"{Did(AUTHOR)}/*", f"{Did(laptop)}/*"}


def test_waiting_task_with_the_lock_blocks_all_workers_of_its_agent() -> None:
    waits = DeadlockCheck(lambda _: 4, holds_turn=lambda task_id: task_id != b"free")
    with waits.waiting(b"first", "a", ["b"]):
        assert waits.would_deadlock(b"second", "b", ["a"])
        assert not waits.would_deadlock(b"free", "b", ["a"])
