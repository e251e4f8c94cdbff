"""Exchange questions and answers with other nodes.

An operator's node stores the latest state of each question of its peers, up to a limit per peer. An
answer is signed once, when the operator gives it, and stored before it is sent. The node sends the
answer again with each new link and every few seconds, until the asking node confirms or refuses it
or the question expires.

Two kinds of envelopes carry the messages:

    asking node ── approval-request ────────▶ operator's node
    asking node ◀── approval: Answer ──────── operator's node

The asking node sends a question again whenever its state has changed. So the reply to an answer is
the next state of the question. Spec, with the bytes of an example: docs/spec/approvals.md.
"""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, ClassVar, Final, NamedTuple, NoReturn, Protocol

import structlog
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.compat.reason_texts import without_reason_fields
from akshi_mesh.features.approvals.local import LocalApprovals, no_approval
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

NOTICE_BYTES_MAX: Final = 52 * 1024  # a question, and the reason of a refused answer
SCOPE_BYTES_MAX: Final = 1_024  # of a rule that an own device may accept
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
    PRIMARY KEY (peer, id)
) STRICT, WITHOUT ROWID
"""
SEEN_MAX: Final = 512  # stored questions; one peer may have as many as it leaves free
PER_PEER_MAX: Final = SEEN_MAX // 2  # the resulting limit if only one peer asks
KEPT_MS: Final = 24 * 3_600_000  # the time that a closed question is kept
AHEAD_MS_MAX: Final = DAY_MS + 10 * 60_000  # the latest end of a question's first day, from now
RETRY_S: Final = 10.0  # between two attempts to send an unconfirmed answer
IDLE_S: Final = 600.0  # between two searches for old questions
RECENT_MAX: Final = 64  # closed questions that an operator gets after connecting
RECENT_MS: Final = 3_600_000
NOTICE_LIFE_MS: Final = 3_600_000  # the life of a message after the question has expired
NO_OPERATOR: Final = "an approval of somebody who is not an operator of this node"
RIGHT_ENDED: Final = "this node may not answer the requests of that one any more"


@dataclass(frozen=True, slots=True)
class ApprovalAnswer(Record):
    """The decision of an operator about one question, bound to its subject and node.

    The audience of the envelope is the asking node, and its expiry limits the life of the answer.
    `always` is the offered scope of a rule that the answer accepts, or empty. With `is_shown`,
    the message is no decision: it says that a chat shows the question to a person.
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
            raise Malformed("approval message", "an id is apr- and 16 hex digits")
        if self.always and not self.approves:
            raise Malformed("approval message", "a no that allows always")
        if self.is_shown and self.approves:
            raise Malformed("approval message", "a yes that is no decision")


class AlwaysOffer(NamedTuple):
    """What an own device may allow always: a scope, and the lines of each choice as one text."""

    scope: str = ""
    choices: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ApprovalNotice(Record):
    """The current state of a question on the asking node.

    `refusal` is the reason why the receiver's last answer did not count, or empty. `offer` is
    the scope that the receiver may allow always, or empty. `choices` are as in `AlwaysOffer`.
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
            raise Malformed("approval message", "a question that lives too long")
        for vote in self.approval.votes:
            Did.parse(vote.operator)


class Seal(Protocol):
    """A function that signs an answer as this node. Only the operator's command calls it."""

    def __call__(self, peer: bytes, answer: ApprovalAnswer, *, expires_ms: int) -> bytes: ...


@dataclass(frozen=True, slots=True)
class RemoteApproval:
    """The last known state of a question of another node.

    `approves` is the answer of this node, or None. `waits` is True until the other node has
    confirmed the answer. `refusal` is its reason to refuse the answer. `offer` and `choices` are
    not stored: they come again with each link.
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
    """The questions of peers, and the answers of this node.

    `send` sends an envelope to a peer, and `me` is the DID of this node. The questions of a peer
    are visible only while it `is_trusted`. `settled_ms` is the clock by which they are forgotten.
    `is_own` returns whether a question of this node has an id.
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
        # Copies of the rows, of up to 52 KB each: to read and decode all of them takes 0.1 s.
        self._cache: dict[tuple[bytes, str], RemoteApproval] = {}
        self._uncommitted: set[tuple[bytes, str]] = set()  # copied since the commit `_commits`
        self._commits = 0
        self.database.after_rollback.append(self._rolled_back)

    def listen(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each change. It must not raise."""
        self._listeners.append(listener)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send answers until they are confirmed, and delete old questions, until cancelled."""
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
        """Send `peer` the answers that have not arrived; its link came up or has room."""
        for (answer,) in self.database.rows(
            "SELECT answer FROM approvals_seen WHERE peer = ? AND answer IS NOT NULL", (peer,)
        ):
            if not self.send(peer, answer):
                return

    def take(self, peer: bytes, envelope: Envelope) -> str | None:
        """Store the state of a question of `peer`. Return the reason of a refusal, or None.

        Raises:
            Malformed: the message is malformed.
            StoreError: the question could not be stored; the peer sends it again.
        """
        if not self.is_trusted(peer):
            return "a question of somebody who is not in the trust file"
        notice = ApprovalNotice.decode(envelope.body)
        approval = notice.approval
        now_ms = self.now_ms()
        if _is_too_far_ahead(approval, now_ms):
            return "a question that ends too far ahead"  # a wrong clock there is no lie
        if self.is_own(approval.id):  # the owner could read this one, and answer the other
            return "a question with the id of a question of this node"
        before = self.find(peer, approval.id)
        if before is not None and not _follows(approval, before.approval):
            return None  # older than the stored state
        if before is None and not self._has_room(peer):
            return "too many questions wait here already"
        self._keep(peer, notice, before)
        if before is None and approval.at(now_ms).state is ApprovalState.PENDING:
            log.warning(
                "approval.seen",
                did=str(Did(peer)),
                approval=approval.id,
                agent=approval.subject.agent,
                what=approval.summary,
                hint=f"akshi-node approvals show {approval.id}",
            )
        self._notify()
        return None

    def answer(
        self, peer: bytes, id: str, *, approves: bool, subject: bytes, note: str, always: str = ""
    ) -> RemoteApproval:
        """Sign, store and send an answer. Only the operator's command may call this method.

        Raises:
            NotFound: the peer has no such question.
            ApprovalRefused: see `Approval.check_vote`.
        """
        seen = self.find(peer, id)
        if seen is None:
            raise no_approval(id)
        approval = seen.approval.at(self.now_ms())
        approval.check_vote(approves=approves, subject=subject)
        answer = ApprovalAnswer(id, approval.subject.hash, approves, note, always)
        data = self.seal(peer, answer, expires_ms=approval.expires_ms)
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

    def tell_shown(self, seen: RemoteApproval) -> None:
        """Tell the node that asks that a person sees its question. The message may get lost."""
        row = seen.approval
        message = ApprovalAnswer(row.id, row.subject.hash, approves=False, is_shown=True)
        self.send(seen.peer, self.seal(seen.peer, message, expires_ms=row.expires_ms))

    def find(self, peer: bytes, id: str) -> RemoteApproval | None:
        """Return a question of a peer that is still trusted, or None."""
        if not self.is_trusted(peer):
            return None
        return self._cache.get((peer, id)) or self._read(peer, id)

    def called(self, prefix: str) -> list[tuple[bytes, str]]:
        """Return at most two pairs (peer, id) whose id begins with `prefix`."""
        rows = self.database.rows(
            "SELECT peer, id FROM approvals_seen WHERE id >= ? AND id < ? ORDER BY id",
            (prefix, prefix + "\x7f"),
        )
        return [(peer, id) for peer, id in rows if self.is_trusted(peer)][:2]

    def is_asked_by(self, peer: bytes) -> bool:
        """Return True if `peer` has an open question here."""
        sql = "SELECT 1 FROM approvals_seen WHERE peer = ? AND is_open AND expires_ms > ? LIMIT 1"
        return self.database.value(sql, (peer, self.now_ms())) is not None

    def all(self) -> list[RemoteApproval]:
        """Return all stored questions, the next to expire first."""
        return [found for peer, id in self._keys() if (found := self.find(peer, id))]

    def erase(self, peer: bytes, task_id: bytes) -> None:
        """Delete the closed questions that `peer` has asked about a task."""
        sql = "SELECT id FROM approvals_seen WHERE peer = ? AND NOT is_open AND instr(record, ?)"
        for (id,) in self.database.rows(sql, (peer, task_id)):
            self._change("DELETE FROM approvals_seen WHERE peer = ? AND id = ?", (peer, id))

    def _keys(self) -> list[tuple[bytes, str]]:
        rows = self.database.rows("SELECT expires_ms, peer, id FROM approvals_seen")
        return [(peer, id) for _, peer, id in sorted(rows)]

    def _keep(self, peer: bytes, notice: ApprovalNotice, before: RemoteApproval | None) -> None:
        approval = notice.approval
        approves = before.approves if before else None
        answer = self._waiting(peer, approval.id)
        cast = next((v for v in approval.votes if v.operator == self.me), None)
        has_counted = cast is not None and approves is not None and cast.approves == approves
        if has_counted or notice.refusal or not approval.is_open:
            answer = None
        if cast is not None and answer is None:
            approves = cast.approves
        elif notice.refusal and approval.state is ApprovalState.PENDING:
            approves = None  # the question waits for the person again
        with self.database.transaction():
            self._change(
                "INSERT OR REPLACE INTO approvals_seen VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
                (
                    peer,
                    approval.id,
                    int(approval.is_open),
                    approval.expires_ms,
                    approval.encode(),
                    notice.refusal,
                    answer,
                    None if approves is None else int(approves),
                ),
            )
        waits = answer is not None
        seen = RemoteApproval(peer, approval, notice.refusal, approves, waits)
        self._copy(replace(seen, offer=notice.offer, choices=notice.choices))

    def _waiting(self, peer: bytes, id: str) -> bytes | None:
        found: bytes | None = self.database.value(
            "SELECT answer FROM approvals_seen WHERE peer = ? AND id = ?", (peer, id)
        )
        return found

    def _has_room(self, peer: bytes) -> bool:
        """Return whether `peer` may have one more question; delete its closed ones if need be."""
        if self._is_free(peer):
            return True
        with self.database.transaction():
            self._change(
                "DELETE FROM approvals_seen WHERE peer = ? AND (NOT is_open OR expires_ms <= ?)",
                (peer, self.now_ms()),
            )
        return self._is_free(peer)

    def _is_free(self, peer: bytes) -> bool:
        ((own, stored),) = self.database.rows(
            "SELECT count(*) FILTER (WHERE peer = ?), count(*) FROM approvals_seen", (peer,)
        )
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
        """Run a statement, and drop the rows that it changes from the cache."""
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
            return None  # a person cannot answer a question that cannot be decoded
        decision = None if approves is None else bool(approves)
        return self._copy(RemoteApproval(peer, approval, refusal, decision, waits=bool(waits)))

    def _copy(self, found: RemoteApproval) -> RemoteApproval:
        key = (found.peer, found.approval.id)
        if self._commits != self.database.commits:
            self._commits, self._uncommitted = self.database.commits, set()
        self._uncommitted.add(key)
        self._cache[key] = found
        return found

    def _rolled_back(self) -> None:
        while self._uncommitted:
            self._cache.pop(self._uncommitted.pop(), None)


def _is_too_far_ahead(approval: Approval, now_ms: int) -> bool:
    """Return True if the question was asked while the clock of its node was ahead."""
    return min(approval.expires_ms, approval.asked_ms + DAY_MS) > now_ms + AHEAD_MS_MAX


def _follows(after: Approval, before: Approval) -> bool:
    """Return True if `after` can be a later state of the question `before`."""
    is_same = after.subject.hash == before.subject.hash and after.expires_ms == before.expires_ms
    reopens = after.state is ApprovalState.PENDING and before.state is not ApprovalState.PENDING
    revives = after.is_open and not before.is_open
    return is_same and after.changed_ms >= before.changed_ms and not (reopens or revives)


class ApprovalOutbox(Protocol):
    """A function that signs a message for one peer and sends it."""

    def __call__(self, peer: bytes, kind: Kind, body: bytes, *, expires_ms: int) -> bool:
        """Return False if there is no link or it is full."""


@dataclass(eq=False, repr=False)
class OperatorNotifier:
    """Sends this node's questions to operators on other nodes, and receives their answers.

    Every connected operator gets each new or changed question. An operator who connects later gets
    the questions that are open then. If a link is full, the question is sent when the link has
    room.

    An answer counts only if the operator has signed it, it names this node, the question and its
    subject, and it arrives in time. Then all operators get the new state.

    `operators` returns the public keys of the current operators. One for whom `lacks_long_tasks`
    holds gets no question that lives more than a day: its release would call that malformed.
    One for whom `reads_reasons` does not hold gets each reason as text.
    `offer` and `take_always` are as `offer` and `take` of `DeviceRules`; `hold` is of `Attention`.
    """

    approvals: LocalApprovals
    post: ApprovalOutbox
    _: KW_ONLY
    operators: Callable[[], Iterable[bytes]]
    lacks_long_tasks: Callable[[bytes], bool]
    reads_reasons: Callable[[bytes], bool]
    offer: Callable[[bytes, Approval], AlwaysOffer | None]
    take_always: Callable[[bytes, Approval, ApprovalAnswer], None]
    hold: Callable[[Approval], object]

    def __post_init__(self) -> None:
        self._linked: set[bytes] = set()
        # By operator: the questions still to send, with the reason why its last answer was refused.
        self._owed: dict[bytes, dict[str, str]] = {}
        self.approvals.listen(self._changed)

    def link_up(self, peer: bytes) -> None:
        """A link came up."""
        self._linked.add(peer)
        if peer not in self.operators():
            return
        since_ms = self.approvals.now_ms() - RECENT_MS
        recent = self.approvals.table.closed(limit=RECENT_MAX)
        rows = [*self.approvals.table.open(), *(row for row in recent if row.changed_ms > since_ms)]
        self._owed[peer] = {row.id: "" for row in rows}
        self.link_room(peer)

    def operator_added(self, peer: bytes) -> None:
        """Tell a new operator the open questions, if it is linked."""
        if peer in self._linked:
            self.link_up(peer)

    def link_down(self, peer: bytes) -> None:
        """Handle the end of the link to a peer."""
        self._linked.discard(peer)
        self._owed.pop(peer, None)

    def link_room(self, peer: bytes) -> None:
        """Tell a peer whose link has room what it was not told yet."""
        owed = self._owed.get(peer, {})
        if owed and peer not in self.operators():
            owed.clear()
        for id in list(owed):
            row = self.approvals.table.readable(id)
            if row is not None and self._can_take(peer, row):
                if (offer := self.offer(peer, row)) is None:
                    continue  # `send_owed` follows
                if not self._send(peer, ApprovalNotice(row, owed.get(id, ""), *offer)):
                    return
            owed.pop(id, None)

    def send_owed(self) -> None:
        """Tell all operators what they were not told yet."""
        for peer in list(self._owed):
            self.link_room(peer)

    def refuse(self, peer: bytes, id: str, why: str) -> None:
        """Tell `peer` the question again, and why its answer did not count."""
        self._owed.setdefault(peer, {})[id] = why
        self.link_room(peer)

    def take(self, peer: bytes, envelope: Envelope) -> str | None:
        """Count an answer whose signature was checked. Return the reason of a refusal, or None.

        There are only a few different reasons, since `status` counts them by their text. The sender
        gets the exact reason.

        Raises:
            Malformed: the message is malformed.
            StoreError, AuditUnavailable: the answer could not be stored; the peer sends it again.
        """
        answer = ApprovalAnswer.decode(envelope.body)
        operator = str(Did(peer))
        before = self.approvals.table.readable(answer.approval)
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
                return "an approval for always of somebody who was not offered a rule"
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
        except (NotFound, MalformedApproval):
            return "an approval of a question that is not here"
        except ApprovalRefused as refusal:
            # Confirm a repeated answer, since its sender has not received the first confirmation.
            is_repeat = before is not None and _has_voted(before, operator, answer)
            why = "" if is_repeat else str(refusal)
            self.refuse(peer, answer.approval, why)
            return "an approval that is late, double or about something else" if why else None
        log.info("approval.answered", approval=answer.approval, by=operator)
        return None

    def _refuse_former(self, peer: bytes, row: Approval, answer: ApprovalAnswer) -> None:
        """Tell a former operator to drop its answer, which would count if it got the right back.

        Its id and hash show that it has seen the question. It learns nothing of the votes.
        """
        has_seen = answer.subject == row.subject.hash and self._can_take(peer, row)
        if has_seen and row.state is ApprovalState.PENDING:
            self._send(peer, ApprovalNotice(replace(row, votes=()), RIGHT_ENDED))

    def _changed(self, approval: Approval) -> None:
        for peer in self.operators():
            if peer in self._linked:
                self._owed.setdefault(peer, {})[approval.id] = ""
                self.link_room(peer)

    def _can_take(self, peer: bytes, row: Approval) -> bool:
        if row.subject.is_deployment:
            return False
        if row.expires_ms - row.asked_ms > DAY_MS and self.lacks_long_tasks(peer):
            return False
        return not _is_too_far_ahead(row, self.approvals.now_ms())

    def _send(self, peer: bytes, notice: ApprovalNotice) -> bool:
        if not self.reads_reasons(peer):
            notice = replace(notice, approval=without_reason_fields(notice.approval))
        end_ms = max(notice.approval.expires_ms, self.approvals.now_ms()) + NOTICE_LIFE_MS
        return self.post(peer, Kind.APPROVAL_REQUEST, notice.encode(), expires_ms=end_ms)


def _has_voted(row: Approval, operator: str, answer: ApprovalAnswer) -> bool:
    return answer.subject == row.subject.hash and any(
        vote.operator == operator and vote.approves == answer.approves for vote in row.votes
    )
