"""Decide which outbox envelopes to mail to a disconnected peer, and when to resend them.

    in the outbox ──take──▶ due ──stored──▶ posted ──receipt──▶ dropped or kept, as on a link
                             ▲                │
                             └────────────────┘ after hours, or soon after "busy"

The broker never has the only copy. An envelope's row is committed before it is posted, so after a
restart its receipt is still recognized and it is not posted again early. See docs/spec/mail.md.
"""

import math
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from identity.blobs import SCHEME, blobs_in
from identity.envelope import Kind
from sync.clock import Moment
from sync.tasks.events import Changed, Effect, TaskLimits
from sync.tasks.messages import RECEIPTS_MAX, Receipt
from sync.tasks.pools import tag_of
from sync.tasks.rows import Outgoing, SentTask
from sync.tasks.store import TaskStore

# This text is stored and compared, so it must not be reworded.
ACCEPTED_EARLIER: Final = "; the task was accepted earlier, so it may have run"
MAY_BE_DONE: Final = "no answer came before its expiry; it may have been done"
ABANDONED: Final = "its node is no longer trusted; it may have been done"
ENVELOPES_MAX: Final = 128  # per mail message
ENVELOPE_COST_BYTES: Final = 3  # the length prefix in a mail message
WINDOW_BYTES: Final = 2 << 20  # a week of resends still fits the broker's per-pair quota
BUSY_PAUSE_MS: Final = 60_000
_PAUSE_FACTORS: Final = (1, 4, 16, 24)  # multiples of `post_again_ms`, by attempt
_READ_ROWS: Final = 64  # outbox rows per transaction
_LINES_MAX: Final = 8 * RECEIPTS_MAX  # queued receipts per peer; a dropped one causes a resend
_RECEIPT_BYTES: Final = 320  # maximum size of an empty RECEIPT
_LINE_BYTES: Final = 40  # per acknowledgment, excluding its reason
_BLOB: Final = SCHEME.encode()


class MailBatch(NamedTuple):
    """One message for a peer's mailbox on a broker.

    It holds either envelopes (`rows`) or acknowledgments (`lines`).
    """

    rows: Sequence[Outgoing] = ()
    lines: Sequence[Receipt] = ()
    has_more: bool = False


def needs_link(envelope: bytes) -> bool:
    """Return whether an envelope must be sent over a live connection, not via a broker's mailbox.

    This is true if it refers to a blob, whose content is transferred separately.
    """
    return _BLOB in envelope and bool(blobs_in(envelope.decode("latin-1")))


class OutgoingMail:
    """Delivers outbox envelopes to disconnected peers through their mailboxes on a broker.

    Attributes:
        is_used: Whether this node has a broker.
        notify: Called with a peer's key when there may be mail to send to it. Call `take` after the
            transaction commits to get that mail.
        is_read: Returns whether the mailbox is drained, so that overdue tasks may expire.
    """

    def __init__(
        self, store: TaskStore, limits: TaskLimits, *, me: bytes, is_linked: Callable[[bytes], bool]
    ) -> None:
        self.is_used = False
        self.notify: Callable[[bytes], None] = lambda _peer: None
        self.is_read: Callable[[], bool] = lambda: True
        self._store = store
        self._db = store.database
        self._limits = limits
        self._me = me
        self._is_linked = is_linked
        self._peers: set[bytes] = set()  # peers with posted rows; skips queries for others
        self._after: dict[bytes, int] = {}  # the last outbox row examined
        # Restarted peers, whose acknowledged tasks must be posted again, each with the rows that it
        # has acknowledged since.
        self._again: dict[bytes, set[int]] = {}
        self._full: set[bytes] = set()  # peers whose window is full
        self._too_large: dict[bytes, int] = {}  # a row over the broker's message size limit
        self._lines: dict[bytes, dict[bytes, Receipt]] = {}

    def load(self) -> None:
        """Rebuild the in-memory state from the database."""
        self._peers = {peer for (peer,) in self._db.rows("SELECT DISTINCT peer FROM tasks_posted")}
        self._after.clear()
        self._lines.clear()

    def serves(self, peer: bytes) -> bool:
        """Return whether envelopes for `peer` currently go to its mailbox on a broker."""
        return self.is_used and peer != self._me and not (self._is_linked(peer) or tag_of(peer))

    # --- what the outbox reports ----------------------------------------------------------------

    def added(self, row: Outgoing) -> None:
        """Arrange to send the new outbox message `row` through the broker, if its peer uses one.

        Call this if the message could not be sent over a live connection immediately.
        """
        if self.serves(row.peer):
            # The task may already be in the mailbox, so a cancellation bypasses the window.
            if row.kind is Kind.CANCEL and self._window(row.peer)[0] < 2 * self._limits.window:
                self._add(row)
            self.notify(row.peer)

    def answered(self, peer: bytes, number: int) -> None:
        """Stop resending outbox row `number` to `peer`'s mailbox on the broker.

        Call this once the message has been acknowledged or dropped.
        """
        if peer in self._peers:
            self._again.get(peer, set()).add(number)
            sql = "DELETE FROM tasks_posted WHERE peer = ? AND number = ?"
            self._db.execute(sql, (peer, number))
            if self.due_ms(peer) == math.inf:
                self._peers.remove(peer)
            self.notify(peer)

    def rest(self, row: Outgoing, now: Moment, reason: str) -> None:
        """Schedule the message `row` to be resent through the broker after BUSY_PAUSE_MS.

        Call this if the peer responded that it is busy. `reason` is the explanation that it gave.
        """
        if row.peer in self._peers:
            self._db.execute(
                "UPDATE tasks_posted SET again_ms = ?, reason = ? WHERE peer = ? AND number = ?",
                (now.wall_ms + BUSY_PAUSE_MS, reason, row.peer, row.number),
            )
            self.notify(row.peer)

    def add_receipts(self, peer: bytes, lines: Sequence[Receipt]) -> None:
        """Queue acknowledgments to be mailed to a disconnected peer."""
        if self.serves(peer):
            waiting = self._lines.setdefault(peer, {})
            if len(waiting) < _LINES_MAX:
                waiting.update((line.id, line) for line in lines)
            self.notify(peer)

    def link_down(self, peer: bytes) -> None:
        """Rescan the outbox for envelopes to send through the broker, after `peer` disconnected."""
        self._again.pop(peer, None)
        self._after.pop(peer, None)
        self.notify(peer)

    def peer_restarted(self, peer: bytes) -> None:
        """Schedule the tasks that `peer` has acknowledged to be sent again through the broker.

        Call this when `peer` has restarted, because it may have lost them.
        """
        self._again[peer] = set()
        self._after.pop(peer, None)
        self.notify(peer)

    # --- posting --------------------------------------------------------------------------------

    def take(self, peer: bytes, now: Moment, *, room_bytes: int) -> MailBatch:
        """Return the next batch for `peer`'s mailbox on the broker, of up to `room_bytes`.

        The same envelopes are returned again until `stored` confirms that the broker has them.
        """
        if not self.serves(peer):
            self._lines.pop(peer, None)  # the peer retransmits everything over the new link
            return MailBatch()
        if peer in self._lines:
            return MailBatch(lines=self._take_lines(peer, room_bytes), has_more=True)
        has_more = self._fill_window(peer, room_bytes)
        due = self._db.rows(
            # A resend time past the longest backoff was set by a fast clock, so treat it as due.
            "SELECT number, size_bytes FROM tasks_posted WHERE peer = ? AND size_bytes <= ?"
            " AND again_ms NOT BETWEEN ? AND ? ORDER BY number LIMIT ?",
            (peer, room_bytes, now.wall_ms + 1, now.wall_ms + self._longest_ms, ENVELOPES_MAX),
        )
        rows: list[Outgoing] = []
        for number, size_bytes in due:
            room_bytes -= size_bytes
            if room_bytes < 0:
                break
            row = self._store.outbox.get(peer, number)
            assert row is not None, "a posted envelope is still in the outbox"
            rows.append(row)
        return MailBatch(rows, has_more=has_more or bool(rows))

    def stored(self, rows: Sequence[Outgoing], now: Moment) -> list[Effect]:
        """Record that a broker has stored the messages `rows`, and schedule their next resend.

        Return a `Changed` effect for each task among them.
        """
        for row in rows:
            sql = "SELECT posts FROM tasks_posted WHERE peer = ? AND id = ?"
            if (posts := self._db.value(sql, (row.peer, row.id))) is not None:
                self._db.execute(
                    "UPDATE tasks_posted SET posts = posts + 1, posted_ms = ?, again_ms = ?,"
                    " reason = '' WHERE peer = ? AND id = ?",
                    (now.wall_ms, self._again_ms(row.peer, posts, now), row.peer, row.id),
                )
        return [Changed(row.task_id) for row in rows if row.kind is Kind.TASK]

    def repost_all(self) -> None:
        """Resend all unacknowledged messages left with a broker, after the broker lost data."""
        self._db.execute("UPDATE tasks_posted SET again_ms = 0")
        for peer in sorted(self._peers):
            self.notify(peer)

    # --- queries --------------------------------------------------------------------------------

    def due_ms(self, peer: bytes) -> float:
        """Return the wall-clock time of the next resend to `peer`, or ``inf`` if there is none."""
        due_ms = self._db.value("SELECT min(again_ms) FROM tasks_posted WHERE peer = ?", (peer,))
        return math.inf if due_ms is None else int(due_ms)

    def why_unposted(self, peer: bytes) -> str:
        """Explain why envelopes were not sent to `peer`'s mailbox, or return an empty string."""
        if peer in self._full:
            return "the peer must first acknowledge the mail already sent"
        row = (
            self._store.outbox.get(peer, self._too_large[peer]) if peer in self._too_large else None
        )
        return "" if row is None or row.kept else "the broker's max_payload is too small"

    def has_any(self, peer: bytes) -> bool:
        """Return whether `peer` may need mail: receipts, queued envelopes or tasks to resend."""
        is_known = peer in self._lines or peer in self._peers or peer in self._again
        return is_known or self._store.outbox.has_waiting(peer)

    def number(self, peer: bytes, envelope_id: bytes) -> int | None:
        """Return the outbox row of an unacknowledged envelope that may be in `peer`'s mailbox."""
        if peer not in self._peers:
            return None
        sql = "SELECT number FROM tasks_posted WHERE peer = ? AND id = ?"
        number: int | None = self._db.value(sql, (peer, envelope_id))
        return number

    def posting(self, peer: bytes, task_id: bytes) -> tuple[int, str]:
        """Return when a queued task was last sent to `peer`'s mailbox, and why `peer` deferred it.

        The time is 0 if the task was never sent there.
        """
        task = self._store.sent.get(task_id) if peer in self._peers else None
        sql = "SELECT posted_ms, reason FROM tasks_posted WHERE peer = ? AND number = ?"
        row = None if task is None else self._db.row(sql, (peer, task.outbox))
        return (0, "") if row is None else (row[0], row[1])

    def waits_for_link(self, task_id: bytes) -> bool:
        """Return whether a task is waiting for its disconnected peer because it refers to a blob.

        A blob's content is transferred separately, so the task cannot go via a broker's mailbox.
        """
        task = self._store.sent.get(task_id)
        if task is None or task.outbox is None or not self.serves(task.peer):
            return False
        row = self._store.outbox.get(task.peer, task.outbox)
        return row is not None and not row.kept and needs_link(row.data)

    def may_have_arrived(self, task: SentTask) -> bool:
        """Return whether an unacknowledged task may have reached its peer.

        If so, the response may still arrive by mail, that is, through a broker's mailbox.
        """
        if task.outbox is None or task.peer == self._me:
            return False
        sql = "SELECT 1 FROM tasks_posted WHERE peer = ? AND number = ?"
        if task.peer in self._peers and self._db.value(sql, (task.peer, task.outbox)):
            return True
        return self.is_used and task.id not in self._store.unsent

    # --- internals ------------------------------------------------------------------------------

    @property
    def _longest_ms(self) -> int:
        return 2 * _PAUSE_FACTORS[-1] * self._limits.post_again_ms + BUSY_PAUSE_MS

    def _again_ms(self, peer: bytes, posts: int, now: Moment) -> int:
        """Return when to resend an envelope that has been sent to `peer`'s mailbox `posts` times.

        The time is one to two backoff periods away, aligned so that resends to one peer are
        batched.
        """
        pause_ms = self._limits.post_again_ms * _PAUSE_FACTORS[min(posts, len(_PAUSE_FACTORS) - 1)]
        early_ms = (now.wall_ms + int.from_bytes(peer[:4])) % max(pause_ms, 1)
        return now.wall_ms + 2 * pause_ms - early_ms

    def _take_lines(self, peer: bytes, room_bytes: int) -> list[Receipt]:
        waiting = self._lines[peer]
        taken = list[Receipt]()
        room_bytes -= _RECEIPT_BYTES
        for line in list(waiting.values())[:RECEIPTS_MAX]:
            room_bytes -= _LINE_BYTES + len(line.reason.encode())
            if room_bytes < 0 and taken:
                break
            taken.append(waiting.pop(line.id))
        if not waiting:
            del self._lines[peer]
        return taken

    def _window(self, peer: bytes) -> tuple[int, int]:
        sql = "SELECT count(*), coalesce(sum(size_bytes), 0) FROM tasks_posted WHERE peer = ?"
        return self._db.rows(sql, (peer,))[0]

    def _fill_window(self, peer: bytes, room_bytes: int) -> bool:
        """Queue the next outbox envelopes for delivery to `peer`'s mailbox on a broker.

        Stop at the limit on unacknowledged envelopes. Return whether another call could queue more.
        """
        count, size_bytes = self._window(peer)
        rows = self._store.outbox.after(peer, self._after.get(peer, 0), _READ_ROWS)
        self._full.discard(peer)
        for row in rows:
            size = len(row.data) + ENVELOPE_COST_BYTES
            is_again = peer in self._again and row.number not in self._again[peer]
            is_wanted = (not row.kept or is_again) and not needs_link(row.data)
            if is_wanted and size > room_bytes:
                self._too_large[peer] = row.number
            elif is_wanted and self.number(peer, row.id) is None:
                if count >= self._limits.window or size_bytes >= WINDOW_BYTES:
                    self._full.add(peer)
                    return False
                if row.kept:
                    self._store.outbox.keep(peer, row.number, is_kept=False)
                self._add(row)
                count += 1
                size_bytes += size
            self._after[peer] = row.number
        if len(rows) < _READ_ROWS:
            self._again.pop(peer, None)
        return len(rows) == _READ_ROWS

    def _add(self, row: Outgoing) -> None:
        if row.kind is Kind.TASK:
            self._store.unsent.discard(row.task_id)
        self._peers.add(row.peer)
        self._db.execute(
            "INSERT INTO tasks_posted (peer, number, id, size_bytes) VALUES (?, ?, ?, ?)",
            (row.peer, row.number, row.id, len(row.data) + ENVELOPE_COST_BYTES),
        )
