"""The outbox, which stores envelopes and retransmits them until they are acknowledged.

    Outbox ──put──▶ store ──window──▶ in flight ──acked──▶ dropped, or kept for a peer restart
                                        │  ▲
                            link full,  │  │ retry: after backoff, or when the link drains
                            busy        ▼  │
                                      deferred

Envelopes are stored in the caller's transaction, so they survive disconnects and restarts.
Envelopes and receipts are normally sent only after an fsync. `Delivery` and `PendingReceipts` are
in memory only, and losing them costs one retry. Without a link, envelopes may go through `mail.py`.
"""

import heapq
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from identity.envelope import Author, Kind
from sync.clock import Boot, Moment, is_correction, latest_ms
from sync.messages import InTransit, Randomness, nothing_in_transit
from sync.tasks.events import Effect, SendEnvelope, TaskLimits, TaskObserver
from sync.tasks.mail import OutgoingMail
from sync.tasks.messages import (
    REASON_CHARACTERS_MAX,
    RECEIPTS_MAX,
    Disposition,
    JsonBody,
    Receipt,
    ReceiptBody,
)
from sync.tasks.rows import Outgoing
from sync.tasks.store import TaskStore

_READ_ROWS = 32  # outbox rows per read
# How far the stored clock may lag, so that it is written at most once a second.
_CLOCK_STEP_MS = 1_000


class Outbox:
    """Stores outgoing signed messages (envelopes), and resends them until they are acknowledged.

    Call its methods in a transaction.
    """

    def __init__(
        self,
        store: TaskStore,
        author: Author,
        limits: TaskLimits,
        random: Randomness,
        observer: TaskObserver,
    ) -> None:
        self.observer = observer
        # Called with each peer for which there is something to send, so that it can be dialled.
        self.need_link: Callable[[bytes], None] = lambda _peer: None
        self.delivery = Delivery(limits, random)
        self.receipts = PendingReceipts(limits.receipt_delay_s)
        self.mail = OutgoingMail(store, limits, me=author.public_key, is_linked=self.delivery.is_up)
        self._store = store
        self._author = author
        self._next_number = 1

    @property
    def deadline(self) -> float:
        return min(self.delivery.deadline, self.receipts.deadline)

    def load(self) -> None:
        """Rebuild the in-memory state from the database."""
        self.delivery.forget_all()
        self.receipts.forget_all()
        self._next_number = self._store.outbox.last_number() + 1
        self.mail.load()
        if self._next_number > 1:  # a killed process may not have flushed `UnsentTasks.discard`
            self._store.database.require_flush()

    def link_down(self, peer: bytes) -> None:
        self.delivery.link_down(peer)
        self.mail.link_down(peer)

    def put(
        self,
        kind: Kind,
        body: bytes,
        *,
        peer: bytes,
        now: Moment,
        until_ms: int,
        about: bytes | None = None,
        task_id: bytes | None = None,
        needs_flush: bool = True,
    ) -> tuple[Outgoing, list[Effect]]:
        """Sign a message for `peer`, and store it for reliable delivery.

        It is sent immediately if the peer is connected and flow control allows. Return the outbox
        row and the side effects to perform.

        `about` is the ID of the task that the message concerns, or None if the message is itself a
        new task. Retransmission stops at `until_ms`. Pass `task_id` for a task sent to a pool of
        nodes, because its ID differs from the message's. If `needs_flush` is false, the message may
        be sent before it is fsynced.
        """
        if needs_flush:
            self._store.database.require_flush()
        envelope_id, data = self._author.seal(
            kind,
            body,
            issued_ms=now.wall_ms,
            audience=peer,
            in_reply_to=about,
            expires_ms=until_ms if about is None else None,
        )
        task_id = about or task_id or envelope_id
        row = Outgoing(peer, self._next_number, envelope_id, kind, task_id, data, until_ms)
        self._next_number += 1
        self._store.outbox.add(row)
        self.need_link(peer)
        if about is not None:
            self._store.count(peer, owed=1, owed_bytes=len(data))
        is_new_task = task_id == envelope_id  # a pool task was stored earlier
        if is_new_task and self.delivery.is_up(peer):
            self.delivery.mark_first(peer, envelope_id)
        elif is_new_task:
            self._store.unsent.add(task_id)
        if self.delivery.is_next(peer):
            self._note_leaving(row)
            self.delivery.sending(peer, row.number, row.id, now.mono_s)
            return row, [SendEnvelope(peer, data, row.id)]
        self.delivery.more(peer)
        self.mail.added(row)
        return row, self.pump(peer, now)

    def _note_leaving(self, row: Outgoing) -> None:
        may_be_unsent = row.kind is Kind.TASK and not self.delivery.is_first(row.peer, row.id)
        if may_be_unsent and self._store.unsent.discard(row.task_id):
            self.delivery.mark_first(row.peer, row.id)

    def send_once(
        self, kind: Kind, body: bytes, *, peer: bytes, now: Moment, about: bytes
    ) -> list[Effect]:
        """Sign and send a best-effort envelope.

        If there is no link, drop it and request a connection.
        """
        if not self.delivery.is_up(peer):
            self.need_link(peer)
            return []
        _, data = self._author.seal(
            kind, body, issued_ms=now.wall_ms, audience=peer, in_reply_to=about
        )
        return [SendEnvelope(peer, data)]

    def send_progress(self, peer: bytes, task_id: bytes, update: str, now: Moment) -> list[Effect]:
        """Send the A2A TaskStatusUpdateEvent `update` to a task's sender, with best effort."""
        body = JsonBody(update).encode()
        return self.send_once(Kind.PROGRESS, body, peer=peer, now=now, about=task_id)

    def pump(self, peer: bytes, now: Moment) -> list[Effect]:
        """Send stored envelopes to `peer`, oldest first, up to the limit on unacknowledged ones."""
        effects: list[Effect] = []
        while True:
            room, after = self.delivery.room(peer)
            if not room:
                return effects
            limit = min(room, _READ_ROWS)
            rows = self._store.outbox.waiting(peer, after, limit)
            for row in rows:
                self.delivery.read(peer, row.number)
                if self.delivery.number(peer, row.id) is None:
                    self._note_leaving(row)
                    self.delivery.sending(peer, row.number, row.id, now.mono_s)
                    effects.append(SendEnvelope(peer, row.data, row.id))
            if len(rows) < limit:
                self.delivery.exhausted(peer)

    def retry(self, now: Moment) -> list[Effect]:
        """Retransmit the envelopes that were not acknowledged in time."""
        effects: list[Effect] = []
        peers = set()
        for peer, envelope_id, number in self.delivery.due(now.mono_s):
            row = self._store.outbox.get(peer, number)
            assert row is not None, "an unacknowledged envelope is still in the outbox"
            self.delivery.sending(peer, number, envelope_id, now.mono_s)
            effects.append(SendEnvelope(peer, row.data, envelope_id))
            peers.add(peer)
        for peer in sorted(peers):
            effects += self.pump(peer, now)
        return effects

    def offered(self, peer: bytes, envelope_id: bytes) -> Outgoing | None:
        """Look up an envelope that was sent to `peer` and still awaits acknowledgment.

        Return None unless it was sent over the current connection or via a broker's mailbox.
        """
        number = self.delivery.number(peer, envelope_id) or self.mail.number(peer, envelope_id)
        return None if number is None else self._store.outbox.get(peer, number)

    def drop(self, peer: bytes, number: int) -> None:
        """Delete an envelope that has arrived or is no longer needed."""
        outgoing = self._store.outbox.drop(peer, number)
        assert outgoing is not None, "an envelope is dropped only once"
        if outgoing.kind is not Kind.TASK:
            self._store.count(peer, owed=-1, owed_bytes=-len(outgoing.data))
        self.delivery.answered(peer, outgoing.id)
        self.mail.answered(peer, number)

    def keep(self, outgoing: Outgoing) -> None:
        """Stop retransmitting an acknowledged envelope, but keep it in case the peer restarts."""
        self._store.outbox.keep(outgoing.peer, outgoing.number)
        self.delivery.answered(outgoing.peer, outgoing.id)
        self.mail.answered(outgoing.peer, outgoing.number)

    def flush(self, now: Moment) -> list[Effect]:
        """Send the acknowledgments that are due, batched per peer.

        Those for a disconnected peer go to its mailbox on a broker.
        """
        effects: list[Effect] = []
        for peer, lines in self.receipts.take(now.mono_s):
            if self.delivery.is_up(peer):
                receipt = self.seal_receipt(peer, lines, now)
                effects.append(SendEnvelope(peer, receipt, is_answer=True))
            else:
                self.mail.add_receipts(peer, lines)
        return effects

    def seal_receipt(self, peer: bytes, lines: Sequence[Receipt], now: Moment) -> bytes:
        """Sign a RECEIPT envelope that contains these acknowledgments."""
        # The peer stops retransmitting once it has a receipt, so the data must be durable first.
        self._store.database.require_flush()
        body = ReceiptBody(tuple(lines)).encode()
        id_, data = self._author.seal(Kind.RECEIPT, body, issued_ms=now.wall_ms, audience=peer)
        self.observer.receipt_sealed(peer, lines, id_, data)
        return data


@dataclass(slots=True)
class _Attempt:
    number: int  # its row in the outbox
    sent_at: float = 0.0
    retry_at: float = 0.0
    failures: int = 0
    in_flight: bool = True
    reason: str = ""  # why the peer deferred it


@dataclass(slots=True)
class _Link:
    """Tracks the unacknowledged messages and the flow control state of one peer connection."""

    attempts: dict[bytes, _Attempt] = field(default_factory=dict)
    in_flight: int = 0
    after: int = 0  # rows of the outbox up to this number have been read
    more: bool = True  # whether there may be more rows
    full: bool = False  # the link's queue is full; reset when it drains, or after a second
    refused: set[bytes] = field(default_factory=set)
    first: set[bytes] = field(default_factory=set)  # see `Delivery.is_first`
    reason: str = ""  # the last reason that the peer gave


class Delivery:
    """Tracks each peer's unacknowledged messages (envelopes) and their retry times, without I/O.

    At most `limits.window` messages per peer are in flight. Messages that a busy peer has deferred
    do not count toward that limit. When a connection closes, its state is dropped, and the next
    connection rereads the outbox in order.
    """

    def __init__(self, limits: TaskLimits, random: Randomness) -> None:
        self.is_in_transit: InTransit = nothing_in_transit
        self._limits = limits
        self._random = random
        self._links: dict[bytes, _Link] = {}
        # Scheduled retries, as (time, peer, outbox row, envelope ID).
        self._heap: list[tuple[float, bytes, int, bytes]] = []

    @property
    def deadline(self) -> float:
        while self._heap:
            at, peer, _, id_ = self._heap[0]
            attempt = self._attempt(peer, id_)
            if attempt is not None and attempt.retry_at == at:
                return at
            heapq.heappop(self._heap)  # stale: already acknowledged or rescheduled
        return math.inf

    # --- links ----------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        self._links[peer] = _Link()

    def link_down(self, peer: bytes) -> None:
        self._links.pop(peer, None)

    def is_up(self, peer: bytes) -> bool:
        return peer in self._links

    def up(self) -> list[bytes]:
        return list(self._links)

    def forget_all(self) -> None:
        """Reset all delivery state but keep the links, so that the outbox is reread."""
        for peer in self._links:
            self._links[peer] = _Link()
        self._heap.clear()

    def link_full(self, peer: bytes, id_: bytes | None, now: float) -> None:
        """Record that the link's queue rejected an envelope.

        Retry when it drains, or after a delay.
        """
        link = self._links.get(peer)
        if link is None:
            return
        link.full = True
        if id_ is not None and (attempt := link.attempts.get(id_)) is not None:
            self._end_flight(link, attempt)
            attempt.failures -= 1  # it was not sent
            link.refused.add(id_)
            self._retry_at(peer, id_, attempt, now + self._limits.retry_s)

    def link_room(self, peer: bytes, now: float) -> None:
        link = self._links.get(peer)
        if link is None:
            return
        link.full = False
        for id_ in link.refused:
            self._retry_at(peer, id_, link.attempts[id_], now)  # `due` removes it from the list

    # --- rows of the outbox ---------------------------------------------------------------------

    def more(self, peer: bytes) -> None:
        """Record that the outbox has new envelopes for `peer`."""
        if (link := self._links.get(peer)) is not None:
            link.more = True

    def from_start(self, peer: bytes) -> None:
        """Reread the peer's outbox from the start, because older rows may need resending."""
        if (link := self._links.get(peer)) is not None:
            link.after = 0
            link.more = True

    def room(self, peer: bytes) -> tuple[int, int]:
        """Return how many envelopes may be sent to `peer` now, and the last outbox row read."""
        link = self._links.get(peer)
        if link is None or link.full or not link.more:
            return 0, 0
        return max(0, self._limits.window - link.in_flight), link.after

    def read(self, peer: bytes, number: int) -> None:
        """Record that the peer's outbox has been read up to row `number`."""
        self._links[peer].after = max(self._links[peer].after, number)

    def exhausted(self, peer: bytes) -> None:
        """Record that the peer's outbox has no unread rows left."""
        self._links[peer].more = False

    def is_next(self, peer: bytes) -> bool:
        """Return whether a new envelope can be sent to `peer` immediately.

        It can if no older one is waiting and the limit on envelopes in flight is not reached.
        """
        link = self._links.get(peer)
        return (
            link is not None
            and not link.more
            and not link.full
            and link.in_flight < self._limits.window
        )

    # --- envelopes ------------------------------------------------------------------------------

    def number(self, peer: bytes, id_: bytes) -> int | None:
        """Return the outbox row number of an unacknowledged envelope sent over the current link."""
        attempt = self._attempt(peer, id_)
        return None if attempt is None else attempt.number

    def mark_first(self, peer: bytes, id_: bytes) -> None:
        self._links[peer].first.add(id_)

    def is_first(self, peer: bytes, id_: bytes) -> bool:
        """Return whether an unacknowledged task has used no earlier link and no mailbox."""
        return peer in self._links and id_ in self._links[peer].first

    def attempts(self, peer: bytes, id_: bytes) -> int:
        """Return how many times the envelope was sent over this link."""
        attempt = self._attempt(peer, id_)
        return 0 if attempt is None else attempt.failures + 1

    def reason(self, peer: bytes, id_: bytes) -> str:
        """Return why the peer deferred the envelope, or an empty string."""
        attempt = self._attempt(peer, id_)
        return "" if attempt is None else attempt.reason

    def sending(self, peer: bytes, number: int, id_: bytes, now: float) -> None:
        """Note that the envelope is being sent, for the first time or again."""
        link = self._links[peer]
        attempt = link.attempts.get(id_)
        if attempt is None:
            # A retry must not advance the position, or it would skip the rows of `from_start`.
            link.after = max(link.after, number)
            attempt = link.attempts[id_] = _Attempt(number)
            link.in_flight += 1
        else:
            attempt.failures += 1
            if not attempt.in_flight:
                attempt.in_flight = True
                link.in_flight += 1
        attempt.sent_at = now
        self._retry_at(peer, id_, attempt, now + self._pause_s(attempt.failures))

    def answered(self, peer: bytes, id_: bytes) -> None:
        """Stop retrying an envelope, and stop counting it toward `peer`'s in-flight limit."""
        link = self._links.get(peer)
        if link is None:
            return
        link.first.discard(id_)
        if (attempt := link.attempts.pop(id_, None)) is not None:
            link.in_flight -= attempt.in_flight
            link.refused.discard(id_)

    def rest(self, peer: bytes, id_: bytes, now: float, reason: str = "") -> bool:
        """Defer an envelope because the peer is busy. Later envelopes may overtake it.

        Returns True if the peer's reason differs from its last one.
        """
        link = self._links.get(peer)
        attempt = self._attempt(peer, id_)
        if link is None or attempt is None:
            return False
        is_new = bool(reason) and link.reason != reason
        attempt.reason = link.reason = reason
        self._end_flight(link, attempt)
        self._retry_at(peer, id_, attempt, now + self._pause_s(attempt.failures))
        return is_new

    def due(self, now: float) -> list[tuple[bytes, bytes, int]]:
        """Return (peer, envelope ID, outbox row) for each envelope that is due to be resent.

        The caller must then call `sending` or `answered` for each envelope.
        """
        found: list[tuple[bytes, bytes, int]] = []
        while self.deadline <= now:
            _, peer, number, id_ = heapq.heappop(self._heap)
            link = self._links[peer]
            attempt = link.attempts[id_]
            # Retrying before the link reports room would let small envelopes starve a large one.
            awaits_room = link.full and id_ in link.refused
            if (attempt.in_flight or awaits_room) and self.is_in_transit(peer, attempt.sent_at):
                self._retry_at(peer, id_, attempt, now + self._limits.retry_s)
                continue
            attempt.retry_at = math.inf  # the heap can have a second entry with the same time
            link.full = False  # if it is still full, the link will report that again
            link.refused.discard(id_)
            found.append((peer, id_, number))
        return found

    def _attempt(self, peer: bytes, id_: bytes) -> _Attempt | None:
        link = self._links.get(peer)
        return None if link is None else link.attempts.get(id_)

    @staticmethod
    def _end_flight(link: _Link, attempt: _Attempt) -> None:
        link.in_flight -= attempt.in_flight
        attempt.in_flight = False

    def _retry_at(self, peer: bytes, id_: bytes, attempt: _Attempt, at: float) -> None:
        attempt.retry_at = at
        heapq.heappush(self._heap, (at, peer, attempt.number, id_))

    def _pause_s(self, failures: int) -> float:
        """Return the delay before the next retransmission: exponential backoff with jitter."""
        whole = min(self._limits.retry_s_max, self._limits.retry_s * 2.0 ** min(failures, 16))
        return whole * (0.75 + 0.25 * self._random.random())


_DELAYABLE = {Disposition.ACCEPTED, Disposition.DUPLICATE, Disposition.DONE}
_DELAYS_MAX = 8  # a receipt waits at most 240 ms, well under the sender's retry time
_SHARED_ENOUGH = 16  # lines worth waiting for; the audit stores the whole receipt with each task


@dataclass(slots=True)
class _Noted:
    due_at: float
    lines: dict[bytes, Receipt] = field(default_factory=dict)
    latest_at: dict[bytes, float] = field(default_factory=dict)  # each acknowledgment's deadline
    envelope_ids: dict[bytes, bytes] = field(default_factory=dict)  # by task ID; pools differ


class PendingReceipts:
    """Batches acknowledgments for a short time, so that one signed receipt covers many.

    Refusals are sent without delay. If a task finishes before its acknowledgment is sent, the
    acknowledgment is dropped, because the result implies it. The same peer's other tasks are then
    likely to finish quickly too, so their acknowledgments are delayed a little longer.

    Add an acknowledgment only in the transaction that stores the acknowledged message. It replaces
    any earlier one for that message. If a receipt is lost, the sender merely retransmits.
    """

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._noted: dict[bytes, _Noted] = {}

    @property
    def deadline(self) -> float:
        return min((noted.due_at for noted in self._noted.values()), default=math.inf)

    def note(
        self,
        peer: bytes,
        id_: bytes,
        disposition: Disposition,
        now: float,
        reason: str = "",
        *,
        task_id: bytes | None = None,
        expects_more: bool = False,
    ) -> None:
        """Queue an acknowledgment of the envelope `id_`, which carries the task `task_id`, if any.

        With `expects_more`, wait longer for others to share the receipt.
        """
        noted = self._noted.get(peer)
        if noted is None:
            noted = self._noted[peer] = _Noted(now + _DELAYS_MAX * self._delay_s)
        if not expects_more or len(noted.lines) >= _SHARED_ENOUGH:
            noted.due_at = min(noted.due_at, now + self._delay_s)
        if task_id is not None:
            noted.envelope_ids[task_id] = id_
        noted.lines[id_] = Receipt(id_, disposition, reason[:REASON_CHARACTERS_MAX])
        # Send immediately if the batch is full, or for a refusal, which a user may be waiting on.
        if disposition not in _DELAYABLE or len(noted.lines) >= RECEIPTS_MAX:
            noted.due_at = noted.latest_at[id_] = now
        else:
            delays = _DELAYS_MAX if disposition is Disposition.ACCEPTED else 1
            noted.latest_at.setdefault(id_, now + delays * self._delay_s)

    def forget(self, peer: bytes, task_id: bytes, now: float) -> None:
        """Cancel a task's pending acknowledgment, because its result is being sent now."""
        noted = self._noted.get(peer)
        if noted is None or (id_ := noted.envelope_ids.pop(task_id, task_id)) not in noted.lines:
            return
        del noted.lines[id_], noted.latest_at[id_]
        if noted.lines:
            noted.due_at = min(now + self._delay_s, *noted.latest_at.values())
        else:
            del self._noted[peer]

    def forget_all(self) -> None:
        self._noted.clear()

    def take(self, now: float) -> list[tuple[bytes, list[Receipt]]]:
        """Remove and return the due acknowledgments, in batches that each fit one envelope."""
        due = [peer for peer, noted in self._noted.items() if noted.due_at <= now]
        taken: list[tuple[bytes, list[Receipt]]] = []
        for peer in due:
            lines = list(self._noted.pop(peer).lines.values())
            for start in range(0, len(lines), RECEIPTS_MAX):
                taken.append((peer, lines[start : start + RECEIPTS_MAX]))
        return taken


class TaskClock:
    """The latest wall-clock time seen, persisted so that expired tasks stay expired."""

    def __init__(
        self, store: TaskStore, settled_ms: Callable[[], int] | None, boot: Boot | None
    ) -> None:
        """Create the clock, which persists its time in `store`.

        `settled_ms` is an optional time source that ignores brief jumps. See `SettledClock`.
        """
        self._store = store
        self._settled_ms = settled_ms
        self._boot = boot
        self._high_ms = 0

    def load(self) -> None:
        self._high_ms = self._store.clock_high_ms()

    def ms(self, now: Moment, *, exact: bool = False) -> int:
        """Return the time to use for task expiry, updating the stored high-water mark.

        Pass `exact` when a decision depends on the value, to persist it to the millisecond. If a
        fast clock was corrected, the stored time is lowered as well.
        """
        if is_correction(now.wall_ms, self._high_ms):
            self._store.correct_clock(now.wall_ms)
            self._high_ms = now.wall_ms
        elif now.wall_ms > self._high_ms + (0 if exact else _CLOCK_STEP_MS):
            self._store.raise_clock(now.wall_ms)
            self._high_ms = now.wall_ms
        return max(now.wall_ms, self._high_ms)

    def high_ms(self, now: Moment) -> int:
        """Return the time to use for task expiry, without updating the stored high-water mark."""
        return latest_ms(now.wall_ms, self._high_ms)

    def since_boot(self, now: Moment) -> tuple[str, int]:
        """Return the ID of this boot, and its clock in milliseconds."""
        if self._boot is None:
            return "", int(now.mono_s * 1_000)
        return self._boot.id, int(self._boot.clock().mono_s * 1_000)

    def settled_ms(self, now: Moment) -> int:
        """Return a conservative current time, for expiring and deleting tasks.

        Neither can be undone, so a brief forward jump of the clock must not trigger them.
        """
        clock_ms = self.ms(now)
        return clock_ms if self._settled_ms is None else min(clock_ms, self._settled_ms())
