"""The store's caches stay consistent with its tables across rollbacks."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from identity.envelope import Kind
from sync.storage.database import MEMORY, Database
from sync.tasks import store as module
from sync.tasks.rows import Outgoing, ReceivedTask, SentTask
from sync.tasks.schema import SCHEMA
from sync.tasks.states import DeliveryStatus, SenderPhase
from sync.tasks.store import TaskStore

IDS = [bytes([number]) for number in range(4)]
PEERS = (b"ann", b"bob", b"cy")
AGENTS = ("echo", "clerk")


def change(store: TaskStore, dice: Random) -> None:
    """Call one of the methods that write."""
    id_, peer, agent = dice.choice(IDS), dice.choice(PEERS), dice.choice(AGENTS)
    sent, received, outbox, n = store.sent, store.received, store.outbox, dice.randrange(1, 99)
    task, chain = received.get(id_), dice.choice(["", '["hop"]'])
    new_sent = SentTask(id_, peer, agent, "m", None, b"", None, None, n, n, n, n, client="editor")
    new = ReceivedTask(
        id_,
        peer,
        agent,
        None,
        None,
        b"",
        n,
        n,
        chain,
        "{}",
        finished_ms=dice.choice([None, None, n]),
    )
    outgoing = Outgoing(PEERS[0], id_[0], id_, Kind.TASK, id_, b"", n)
    counted = dice.choice(list(DeliveryStatus))
    dice.choice(
        [
            lambda: sent.get(id_) or sent.add(new_sent),
            lambda: sent.set_status(id_, counted),
            lambda: sent.set_progress(id_, "{}", n),
            lambda: sent.set_cancel(id_, n),
            lambda: sent.end(
                id_, dice.choice(list(SenderPhase)), ended_ms=n, reason="", result="{}"
            ),
            lambda: sent.release("editor"),
            lambda: sent.purge(100, 0, 9),
            lambda: task or received.add(new),
            lambda: received.set_cancel(id_, "why"),
            lambda: received.set_outbox(id_, None),
            lambda: task and received.finish(task, finished_ms=n, reason="", result="{}", outbox=n),
            lambda: received.purge(100, ("", 0), 9),
            lambda: outbox.get(PEERS[0], id_[0]) or outbox.add(outgoing),
            lambda: outbox.keep(PEERS[0], id_[0]),
            lambda: outbox.requeue_acknowledged(PEERS[0]),
            lambda: outbox.drop(PEERS[0], id_[0]),
            lambda: store.sponsor(peer, PEERS[0]),
            lambda: store.set_epoch(peer, bytes([n])),
            lambda: store.raise_purged(peer, n),
            lambda: store.correct_clock(n),
        ]
    )()


def block(store: TaskStore, dice: Random, depth: int = 0) -> Counter[bytes]:
    """Run a transaction with savepoints, of which any may fail; return what stays counted."""
    counted = Counter[bytes]()
    with suppress(InterruptedError), store.database.transaction():
        for peer in dice.choices(PEERS, k=3):
            change(store, dice)
            store.count(peer, received=1)
            counted[peer] += 1
            if depth < 2 and dice.random() < 0.2:
                counted += block(store, dice, depth + 1)
        if dice.random() < 0.2:
            counted.clear()
            raise InterruptedError
    return counted


def answers(store: TaskStore) -> list[object]:
    return [
        *map(store.sent.get, IDS),
        *map(store.received.get, IDS),
        *(store.outbox.get(PEERS[0], id_[0]) for id_ in IDS),
        *map(store.received.queues, AGENTS),
        *map(store.peer, PEERS),
        *map(store.with_sponsored, PEERS),
    ]


@pytest.mark.job("long")
@pytest.mark.parametrize("most", [1, 9])
def test_cached_store_agrees_with_a_freshly_opened_store(
    most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("NEW_ROWS_MAX", "ACCOUNTS_MAX", "AGENTS_MAX"):
        monkeypatch.setattr(module, name, most)
    for seed in range(12):
        database = Database.open(MEMORY, schemas=SCHEMA)
        store, dice, counted = TaskStore(database), Random(seed), Counter[bytes]()
        for _ in range(25):
            counted += block(store, dice)
            assert answers(TaskStore(database)) == answers(store), seed
            assert all(store.peer(peer).received == counted[peer] for peer in PEERS), seed


def test_limits_see_what_the_open_transaction_has_counted() -> None:
    """Otherwise sponsored peers could exceed the limits with tasks that share a commit."""
    store = TaskStore(Database.open(MEMORY, schemas=SCHEMA))
    with store.database.transaction():
        for count, peer in enumerate(PEERS, start=1):
            store.sponsor(peer, PEERS[0])
            store.count(peer, received=1)
            assert store.with_sponsored(PEERS[0]).received == count
        store.count(b"new", sent=1)
        assert b"new" in store.peers()
        store.count(b"new", sent=1)
        assert store.all_peers().sent == 2


def test_acknowledged_envelopes_are_lazily_requeued_after_peer_restart() -> None:
    """A peer chooses when it restarts, and may have 10,000 tasks then."""
    database = Database.open(MEMORY, schemas=SCHEMA)
    outbox, peer = TaskStore(database).outbox, PEERS[0]

    def due(after: int, limit: int = 9) -> list[int]:
        return [row.number for row in outbox.waiting(peer, after, limit)]

    with database.transaction():
        for number in range(1, 6):
            id_ = bytes([number]) * 32
            outbox.add(Outgoing(peer, number, id_, Kind.TASK, id_, b"", 0))
            outbox.keep(peer, number)
        assert due(0) == []
        assert outbox.requeue_acknowledged(peer)
    with suppress(InterruptedError), database.transaction():
        due(0)
        raise InterruptedError
    with database.transaction():
        assert due(0, 2) == [1, 2]
        assert database.value("SELECT count(*) FROM tasks_outbox WHERE kept") == 3
        outbox.keep(peer, 1)
        assert due(0) == [2, 3, 4, 5], "after a new link, without what was acknowledged again"
