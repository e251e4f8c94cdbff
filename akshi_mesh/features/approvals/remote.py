"""Exchanges approval requests and answers with other nodes.

An operator's node stores the latest state of its peers' requests, up to a limit per peer. An answer
is signed once and stored before it is sent. It is retransmitted on every new link and every few
seconds, until the requesting node confirms or rejects it, or the request expires.

    requesting node ── approval-request ────────▶ operator's node
    requesting node ◀── approval: Answer ──────── operator's node

The requesting node resends a request whenever its state changes, which also acknowledges the
answer. Spec, with an encoded example: docs/spec/approvals.md.
"""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, ClassVar, Final, NamedTuple, NoReturn, Protocol

import structlog
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.store import no_approval
from identity.cbor import AS_BYTES, OPTIONAL, Length, Record, Utf8Length
from identity.envelope import Envelope, Kind
from identity.errors import Malformed
from identity.keys import Did
from sandbox.errors import ApprovalRefused, MalformedApproval
from sandbox.pacing.signal import Signal
from sandbox.rules.approvals import (
    HASH_BYTES,
    ID_PATTERN,
    TIMEOUT_S_MAX,
    Approval,
    ApprovalState,
    ShortText,
    bounded,
)
from sync.clock import DAY_MS
from sync.errors import StorageUnavailable
from sync.storage.database import Database

log = structlog.get_logger()

NOTICE_BYTES_MAX: Final = 52 * 1024  # a request, plus the reason for rejecting an answer
SCOPE_BYTES_MAX: Final = 1_024  # the longest rule that can be offered to an own device
Scope = Annotated[str, Utf8Length(0, SCOPE_BYTES_MAX)]
CHOICES_MAX: Final = 3
SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS approvals_seen (
    peer BLOB NOT NULL,
    id TEXT NOT NULL,
    is_open INTEGER NOT NULL,
    expires_ms INTEGER NOT NULL,
    record BLOB NOT NULL,
    refusal TEXT NOT NULL,
    answer BLOB,
    approves INTEGER,
    is_decision INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (peer, id)
) STRICT, WITHOUT ROWID
"""
SEEN_MAX: Final = 512  # stored requests; a peer may use only as many slots as remain free
DECISIONS_PER_PEER_MAX: Final = 1_000  # decisions have their own slots
DECISIONS_SEEN_MAX: Final = 2_000
KEPT_MS: Final = 24 * 3_600_000  # how long a request is retained after it expires
AHEAD_MS_MAX: Final = DAY_MS + 10 * 60_000  # see `_is_too_far_ahead`; allows 10 min of skew
RETRY_S: Final = 10.0  # retransmission interval for unconfirmed answers
IDLE_S: Final = 600.0  # cleanup interval for old requests
RECENT_MAX: Final = 64  # closed requests sent to an operator on connect
RECENT_MS: Final = 3_600_000
NOTICE_LIFE_MS: Final = 3_600_000  # how long a message stays valid after its request expires
NO_OPERATOR: Final = "the approval came from a node that is not an operator of this node"
RIGHT_ENDED: Final = "this node is no longer allowed to answer that node's approval requests"


@dataclass(frozen=True, slots=True)
class ApprovalAnswer(Record):
    """A remote operator's vote, valid only for one approval request on one node.

    The signed envelope around the vote names that node and sets the vote's expiry. `always` is the
    scope of the offered "always allow" rule that the vote accepts, or empty. If `is_shown` is set,
    the message is not a vote; it only reports that the request is visible in a chat.
    """

    BYTES_MAX: ClassVar = NOTICE_BYTES_MAX
    FORMAT: ClassVar = "approval message"

    approval: Annotated[str, 1]
    subject: Annotated[bytes, 2, Length(HASH_BYTES)]
    approves: Annotated[bool, 3]
    note: Annotated[ShortText, 4] = ""
    always: Annotated[Scope, 5, OPTIONAL] = ""
    is_shown: Annotated[bool, 6, OPTIONAL] = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "note", bounded(self.note))

    def check(self) -> None:
        if not ID_PATTERN.fullmatch(self.approval):
            raise Malformed("approval message", "the id must be apr- followed by 16 hex digits")
        if self.always and not self.approves:
            raise Malformed("approval message", "a denial cannot accept an 'always' rule")
        if self.is_shown and self.approves:
            raise Malformed(
                "approval message", "a notice that a request was shown cannot also approve it"
            )


class AlwaysOffer(NamedTuple):
    """The "always allow" rules offered to another of the owner's devices for an approval request.

    `scope` is the default rule. Each item in `choices` is a set of rules, joined by newlines.
    """

    scope: str = ""
    choices: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ApprovalNotice(Record):
    """The current state of an approval request, as sent to an operator's node.

    Attributes:
        refusal: Why the recipient's last vote was rejected, or empty.
        offer: The default "always allow" rule that the recipient may accept, or empty.
        choices: The "always allow" options to choose from, each a newline-separated set of rules.
    """

    BYTES_MAX: ClassVar = NOTICE_BYTES_MAX
    FORMAT: ClassVar = "approval message"

    approval: Annotated[Approval, 1, AS_BYTES]
    refusal: Annotated[ShortText, 2] = ""
    offer: Annotated[Scope, 3, OPTIONAL] = ""
    choices: Annotated[tuple[Scope, ...], 4, Length(0, CHOICES_MAX), OPTIONAL] = ()

    def __post_init__(self) -> None:
        object.__setattr__(self, "refusal", bounded(self.refusal))

    def check(self) -> None:
        if self.approval.expires_ms - self.approval.asked_ms > TIMEOUT_S_MAX * 1_000:
            raise Malformed("approval message", "the request's timeout is too long")
        for vote in self.approval.votes:
            Did.parse(vote.operator)


class Seal(Protocol):
    """A function that signs a vote on an approval request with this node's key.

    It is only called when the operator explicitly votes.
    """

    def __call__(self, peer: bytes, kind: Kind, body: bytes, *, expires_ms: int) -> bytes: ...


@dataclass(frozen=True, slots=True)
class RemoteApproval:
    """The last known state of another node's approval request.

    Attributes:
        refusal: Why the other node rejected this node's vote, or empty.
        approves: This node's vote, or None if it has not voted.
        waits: Whether the vote has yet to be confirmed by the other node.
        offer: The default "always allow" rule that the other node offers, or empty.
        choices: The "always allow" options to choose from. Like `offer`, they are kept only in
            memory, because the other node resends them on every new connection.
    """

    peer: bytes
    approval: Approval
    refusal: str
    approves: bool | None
    waits: bool
    offer: str = ""
    choices: tuple[str, ...] = ()


@dataclass(eq=False, repr=False)
class RemoteApprovals:
    """Stores the approval requests that peers sent to this node, and delivers this node's votes.

    Attributes:
        me: This node's DID.
        send: Sends a signed message to a peer.
        is_trusted: Returns whether a peer is trusted. Requests from other peers are hidden.
        is_own: Returns whether an ID belongs to one of this node's own approval requests.
        settled_ms: The clock for deleting old requests. It follows clock jumps only after a delay.
    """

    database: Database
    _: KW_ONLY
    me: str
    seal: Seal
    send: Callable[[bytes, bytes], bool]
    is_trusted: Callable[[bytes], bool]
    is_own: Callable[[str], bool]
    now_ms: Callable[[], int]
    settled_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._answered = Signal()
        self._listeners: list[Callable[[], None]] = []
        # Decoded rows are cached. Each can be 52 KB, and decoding all of them takes 0.1 s.
        self._cache: dict[tuple[bytes, str], RemoteApproval] = {}
        self._uncommitted: set[tuple[bytes, str]] = set()  # cache entries to drop on rollback
        self._commits = 0
        self.database.after_rollback.append(self._rolled_back)

    def listen(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each change. It must not raise."""
        self._listeners.append(listener)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Retransmit unconfirmed answers and delete old requests, until cancelled."""
        # Warm the cache one row at a time, so that the first listing does not block the event loop.
        for peer, id in self._keys():
            self.find(peer, id)
            await trio.lowlevel.checkpoint()
        task_status.started()
        while True:
            try:
                self._forget()
                waiting = self.database.rows(
                    "SELECT DISTINCT peer FROM approvals_seen WHERE answer IS NOT NULL"
                )
            except StorageUnavailable as error:
                log.warning("approval.trouble", why=str(error), hint=error.hint)
                pause_s = RETRY_S
            else:
                for (peer,) in waiting:
                    self.send_answers(peer)
                pause_s = RETRY_S if waiting else IDLE_S
            with trio.move_on_after(pause_s):
                await self._answered.wait()

    def send_answers(self, peer: bytes) -> None:
        """Send `peer` the approval votes that it has not acknowledged.

        Sending stops if the connection is down or its send queue is full.
        """
        for (answer,) in self.database.rows(
            "SELECT answer FROM approvals_seen WHERE peer = ? AND answer IS NOT NULL", (peer,)
        ):
            if not self.send(peer, answer):
                return

    def take(self, peer: bytes, envelope: Envelope) -> str | None:
        """Store an approval request received from `peer`. Return why it was rejected, or None.

        Raises:
            Malformed: The message is malformed.
            StoreError: The request could not be stored. The peer will resend it.
        """
        if not self.is_trusted(peer):
            return "the approval request came from a node that is not in the trust file"
        notice = ApprovalNotice.decode(envelope.body)
        approval = notice.approval
        now_ms = self.now_ms()
        if _is_too_far_ahead(approval, now_ms):
            return "the approval request is dated too far ahead"  # a wrong clock is not malicious
        if self.is_own(approval.id):  # the owner could read one request and answer the other
            return "the approval request reuses the id of a local request"
        before = self.find(peer, approval.id)
        if before is not None and not _follows(approval, before.approval):
            return None  # older than the stored state
        if before is None and not self._has_room(peer, is_decision=approval.subject.is_decision):
            return "too many approval requests are already pending here"
        self._keep(peer, notice, before)
        if before is None and approval.at(now_ms).state is ApprovalState.PENDING:
            log.warning(
                "approval.seen",
                did=str(Did(peer)),
                approval=approval.id,
                agent=approval.subject.agent,
                what=approval.logged_summary,
                hint=f"akshi-node approvals show {approval.id}",
            )
        self._notify()
        return None

    def answer(
        self, peer: bytes, id: str, *, approves: bool, subject: bytes, note: str, always: str = ""
    ) -> RemoteApproval:
        """Sign, store and send this node's vote on a peer's approval request.

        Only call this when the operator has explicitly voted.

        Raises:
            NotFound: The peer has no such request.
            ApprovalRefused: See `Approval.check_vote`.
        """
        seen = self.find(peer, id)
        if seen is None:
            raise no_approval(id)
        approval = seen.approval.at(self.now_ms())
        approval.check_vote(approves=approves, subject=subject)
        answer = ApprovalAnswer(id, approval.subject.hash, approves, note, always)
        data = self.seal(peer, Kind.APPROVAL, answer.encode(), expires_ms=approval.expires_ms)
        with self.database.transaction(fsync=True):
            self._change(
                "UPDATE approvals_seen SET answer = ?, approves = ?, refusal = ''"
                " WHERE peer = ? AND id = ?",
                (data, int(approves), peer, id),
            )
        self.send(peer, data)
        self._answered.notify()
        self._notify()
        return RemoteApproval(peer, approval, "", approves, waits=True)

    def notify_viewed(self, seen: RemoteApproval) -> None:
        """Tell a peer that a user here is viewing its approval request. Delivery is best effort."""
        row = seen.approval
        message = ApprovalAnswer(row.id, row.subject.hash, approves=False, is_shown=True)
        data = self.seal(seen.peer, Kind.APPROVAL, message.encode(), expires_ms=row.expires_ms)
        self.send(seen.peer, data)

    def find(self, peer: bytes, id: str) -> RemoteApproval | None:
        """Return a peer's request, or None if it is unknown or the peer is no longer trusted."""
        if not self.is_trusted(peer):
            return None
        return self._cache.get((peer, id)) or self._read(peer, id)

    def ids_with_prefix(self, prefix: str) -> list[tuple[bytes, str]]:
        """Return (peer, ID) for each approval request whose ID starts with `prefix`."""
        rows = self.database.rows(
            "SELECT peer, id FROM approvals_seen WHERE id >= ? AND id < ? ORDER BY id",
            (prefix, prefix + "\x7f"),
        )
        return [(peer, id) for peer, id in rows if self.is_trusted(peer)]

    def has_open_request_from(self, peer: bytes) -> bool:
        """Return whether `peer` has an open approval request on this node."""
        sql = "SELECT 1 FROM approvals_seen WHERE peer = ? AND is_open AND expires_ms > ? LIMIT 1"
        return self.database.value(sql, (peer, self.now_ms())) is not None

    def all(self) -> list[RemoteApproval]:
        """Return all stored requests from trusted peers, in order of expiry."""
        return [found for peer, id in self._keys() if (found := self.find(peer, id))]

    def erase(self, peer: bytes, task_id: bytes) -> None:
        """Delete the closed requests from `peer` that belong to a task."""
        sql = "SELECT id FROM approvals_seen WHERE peer = ? AND NOT is_open AND instr(record, ?)"
        for (id,) in self.database.rows(sql, (peer, task_id)):
            self._change("DELETE FROM approvals_seen WHERE peer = ? AND id = ?", (peer, id))

    def _keys(self) -> list[tuple[bytes, str]]:
        rows = self.database.rows("SELECT expires_ms, peer, id FROM approvals_seen")
        return [(peer, id) for _, peer, id in sorted(rows)]

    def _keep(self, peer: bytes, notice: ApprovalNotice, before: RemoteApproval | None) -> None:
        approval = notice.approval
        approves = before.approves if before else None
        sql = "SELECT answer FROM approvals_seen WHERE peer = ? AND id = ?"
        answer: bytes | None = self.database.value(sql, (peer, approval.id))
        own_vote = next((v for v in approval.votes if v.operator == self.me), None)
        has_counted = (
            own_vote is not None and approves is not None and own_vote.approves == approves
        )
        if has_counted or notice.refusal or not approval.is_open:
            # Stop retransmitting: the answer was confirmed or rejected, or no longer matters.
            answer = None
        if own_vote is not None and answer is None:
            approves = own_vote.approves
        elif notice.refusal and approval.state is ApprovalState.PENDING:
            approves = None  # the user has to answer again
        with self.database.transaction():
            self._change(
                "INSERT OR REPLACE INTO approvals_seen VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
                (
                    peer,
                    approval.id,
                    int(approval.is_open),
                    approval.expires_ms,
                    approval.encode(),
                    notice.refusal,
                    answer,
                    None if approves is None else int(approves),
                    int(approval.subject.is_decision),
                ),
            )
        waits = answer is not None
        seen = RemoteApproval(peer, approval, notice.refusal, approves, waits)
        self._copy(replace(seen, offer=notice.offer, choices=notice.choices))

    def _has_room(self, peer: bytes, *, is_decision: bool) -> bool:
        """Return whether there is space to store another approval request from `peer`.

        If the peer is at its limit, its closed and expired requests are deleted first.
        """
        if self._is_free(peer, is_decision=is_decision):
            return True
        with self.database.transaction():
            self._change(
                "DELETE FROM approvals_seen WHERE peer = ? AND (NOT is_open OR expires_ms <= ?)",
                (peer, self.now_ms()),
            )
        return self._is_free(peer, is_decision=is_decision)

    def _is_free(self, peer: bytes, *, is_decision: bool) -> bool:
        ((own, stored),) = self.database.rows(
            "SELECT count(*) FILTER (WHERE peer = ?), count(*) FROM approvals_seen"
            " WHERE is_decision = ?",
            (peer, int(is_decision)),
        )
        if is_decision:
            return bool(own < DECISIONS_PER_PEER_MAX and stored < DECISIONS_SEEN_MAX)
        return bool(own < SEEN_MAX - stored)

    def _forget(self) -> None:
        now_ms = min(self.now_ms(), self.settled_ms())
        with self.database.transaction():
            self._change(
                "UPDATE approvals_seen SET answer = NULL"
                " WHERE answer IS NOT NULL AND expires_ms <= ?",
                (now_ms,),
            )
            self._change("DELETE FROM approvals_seen WHERE expires_ms <= ?", (now_ms - KEPT_MS,))

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()

    def _change(self, sql: str, params: tuple[object, ...]) -> None:
        """Execute a SQL statement that modifies rows, and evict those rows from the cache."""
        for peer, id in self.database.rows(f"{sql} RETURNING peer, id", params):
            self._cache.pop((peer, id), None)

    def _read(self, peer: bytes, id: str) -> RemoteApproval | None:
        row = self.database.row(
            "SELECT record, refusal, approves, answer IS NOT NULL FROM approvals_seen"
            " WHERE peer = ? AND id = ?",
            (peer, id),
        )
        if row is None:
            return None
        record, refusal, approves, waits = row
        try:
            approval = Approval.decode(record)
        except MalformedApproval:
            return None  # an undecodable request cannot be answered
        decision = None if approves is None else bool(approves)
        return self._copy(RemoteApproval(peer, approval, refusal, decision, waits=bool(waits)))

    def _copy(self, found: RemoteApproval) -> RemoteApproval:
        key = (found.peer, found.approval.id)
        if self._commits != self.database.commits:
            self._commits = self.database.commits
            self._uncommitted = set()
        self._uncommitted.add(key)
        self._cache[key] = found
        return found

    def _rolled_back(self) -> None:
        while self._uncommitted:
            self._cache.pop(self._uncommitted.pop(), None)


def _is_too_far_ahead(approval: Approval, now_ms: int) -> bool:
    """Return whether an approval request is dated so far ahead that a clock must be wrong."""
    return min(approval.expires_ms, approval.asked_ms + DAY_MS) > now_ms + AHEAD_MS_MAX


def _follows(after: Approval, before: Approval) -> bool:
    """Return whether `after` is a valid later state of the request `before`."""
    is_same = after.subject.hash == before.subject.hash and after.expires_ms == before.expires_ms
    reopens = after.state is ApprovalState.PENDING and before.state is not ApprovalState.PENDING
    revives = after.is_open and not before.is_open
    return is_same and after.changed_ms >= before.changed_ms and not (reopens or revives)


@dataclass(eq=False, repr=False)
class OperatorNotifier:
    """Sends this node's approval requests to remote operators, and receives their votes.

    Every connected operator gets each new or changed request, and an operator who connects later
    gets the open ones. If a connection's send queue is full, sending resumes once it drains.

    A vote only counts if the operator signed it, it names this node, the request and the hash of
    the action, and it arrives in time. All operators then get the new state.

    Attributes:
        send: Sends a signed message. Returns False if there is no link, or its queue is full.
        operators: Returns the public keys of the current operators.
        offer: Returns the "always allow" rules that a remote operator may choose from, or None if
            they are not ready yet.
        take_always: Queues an operator's choice of such a rule.
        hold: Delays the notification for a request that a user can see in a chat.
    """

    approvals: LocalApprovals
    _: KW_ONLY
    seal: Seal
    send: Callable[[bytes, bytes], bool]
    operators: Callable[[], Iterable[bytes]]
    offer: Callable[[bytes, Approval], AlwaysOffer | None]
    take_always: Callable[[bytes, Approval, ApprovalAnswer], None]
    hold: Callable[[Approval], object]

    def __post_init__(self) -> None:
        self._linked: set[bytes] = set()
        # For each operator, the unsent requests, each with the reason for rejecting its answer.
        self._backlog: dict[bytes, dict[str, str]] = {}
        self.approvals.listen(self._changed)

    def link_up(self, peer: bytes) -> None:
        """Send the open and recently closed requests to an operator that has just connected."""
        self._linked.add(peer)
        if peer not in self.operators():
            return
        since_ms = self.approvals.now_ms() - RECENT_MS
        recent = self.approvals.table.closed(limit=RECENT_MAX)
        rows = [*self.approvals.table.open(), *(row for row in recent if row.changed_ms > since_ms)]
        self._backlog[peer] = {row.id: "" for row in rows}
        self.link_room(peer)

    def operator_added(self, peer: bytes) -> None:
        """Send the open requests to a newly added operator, if it is connected."""
        if peer in self._linked:
            self.link_up(peer)

    def link_down(self, peer: bytes) -> None:
        """Drop the approval requests queued for a disconnected peer. `link_up` requeues them."""
        self._linked.discard(peer)
        self._backlog.pop(peer, None)

    def link_room(self, peer: bytes) -> None:
        """Send `peer` its unsent approval requests until the connection's send queue is full."""
        owed = self._backlog.get(peer, {})
        if owed and peer not in self.operators():
            owed.clear()
        for id in list(owed):
            row = self.approvals.table.get_if_readable(id)
            if row is not None and self._can_take(row):
                if (offer := self.offer(peer, row)) is None:
                    continue  # `send_queued_requests` is called once the offer is ready
                shown = self.approvals.for_display(row)
                if not self._send(peer, ApprovalNotice(shown, owed.get(id, ""), *offer)):
                    return
            owed.pop(id, None)

    def send_queued_requests(self) -> None:
        """Send each remote operator the approval requests that are still queued for it."""
        for peer in list(self._backlog):
            self.link_room(peer)

    def refuse(self, peer: bytes, id: str, why: str) -> None:
        """Resend a request to `peer`, with the reason why its answer was rejected."""
        self._backlog.setdefault(peer, {})[id] = why
        self.link_room(peer)

    def take(self, peer: bytes, envelope: Envelope) -> str | None:
        """Process a vote with a verified signature. Return why it was rejected, or None.

        The returned reasons are a small fixed set, because `status` counts them by text. The sender
        gets the detailed reason.

        Raises:
            Malformed: The message is malformed.
            StoreError, AuditUnavailable: The answer could not be stored. The peer will resend it.
        """
        answer = ApprovalAnswer.decode(envelope.body)
        operator = str(Did(peer))
        before = self.approvals.table.get_if_readable(answer.approval)
        if before is not None and peer not in self.operators():
            self._refuse_former(peer, before, answer)
            return NO_OPERATOR
        if answer.is_shown:
            if before is not None:
                self.hold(before)
            return None
        if answer.always and before is not None and before.state is ApprovalState.PENDING:
            try:
                self.take_always(peer, before, answer)
            except Denied as refusal:
                self.refuse(peer, answer.approval, str(refusal))
                return "an 'always' answer came from a node that was not offered a rule"
            return None
        try:
            self.approvals.vote(
                answer.approval,
                operator,
                approves=answer.approves,
                subject=answer.subject,
                note=answer.note,
            )
        except Denied:
            return NO_OPERATOR
        except NotFound, MalformedApproval:
            return "the approval is for an unknown request"
        except ApprovalRefused as refusal:
            # Confirm a repeated answer, since its sender has not received the first confirmation.
            is_repeat = before is not None and _has_voted(before, operator, answer)
            why = "" if is_repeat else str(refusal)
            self.refuse(peer, answer.approval, why)
            return "the approval is late, duplicated or for a different action" if why else None
        log.info("approval.answered", approval=answer.approval, by=operator)
        return None

    def _refuse_former(self, peer: bytes, row: Approval, answer: ApprovalAnswer) -> None:
        """Tell a former operator, `peer`, that its vote on an approval request was rejected.

        Otherwise the peer would keep resending the vote, which would count if the peer became an
        operator again. The reply contains the request without its votes, so it is only sent if the
        peer has proved, by quoting the hash, that it already saw the request.
        """
        has_seen = answer.subject == row.subject.hash and self._can_take(row)
        if has_seen and row.state is ApprovalState.PENDING:
            self._send(peer, ApprovalNotice(replace(row, votes=()), RIGHT_ENDED))

    def _changed(self, approval: Approval) -> None:
        for peer in self.operators():
            if peer in self._linked:
                self._backlog.setdefault(peer, {})[approval.id] = ""
                self.link_room(peer)

    def _can_take(self, row: Approval) -> bool:
        if row.subject.is_deployment:
            return False
        return not _is_too_far_ahead(row, self.approvals.now_ms())

    def _send(self, peer: bytes, notice: ApprovalNotice) -> bool:
        end_ms = max(notice.approval.expires_ms, self.approvals.now_ms()) + NOTICE_LIFE_MS
        data = self.seal(peer, Kind.APPROVAL_REQUEST, notice.encode(), expires_ms=end_ms)
        return self.send(peer, data)


def _has_voted(row: Approval, operator: str, answer: ApprovalAnswer) -> bool:
    return answer.subject == row.subject.hash and any(
        vote.operator == operator and vote.approves == answer.approves for vote in row.votes
    )
