"""Delivery by mail: what is posted and reposted, and its effect. Mail is a function call here."""

import json

import pytest

from identity.envelope import Kind, unopened
from sync.clock import DAY_MS, Moment
from sync.messages import ENVELOPE
from sync.tasks.events import AgentReady, AttemptEnded, MailRead, TaskLimits
from sync.tasks.mail import BUSY_PAUSE_MS, WINDOW_BYTES
from sync.tasks.messages import Completed, text_parts
from sync.tasks.pools import pool_key
from sync.tasks.sender import NewTask
from sync.tasks.states import TaskState
from tests.sync.engine_node import Everything
from tests.verify.nodes import START_MS, Node

HOUR_MS = 3_600_000
BLOB = json.dumps([{"url": "akshi-blob:raw/bafkrei" + "a" * 52 + "/99999"}])


class Pair:
    def __init__(self, **limits) -> None:
        self.passed_ms = 0
        self.ann, self.bob = (
            Node(name, Everything(), self.now, limits=TaskLimits(receipt_delay_s=0, **limits))
            for name in ("ann", "bob")
        )
        for node in (self.ann, self.bob):
            self.restart(node)

    def now(self) -> Moment:
        return Moment(self.passed_ms / 1_000, START_MS + self.passed_ms)

    def restart(self, node: Node) -> None:
        node.boot()
        node.engine.tasks.mail.is_used = True
        node.engine.handle_task_event(AgentReady("echo"))

    def submit(self, parts: str = text_parts("hello"), **more) -> bytes:
        with self.ann.engine.transaction():
            order = NewTask(self.bob.me, "echo", parts, **more)
            task_id, effects = self.ann.engine.tasks.submit(order, self.now())
            self.ann.engine.after_commit(effects)
        return task_id

    def cancel(self, task_id: bytes) -> None:
        with self.ann.engine.transaction():
            self.ann.engine.tasks.cancel(task_id, self.now())

    def other(self, node: Node) -> Node:
        return self.bob if node is self.ann else self.ann

    def post(self, node: Node, room_bytes: int = 64_000) -> list[bytes]:
        node.engine.flush()
        tasks, posted, has_more = node.engine.tasks, [], True
        while has_more:
            with node.engine.transaction():
                peer = self.other(node).me
                rows, lines, has_more = tasks.mail.take(peer, self.now(), room_bytes=room_bytes)
                letter = [row.data for row in rows]
                letter += [tasks.seal_receipt(peer, lines, self.now())] if lines else []
                tasks.mail.stored(rows, self.now())
            assert sum(len(data) + 3 for data in letter) <= room_bytes
            posted += letter
        return posted

    def read(self, node: Node, envelopes: list[bytes]) -> None:
        sender = self.other(node)
        for data in envelopes:
            node.engine.receive_mail(sender.me, sender.engine.hello, [data], is_late=bool)
        node.engine.handle_task_event(MailRead())

    def carry(self, node: Node) -> None:
        self.read(self.other(node), self.post(node))

    def finish(self, task_id: bytes) -> None:
        self.bob.engine.handle_task_event(AttemptEnded(task_id, Completed(text_parts("done"))))

    def wait(self, ms: int) -> None:
        self.passed_ms += ms
        for node in (self.ann, self.bob):
            node.engine.wake()

    def delivery(self, task_id: bytes) -> str:
        views = self.ann.engine.tasks.views
        return views.delivery_status_text(views.get(task_id))


def kinds(envelopes: list[bytes]) -> list[Kind]:
    return [unopened(data).header.kind for data in envelopes]


def test_restart_reposts_nothing_and_retries_back_off_over_a_week() -> None:
    pair = Pair()
    task_id = pair.submit()
    assert pair.delivery(task_id) == "queued"
    assert len(pair.post(pair.ann)) == 1
    pair.restart(pair.ann)
    assert (pair.post(pair.ann), pair.delivery(task_id)) == ([], "posted")
    hours = []
    for hour in range(1, 7 * 24):
        pair.wait(HOUR_MS)
        hours += [hour] * len(pair.post(pair.ann))
    assert hours[0] <= 2
    assert 5 <= len(hours) <= 9
    assert pair.delivery(task_id) == "posted"


def test_envelope_not_stored_by_a_broker_stays_due() -> None:
    pair = Pair()
    task_id = pair.submit()
    with pair.ann.engine.transaction():
        assert pair.ann.engine.tasks.mail.take(pair.bob.me, pair.now(), room_bytes=9_000).rows
    assert pair.delivery(task_id) == "queued"
    assert kinds(pair.post(pair.ann)) == [Kind.TASK]


def test_window_limits_posted_tasks_but_not_cancels() -> None:
    pair = Pair(window=3)
    ids = [pair.submit() for _ in range(6)]
    first = pair.post(pair.ann)
    assert len(first) == 3
    assert "must first acknowledge" in pair.ann.engine.tasks.mail.why_unposted(pair.bob.me)
    pair.cancel(ids[0])
    second = pair.post(pair.ann)
    assert kinds(second) == [Kind.CANCEL]
    pair.read(pair.bob, first + second)
    assert pair.bob.started == [ids[1]], "the cancelled one never starts"
    pair.carry(pair.bob)
    assert kinds(pair.post(pair.ann)).count(Kind.TASK) == 3


def test_window_has_a_byte_limit_and_blob_tasks_wait_for_a_link() -> None:
    pair = Pair()
    with_file = pair.submit(BLOB)
    for _ in range(50):
        pair.submit(text_parts("x" * 50_000))
    pair.submit()
    assert len(pair.post(pair.ann, room_bytes=4_000)) == 1
    assert "max_payload" in pair.ann.engine.tasks.mail.why_unposted(pair.bob.me)
    pair.restart(pair.ann)
    assert WINDOW_BYTES - 51_000 < sum(map(len, pair.post(pair.ann))) < WINDOW_BYTES + 51_000
    assert pair.delivery(with_file) == "queued"
    assert pair.ann.engine.tasks.mail.waits_for_link(with_file)


def test_task_is_reposted_soon_after_a_busy_receipt() -> None:
    pair = Pair(waiting_max=2)
    first, second = pair.submit(), pair.submit()
    pair.carry(pair.ann)
    pair.carry(pair.bob)
    views = pair.ann.engine.tasks.views
    assert views.held_back(views.get(second)) == "its queue is full"
    pair.finish(first)
    pair.wait(BUSY_PAUSE_MS)
    pair.carry(pair.ann)
    assert pair.bob.started == [first, second]


def test_many_receipts_are_split_to_fit_a_small_broker() -> None:
    pair = Pair()
    ids = [pair.submit() for _ in range(100)]
    pair.carry(pair.ann)
    pair.read(pair.ann, pair.post(pair.bob, room_bytes=2_000))
    assert set(map(pair.delivery, ids)) == {"acknowledged"}


@pytest.mark.parametrize("way", ["mail", "link", "an earlier run", "none"])
def test_timed_out_task_is_unknown_if_it_may_have_been_delivered(way: str) -> None:
    pair = Pair()
    task_id = pair.submit(expires_ms=START_MS + HOUR_MS)
    if way == "mail":
        pair.post(pair.ann)
    elif way == "link":
        pair.ann.engine.link_up(pair.bob.me)
        pair.ann.engine.link_down(pair.bob.me)
    elif way == "an earlier run":
        pair.ann.engine.link_up(pair.bob.me)
        pair.restart(pair.ann)
    pair.wait(HOUR_MS)
    result = json.loads(pair.ann.engine.tasks.views.get(task_id).result)
    word = "expired" if way == "none" else "unknown"
    assert (result["metadata"]["code"], pair.delivery(task_id)) == (word, word)
    assert pair.ann.engine.tasks.views.ledger(pair.bob.me).conserved


def test_sender_reads_pending_mail_before_expiring_a_task() -> None:
    pair = Pair()
    task_id = pair.submit(expires_ms=START_MS + HOUR_MS)
    pair.carry(pair.ann)
    pair.finish(task_id)
    waiting = pair.post(pair.bob)
    pair.ann.engine.tasks.mail.is_read = lambda: False
    pair.wait(3 * DAY_MS)
    assert not pair.ann.engine.tasks.views.get(task_id).is_ended
    pair.read(pair.ann, waiting)
    assert pair.ann.engine.tasks.views.get(task_id).state is TaskState.COMPLETED


def test_replayed_mail_for_a_forgotten_task_is_ignored() -> None:
    pair = Pair()
    task_id = pair.submit(expires_ms=START_MS + HOUR_MS)
    letter = pair.post(pair.ann)
    pair.read(pair.bob, letter)
    pair.finish(task_id)
    pair.post(pair.bob)  # lost
    pair.wait(8 * DAY_MS)
    pair.wait(HOUR_MS)
    assert pair.bob.store.received.get(task_id) is None
    pair.read(pair.bob, letter)
    assert (pair.post(pair.bob), pair.bob.started) == ([], [task_id])


def test_link_takes_over_from_mail_and_clears_posted_rows() -> None:
    pair = Pair()
    early = pair.submit()
    pair.post(pair.ann)
    for node in (pair.ann, pair.bob):
        node.engine.link_up(pair.other(node).me)
    late = pair.submit()
    assert pair.post(pair.ann) == []
    for node in (pair.ann, pair.bob):
        node.engine.flush()
        sent = [(kind, body) for _, kind, body in node.sent if kind == ENVELOPE]
        pair.other(node).engine.messages(node.me, sent)
    views = pair.ann.engine.tasks.views
    assert [views.get(task_id).expires_ms - START_MS for task_id in (early, late)] == [
        7 * DAY_MS,
        DAY_MS,
    ]
    assert pair.delivery(early) == "acknowledged"
    assert pair.ann.database.value("SELECT count(*) FROM tasks_posted") == 0


def test_mail_with_foreign_corrupt_or_link_only_envelopes_is_rejected() -> None:
    pair = Pair()
    pair.ann.engine.link_up(pair.bob.me)
    pair.submit(BLOB)
    pair.submit()
    with_file, plain = (body for _, kind, body in pair.ann.sent if kind == ENVELOPE)
    pair.read(pair.bob, [with_file, b"", plain[:-1] + bytes([plain[-1] ^ 1])])
    pair.read(pair.ann, [plain])
    pair.bob.engine.receive_mail(pair.ann.me, b"no hello", [plain], is_late=bool)
    assert (len(pair.bob.refusals), len(pair.ann.refusals)) == (4, 1)
    assert (pair.bob.started, pair.bob.misdeeds, pair.post(pair.bob)) == ([], [], [])


def test_acknowledged_task_is_reposted_only_after_peer_restart() -> None:
    pair = Pair()
    pair.submit()
    pair.carry(pair.ann)
    pair.carry(pair.bob)
    assert pair.post(pair.ann) == []
    pair.restart(pair.bob)
    pair.ann.engine.receive_mail(pair.bob.me, pair.bob.engine.hello, [], is_late=bool)
    assert kinds(pair.post(pair.ann)) == [Kind.TASK]


def bound(pair: Pair, task_id: bytes | None = None) -> bytes:
    """Bind a task for a pool to bob, whose link has ended just before."""
    engine = pair.ann.engine
    with engine.transaction():
        order = NewTask(pool_key("gpu"), "echo", text_parts("hello"))
        task_id = task_id or engine.tasks.submit(order, pair.now())[0]
        (queue,) = pair.ann.store.orders.queues()
        engine.after_commit(engine.tasks.placing.bind(queue, pair.bob.me, {"gpu"}, pair.now()))
    return task_id


def test_pool_task_is_reassigned_after_mailed_refusal_despite_old_mail() -> None:
    pair = Pair()
    task_id = bound(pair)
    first = pair.post(pair.ann)
    assert pair.delivery(task_id) == "posted"
    pair.bob.engine.tasks.receiver.why_not_free = lambda *_: "it is draining"
    pair.read(pair.bob, first)
    refusal = pair.post(pair.bob)
    pair.restart(pair.ann)
    pair.read(pair.ann, refusal)
    views = pair.ann.engine.tasks.views
    assert (views.get(task_id).is_placing, pair.post(pair.ann)) == (True, [])

    pair.bob.engine.tasks.receiver.why_not_free = lambda *_: None
    pair.read(pair.bob, first)
    assert pair.bob.started == []
    second = pair.post(pair.ann) if bound(pair, task_id) else []
    pair.read(pair.ann, refusal)
    assert not views.get(task_id).is_placing
    pair.read(pair.bob, second + first + second)
    pair.finish(task_id)
    pair.carry(pair.bob)
    assert (pair.bob.started, views.get(task_id).state) == ([task_id], TaskState.COMPLETED)
    assert all(ledger.conserved for ledger in views.ledgers())


@pytest.mark.parametrize("end", ["cancel", "expiry"])
def test_pool_task_ended_in_the_mailbox_is_never_started_or_reassigned(end: str) -> None:
    pair = Pair()
    task_id = bound(pair)
    letter = pair.post(pair.ann)
    if end == "cancel":
        pair.cancel(task_id)
    else:
        pair.wait(DAY_MS)
        assert pair.delivery(task_id) == "unknown"
    pair.read(pair.bob, letter + pair.post(pair.ann))
    pair.carry(pair.bob)
    views = pair.ann.engine.tasks.views
    state = TaskState.CANCELED if end == "cancel" else TaskState.REJECTED
    assert (views.get(task_id).state, pair.bob.started) == (state, [])
    assert pair.ann.store.orders.queues() == {}
    assert all(ledger.conserved for ledger in views.ledgers())
