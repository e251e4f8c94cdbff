"""Compare this node's task receipts with a peer's.

A node requests either a page of rows about the tasks that the two share, or a single receipt. The
peer signs its response, so a false statement can be proven later. Spec: docs/spec/audit.md.
"""

from bisect import insort
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, fields
from typing import Final, Self

import structlog
import trio

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.features.audit import receipts
from akshi_mesh.features.audit.operations import ListedFinding, ReconcileReport
from akshi_mesh.features.audit.receipts import AGREED, LATE, OPEN, HeldReceipts, ReceiptStore
from identity import cbor
from identity.envelope import Envelope, Kind, open_envelope, seal
from identity.errors import IdentityError, Malformed
from identity.keys import Did, SigningKey
from sandbox.pacing.rate import TokenBucket
from sync.errors import MalformedTask
from sync.messages import ENVELOPE
from sync.storage.database import Database
from sync.tasks.messages import Disposition, ReceiptBody

log = structlog.get_logger()

PAGE_ROWS: Final = 128
TASK_ID_BYTES: Final = 32
STATE_CHARS_MAX: Final = 32
BODY_BYTES_MAX: Final = 58_000
_STATUSES: Final = ("open", "agreed", "late", "contradicted")
AGREES = "agreed"
ONE_SIDED = "one-sided"
CONTRADICTS = "contradictory"
ANSWER_S: Final = 10.0
QUESTIONS_BURST: Final = 100
QUESTIONS_PER_S: Final = 20.0
BUSY_S: Final = 1.0
TRIES: Final = 10
PAGES_MAX: Final = 2_000  # slightly more than an honest peer can have
LISTED_MAX: Final = 50
QUESTION_LIFE_MS: Final = 60_000
ASKERS_MAX: Final = 1_024


def _malformed(why: str) -> Malformed:
    return Malformed("malformed reconcile message", why)


@dataclass(frozen=True, slots=True)
class ReceiptQuestion:
    """A request sent to a peer to compare the two nodes' task receipts.

    It asks for the page of the peer's task records that follows the task ID `after`. If
    `receipt_of` is set, it asks for that task's signed receipt instead.
    """

    after: bytes = b""
    receipt_of: bytes = b""

    def to_cbor(self) -> bytes:
        return cbor.dumps({2: self.receipt_of} if self.receipt_of else {1: self.after})

    @classmethod
    def from_cbor(cls, data: bytes) -> Self:
        """Decode a request. Raises Malformed."""
        found = _map(data)
        if list(found) not in ([1], [2]):
            raise _malformed("expected either a page cursor or a task ID")
        after = found.get(1, b"")
        task = found.get(2, b"")
        lengths = {0, TASK_ID_BYTES} if 1 in found else {TASK_ID_BYTES}
        if type(after) is not bytes or type(task) is not bytes:
            raise _malformed("the task ID must be a byte string")
        if len(after if 1 in found else task) not in lengths:
            raise _malformed("the task ID must be 32 bytes")
        return cls(after, task)


@dataclass(frozen=True, slots=True)
class ReceiptRow:
    """A node's summary of one task, sent to a peer so that the two can compare their receipts.

    `asked` is True if the node that wrote the summary is the one that sent the task.
    """

    task_id: bytes
    asked: bool
    state: str
    request: bytes
    answer: bytes
    result_id: bytes
    receipt_id: bytes
    at_ms: int
    status: str

    @classmethod
    def of(cls, held: HeldReceipts) -> Self:
        return cls(*(getattr(held, field.name) for field in fields(cls)))

    def to_list(self) -> list[cbor.Value]:
        return [
            *(self.task_id, int(self.asked), self.state, self.request, self.answer),
            *(self.result_id, self.receipt_id, self.at_ms, _STATUSES.index(self.status)),
        ]

    @classmethod
    def from_list(cls, value: object) -> Self:
        """Decode a row from its CBOR array. Raises Malformed."""
        kinds = (bytes, int, str, bytes, bytes, bytes, bytes, int, int)
        if type(value) is not list or [type(field) for field in value] != list(kinds):
            raise _malformed("a row must have nine fields of the expected types")
        task_id, asked, state, request, answer, result, receipt, at_ms, status = value
        hashes = (request, answer, result, receipt)
        if len(task_id) != TASK_ID_BYTES or asked not in {0, 1} or at_ms < 0:
            raise _malformed("a row's task ID, direction or timestamp is invalid")
        if any(len(digest) not in {0, TASK_ID_BYTES} for digest in hashes):
            raise _malformed("a hash must be 32 bytes")
        if not 0 <= status < len(_STATUSES) or not 0 < len(state) <= STATE_CHARS_MAX:
            raise _malformed("a row's receipt status or task state is invalid")
        parsed_status = _STATUSES[status]
        return cls(
            task_id, bool(asked), state, request, answer, result, receipt, at_ms, parsed_status
        )


@dataclass(frozen=True, slots=True)
class ReceiptPage:
    """A page of receipt rows ordered by task ID. The cursor `next` is empty on the last page."""

    rows: tuple[ReceiptRow, ...] = ()
    next: bytes = b""
    receipt: bytes | None = None  # response to `receipt_of`; empty if not found
    busy: bool = False  # the requester should retry later

    def to_cbor(self) -> bytes:
        if self.busy:
            return cbor.dumps({4: True})
        if self.receipt is not None:
            return cbor.dumps({3: self.receipt})
        rows: list[cbor.Value] = [row.to_list() for row in self.rows]
        return cbor.dumps({1: rows, 2: self.next})

    @classmethod
    def from_cbor(cls, data: bytes, *, after: bytes = b"") -> Self:
        """Decode a peer's response to a request for the receipt rows after the task ID `after`.

        Raises:
            Malformed: the page is malformed or out of order.
        """
        found = _map(data)
        if list(found) == [4] and found[4] is True:
            return cls(busy=True)
        if list(found) == [3]:
            receipt = found[3]
            if type(receipt) is not bytes:
                raise _malformed("the receipt must be a byte string")
            return cls(receipt=receipt)
        values = found.get(1)
        following = found.get(2)
        if list(found) != [1, 2] or type(values) is not list or type(following) is not bytes:
            raise _malformed("expected a page of rows")
        if len(values) > PAGE_ROWS:
            raise _malformed("the page has too many rows")
        rows = tuple(ReceiptRow.from_list(value) for value in values)
        last = after
        for row in rows:
            if row.task_id <= last:
                raise _malformed("the rows are not in ascending order of task ID")
            last = row.task_id
        if following and (not rows or following != last):
            raise _malformed("the page cursor does not match the last row")
        return cls(rows, following)


@dataclass(frozen=True, slots=True)
class ReceiptFinding:
    """The result of comparing both nodes' receipts for one task.

    `claims_receipt` means that the peer claims a receipt unknown to this node, and must present it.
    """

    task_id: bytes
    verdict: str
    why: str
    at_ms: int
    claims_receipt: bool = False


def compare(ours: HeldReceipts | None, theirs: ReceiptRow | None) -> ReceiptFinding:
    """Compare both nodes' records of a task. At least one must be present."""
    if theirs is None:
        assert ours is not None, "at least one side has the task"
        return ReceiptFinding(ours.task_id, ONE_SIDED, "only this node has the task", ours.at_ms)
    if ours is None:
        return ReceiptFinding(
            theirs.task_id, ONE_SIDED, "only the other node has the task", theirs.at_ms
        )
    why = _difference(ours, theirs)
    if why:
        return ReceiptFinding(ours.task_id, CONTRADICTS, why, ours.at_ms)
    if ours.status in {OPEN, LATE}:
        return ReceiptFinding(ours.task_id, ONE_SIDED, _lacks(ours), ours.at_ms)
    if theirs.status in {OPEN, LATE}:
        return ReceiptFinding(
            ours.task_id, ONE_SIDED, "the other node is missing a signature", ours.at_ms
        )
    if ours.status != AGREED:
        return ReceiptFinding(
            ours.task_id, CONTRADICTS, "the peer signed two different results", ours.at_ms
        )
    # The task's sender signs the receipt, so only the sender can verify the claim.
    claims = ours.asked and theirs.receipt_id != ours.receipt_id
    return ReceiptFinding(ours.task_id, AGREES, "", ours.at_ms, claims)


def _difference(ours: HeldReceipts, theirs: ReceiptRow) -> str:
    if ours.asked == theirs.asked:
        return (
            "both nodes claim to have sent the task"
            if ours.asked
            else "each node claims that the other sent the task"
        )
    if ours.request != theirs.request:
        return "the requests differ"
    if not ours.answer or not theirs.answer:
        return ""  # one side has no result: a signature is missing, but nothing contradicts
    if ours.answer != theirs.answer:
        return "the results differ"
    return "" if ours.state == theirs.state else "the final task states differ"


def _lacks(ours: HeldReceipts) -> str:
    if not ours.answer:
        return "no result came"
    return "no receipt was sent" if ours.asked else "no receipt came"


def _worst_first(finding: ReceiptFinding) -> tuple[bool, int, bytes]:
    """Return a sort key that orders findings with contradictions first, and then by age.

    Sorting by age alone would let a peer push contradictions out of a report by backdating tasks.
    """
    return finding.verdict != CONTRADICTS, finding.at_ms, finding.task_id


def pairs(
    ours: Iterable[HeldReceipts], theirs: Iterable[ReceiptRow]
) -> list[tuple[HeldReceipts | None, ReceiptRow | None]]:
    """Pair this node's and a peer's receipts by task ID, sorted. A missing side is None."""
    mine = {held.task_id: held for held in ours}
    others = {row.task_id: row for row in theirs}
    return [(mine.get(key), others.get(key)) for key in sorted(mine.keys() | others.keys())]


def _map(data: bytes) -> dict[object, object]:
    try:
        found = cbor.loads(data, size_max=BODY_BYTES_MAX)
    except Malformed as failure:
        raise _malformed(failure.why) from failure
    if type(found) is not dict:
        raise _malformed("expected a map")
    return dict(found)


@dataclass(eq=False, repr=False)
class Reconciler:
    """Compares receipts with peers, and serves their reconciliation requests.

    A peer only learns about tasks that it took part in, and its requests are rate limited. For each
    contradiction, the peer's signed response is stored as evidence.
    """

    key: SigningKey
    database: Database
    held: ReceiptStore
    send: Callable[[bytes, int, bytes], bool]  # returns False if the peer cannot be reached now
    _: KW_ONLY
    network: str
    nonce: Callable[[], bytes]
    wall_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._asked: dict[bytes, tuple[bytes, trio.MemorySendChannel[Envelope]]] = {}
        self._budgets: OrderedDict[bytes, TokenBucket] = OrderedDict()

    # --- messages of peers ------------------------------------------------------------------------

    def take(self, peer: bytes, envelope: Envelope) -> None:
        """Handle a reconciliation request or response whose signature is already verified.

        Raises:
            Malformed: the request could not be decoded.
        """
        if envelope.kind is Kind.RECONCILE:
            page = self._page(peer, ReceiptQuestion.from_cbor(envelope.body))
            _, data = self._sealed(peer, Kind.RECONCILED, page.to_cbor(), about=envelope.id)
            self.send(peer, ENVELOPE, data)  # if the link is full, the peer asks again
            return
        peer_asked, answers = self._asked.get(envelope.in_reply_to or b"", (b"", None))
        if answers is not None and peer_asked == peer:
            try:
                answers.send_nowait(envelope)
            except trio.WouldBlock:
                log.debug("audit.answered_twice", did=str(Did(peer)))

    def _page(self, peer: bytes, question: ReceiptQuestion) -> ReceiptPage:
        budget = self._budgets.pop(peer, None)
        now_s = trio.current_time()
        if budget is None:
            budget = TokenBucket(burst=QUESTIONS_BURST, per_s=QUESTIONS_PER_S, now_s=now_s)
        self._budgets[peer] = budget
        if len(self._budgets) > ASKERS_MAX:
            self._budgets.popitem(last=False)
        if not budget.take(now_s):
            return ReceiptPage(busy=True)
        if question.receipt_of:
            shown = receipts.one(self.database, peer, question.receipt_of, asked=False)
            return ReceiptPage(receipt=b"" if shown is None else shown.receipt)
        rows = receipts.page(self.database, peer, question.after, PAGE_ROWS + 1)
        more = rows[PAGE_ROWS - 1].task_id if len(rows) > PAGE_ROWS else b""
        return ReceiptPage(tuple(ReceiptRow.of(held) for held in rows[:PAGE_ROWS]), more)

    # --- for the operator -------------------------------------------------------------------------

    async def reconcile(self, peer: bytes, limit: int | None = None) -> ReconcileReport:
        """Compare the receipts of all tasks between this node and `peer`.

        Raises:
            PeerSilent: the peer has no link, does not answer in time, or sends malformed answers.
        """
        counts = {AGREES: 0, ONE_SIDED: 0, CONTRADICTS: 0}
        found: list[ReceiptFinding] = []
        after = b""
        for _ in range(PAGES_MAX):
            page, raw = await self._ask(peer, ReceiptQuestion(after))
            for finding in await self._judge(peer, after, page, raw):
                counts[finding.verdict] += 1
                if finding.verdict != AGREES:
                    insort(found, finding, key=_worst_first)
                    del found[limit or LISTED_MAX :]
            after = page.next
            if not after:
                break
        else:
            raise PeerSilent(
                f"could not compare audit logs: {Did(peer)} sent too many pages of receipts"
            )
        listed: list[ListedFinding] = [
            {
                "task_id": dispute.task_id.hex(),
                "verdict": dispute.verdict,
                "why": dispute.why,
                "at_ms": dispute.at_ms,
            }
            for dispute in found
        ]
        return {
            "peer": str(Did(peer)),
            "agreed": counts[AGREES],
            "one_sided": counts[ONE_SIDED],
            "contradictory": counts[CONTRADICTS],
            "first": listed[0] if listed else None,
            "findings": listed,
        }

    async def _judge(
        self, peer: bytes, after: bytes, page: ReceiptPage, raw: bytes
    ) -> list[ReceiptFinding]:
        findings: list[ReceiptFinding] = []
        theirs = list(page.rows)
        low = after
        while True:
            ours = receipts.page(self.database, peer, low, PAGE_ROWS)
            is_all = len(ours) < PAGE_ROWS
            # Compare only up to the last task id that both pages cover.
            high = page.next if is_all else min(ours[-1].task_id, page.next or ours[-1].task_id)
            mine = [held for held in ours if not high or held.task_id <= high]
            other = [row for row in theirs if not high or row.task_id <= high]
            theirs = theirs[len(other) :]
            for held, row in pairs(mine, other):
                findings.append(await self._settled(peer, held, row, raw))
            if not high or high == page.next:
                return findings
            low = high

    async def _settled(
        self, peer: bytes, ours: receipts.HeldReceipts | None, theirs: ReceiptRow | None, raw: bytes
    ) -> ReceiptFinding:
        finding = compare(ours, theirs)
        if ours is None:
            return finding
        if finding.claims_receipt:
            why, shown = await self._shown(peer, ours, theirs)
            if why:
                finding = ReceiptFinding(ours.task_id, CONTRADICTS, why, ours.at_ms)
                raw = shown
        if finding.verdict == CONTRADICTS:
            self.held.contradicted(ours, raw, f"reconciled: {finding.why}")
            await trio.lowlevel.checkpoint()  # the write waited for fsync, and a page has many rows
        return finding

    async def _shown(
        self, peer: bytes, ours: receipts.HeldReceipts, theirs: ReceiptRow | None
    ) -> tuple[str, bytes]:
        """Ask `peer` for a task receipt that it claims this node signed, and verify that receipt.

        Return an error message ("" if the receipt is valid) and the peer's signed response.
        """
        page, raw = await self._ask(peer, ReceiptQuestion(receipt_of=ours.task_id))
        problem = "the peer claims a receipt that this node did not sign"
        if not page.receipt or theirs is None:
            return problem, raw
        try:
            receipt = open_envelope(
                page.receipt, network=self.network, me=peer, now_ms=self.wall_ms()
            )
            covers_result = receipt.author == self.key.public_key and any(
                line.id == theirs.result_id and line.disposition is Disposition.DONE
                for line in ReceiptBody.decode(receipt.body).receipts
            )
        except IdentityError, MalformedTask:
            return problem, raw
        return ("" if covers_result and receipt.id == theirs.receipt_id else problem), raw

    async def _ask(self, peer: bytes, question: ReceiptQuestion) -> tuple[ReceiptPage, bytes]:
        for _ in range(TRIES):
            answers, inbox = trio.open_memory_channel[Envelope](1)
            about, data = self._sealed(peer, Kind.RECONCILE, question.to_cbor())
            self._asked[about] = peer, answers
            try:
                if not self.send(peer, ENVELOPE, data):
                    raise PeerSilent(f"no link to {Did(peer)}", hint="akshi-node peers")
                with trio.fail_after(ANSWER_S):
                    answer = await inbox.receive()
            except trio.TooSlowError as silence:
                raise PeerSilent(f"no response from {Did(peer)} within {ANSWER_S:g} s") from silence
            finally:
                del self._asked[about]
            try:
                page = ReceiptPage.from_cbor(answer.body, after=question.after)
            except Malformed as wrong:
                raise PeerSilent(f"{Did(peer)} sent an invalid response: {wrong}") from wrong
            if not page.busy and (page.receipt is None) == (not question.receipt_of):
                return page, answer.raw
            await trio.sleep(BUSY_S)
        raise PeerSilent(f"could not compare audit logs: {Did(peer)} is too busy to respond")

    def _sealed(
        self, peer: bytes, kind: Kind, body: bytes, *, about: bytes | None = None
    ) -> tuple[bytes, bytes]:
        now_ms = self.wall_ms()
        return seal(
            self.key,
            kind=kind,
            body=body,
            network=self.network,
            nonce=self.nonce(),
            issued_ms=now_ms,
            expires_ms=now_ms + QUESTION_LIFE_MS if kind is Kind.RECONCILE else None,
            audience=peer,
            in_reply_to=about,
        )
