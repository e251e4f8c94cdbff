"""Fetch an envelope's blobs before the engine sees it, and serve blobs to peers.

    envelope with blobs ─▶ deferred ─▶ request ⇄ response … ─▶ CID verified ─▶ engine

Up to WINDOW requests can be in flight to a peer that supports the `windows` feature. The serving
side queues only the requests, and reads each chunk when the link has capacity for it.

The sender retransmits an envelope until it is acknowledged, so nothing here has to survive a crash.
The chunks that have arrived are stored, and the next attempt continues after them.

Spec: docs/spec/blobs.md.
"""

import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Annotated, ClassVar, Final

import structlog
import trio

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.blob.store import BlobStore, Upload
from akshi_mesh.process.containment import contained
from akshi_mesh.transport.transit import wait_for_answer
from akshi_mesh.transport.wire import BLOB, SENT_BODY_BYTES_MAX
from identity.blobs import BLOB_BYTES_MAX, NAMED_BYTES_MAX, PIECE_BYTES, SCHEME, BlobRef, blobs_in
from identity.cbor import Between, Length, Record
from identity.envelope import ID_BYTES, Envelope, Kind
from identity.keys import Did
from sandbox.errors import FaultCode, PortRefused
from sandbox.pacing.background import Background
from sandbox.pacing.rate import LoopShare, settle
from sync.errors import MalformedTask
from sync.messages import InTransit, nothing_in_transit
from sync.tasks.messages import TaskBody, task_id_of
from sync.tasks.store import TaskStore

AGAIN_S: Final = 5.0
TRIES: Final = 24
WINDOW: Final = 48  # requests in flight; their responses fill a link's window
WAITING_MAX: Final = 32  # deferred envelopes per peer; the peer retransmits any others
_SCHEME: Final = SCHEME.encode()
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class BlobPiece(Record):
    """A request for a blob chunk, or the response if `data` is set."""

    BYTES_MAX: ClassVar = SENT_BODY_BYTES_MAX

    task_id: Annotated[bytes, 1, Length(ID_BYTES)]
    cid: Annotated[str, 2, Length(59)]
    offset: Annotated[int, 3, Between(0, BLOB_BYTES_MAX)]
    data: Annotated[bytes | None, 4] = None


@dataclass(eq=False, repr=False)
class _Fetches:
    """A peer's task messages that wait for their blobs, and the chunk requests in flight."""

    waiting: dict[bytes, tuple[Envelope, str]] = field(default_factory=dict)
    asked: dict[BlobPiece, bytes | None] = field(default_factory=dict)  # request -> response
    answered: trio.Event = field(default_factory=trio.Event)
    passing: bytes = b""  # the id of the envelope that is being handed to the engine
    asked_at: float = 0.0  # when the open requests were last repeated

    async def wait_answered(self, request: BlobPiece) -> None:
        while self.asked[request] is None:
            self.answered = trio.Event()
            await self.answered.wait()


@dataclass(eq=False, repr=False)
class _Unsent:
    """Blob transfer messages for one peer that are waiting for space in its send queue.

    The dicts are used as ordered sets.
    """

    requests: dict[BlobPiece, None] = field(default_factory=dict)
    to_serve: dict[BlobPiece, None] = field(default_factory=dict)  # the peer's requests
    answer: bytes = b""  # a response that did not fit on the link


@dataclass(eq=False, repr=False)
class BlobExchange:
    """Transfers blobs, the large attachments of tasks, between this node and its peers.

    Attributes:
        send: sends a message to a peer; returns False if it is disconnected or its queue is full.
        deliver: passes a peer's task message on for processing.
    """

    store: BlobStore
    tasks: TaskStore
    trust: TrustedNodes
    _: KW_ONLY
    me: bytes
    send: Callable[[bytes, int, bytes], bool]
    deliver: Callable[[bytes, bytes], Awaitable[None]]
    is_in_transit: InTransit = nothing_in_transit

    def __post_init__(self) -> None:
        self._fetches: dict[bytes, _Fetches] = {}
        self._unsent: dict[bytes, _Unsent] = {}
        self._background = Background()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Fetch blobs until cancelled."""
        self._share = LoopShare(takes_idle_time=lambda: True)
        await self._background.run(task_status=task_status)

    def defer_until_blobs_arrive(self, peer: bytes, opened: Envelope) -> bool:
        """Defer a peer's task message, `opened`, if its blobs must be fetched first.

        Return True if the message was held back, in which case the caller must not deliver it.
        """
        if opened.kind is Kind.CANCEL and peer in self._fetches:
            self._fetches[peer].waiting.pop(opened.in_reply_to or b"", None)
        if _SCHEME not in opened.body or peer == self.me:
            return False
        task_id = task_id_of(opened) if opened.kind is Kind.TASK else opened.in_reply_to or b""
        fetches = self._fetches.get(peer) or _Fetches()
        account = self._account(peer, opened, task_id)
        if account is None or fetches.passing == opened.id:
            return False
        if len(fetches.waiting) < WAITING_MAX:
            fetches.waiting.setdefault(task_id, (opened, account))
        if peer not in self._fetches and self._background.is_running:
            self._fetches[peer] = fetches
            self._background.start_soon(self._fetch_all, peer, fetches)
        return True

    def _account(self, peer: bytes, opened: Envelope, task_id: bytes) -> str | None:
        """Return the name of the storage quota that a task message's blobs count against.

        Return None if the message is unexpected or not permitted, so its blobs are not fetched.
        """
        sponsor = Did(self.trust.sponsor_of(peer))
        if opened.kind in {Kind.RESULT, Kind.QUESTION}:
            sent = self.tasks.sent.get(task_id)
            if sent is not None and sent.peer == peer and not sent.answered:
                client = self.tasks.sent.client_of(task_id)
                return f"for {client}" if client else f"from {sponsor}"
        elif opened.kind is Kind.REPLY:
            got = self.tasks.received.get(task_id)
            if got is not None and got.peer == peer and self.tasks.asked.open(task_id):
                return f"by {sponsor}"
        elif opened.kind is Kind.TASK and self.tasks.received.get(task_id) is None:
            with suppress(MalformedTask):  # the engine refuses it
                if self.trust.covers(peer, "a2a", TaskBody.decode(opened.body).agent):
                    return f"by {sponsor}"
        return None

    async def _fetch_all(self, peer: bytes, fetches: _Fetches) -> None:
        with self._share.charged():
            while fetches.waiting:
                task_id = next(iter(fetches.waiting))
                with contained("blob.delayed", id=task_id.hex(), did=str(Did(peer))):
                    await self._complete(peer, fetches, task_id)
                fetches.waiting.pop(task_id, None)
                await trio.lowlevel.checkpoint()
        del self._fetches[peer]

    async def _complete(self, peer: bytes, fetches: _Fetches, task_id: bytes) -> None:
        """Fetch the blobs that a peer's deferred task message refers to, then deliver it."""
        opened, account = fetches.waiting[task_id]
        blobs = blobs_in(opened.body.decode("latin-1"))
        uploads = [Upload(task_id, account, blob.size, cid=blob.cid) for blob in blobs]
        try:
            try:
                check_size(blobs)
                for upload in uploads:
                    if (number := self.store.find(task_id, upload.cid)) is None:
                        await self._fetch(peer, fetches, upload)
                    else:  # fetched on an earlier attempt
                        upload.number = number
                    self.store.keep(upload.number, for_s=math.inf)  # or the next one could evict it
            except PortRefused as refused:
                # A full store is temporary, so wait for the retransmission. After a permanent
                # refusal, deliver the envelope without the blob.
                if refused.code is FaultCode.BUDGET_EXCEEDED:
                    raise
                log.warning("blob.refused", id=task_id.hex(), did=str(Did(peer)), why=refused.why)
            if task_id in fetches.waiting:
                fetches.passing = opened.id
                await self.deliver(peer, opened.raw)
            self.store.end_fetch(task_id)
        finally:
            fetches.passing = b""
            fetches.asked.clear()
            for upload in uploads:
                self.store.release(upload.number)

    async def _fetch(self, peer: bytes, fetches: _Fetches, upload: Upload) -> None:
        await self.store.begin_fetch(upload)
        offsets = iter(range(upload.offset, upload.size, PIECE_BYTES))
        while left := upload.size - upload.offset:
            self.store.keep(upload.number, for_s=math.inf)  # the link decides how long to wait
            await settle()
            new = [
                BlobPiece(upload.holder, upload.cid, offset)
                for offset in islice(offsets, WINDOW - len(fetches.asked))
            ]
            fetches.asked.update(dict.fromkeys(new))
            self._request(peer, new)
            data = await self._wait_next_piece(peer, fetches)
            if len(data) != min(left, PIECE_BYTES):
                raise PortRefused(
                    FaultCode.INVALID,
                    f"could not fetch the blob: the peer does not serve {upload.cid}",
                )
            await self.store.append(upload, data)

    async def _wait_next_piece(self, peer: bytes, fetches: _Fetches) -> bytes:
        """Wait for the oldest requested chunk, resending unanswered requests on timeout."""
        request = next(iter(fetches.asked))

        def is_in_transit(since: float) -> bool:
            return self.is_in_transit(peer, max(since, fetches.asked_at))

        for tries in range(TRIES):
            if request.task_id not in fetches.waiting:
                self.store.end_fetch(request.task_id)
                raise Unreachable("the task was cancelled")
            if tries:
                self._ask_again(peer, fetches)
            answered = partial(fetches.wait_answered, request)
            if await wait_for_answer(answered, is_in_transit, timeout_s=AGAIN_S):
                return fetches.asked.pop(request) or b""
        raise Unreachable("the peer did not respond")

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a chunk request or response from a peer. Raises Malformed."""
        piece = BlobPiece.decode(body)
        fetches = self._fetches.get(peer)
        if piece.data is None:
            unsent = self._unsent.setdefault(peer, _Unsent())
            _queue(unsent.to_serve, [piece])
            self.link_room(peer)
        elif fetches is not None and (request := replace(piece, data=None)) in fetches.asked:
            fetches.asked[request] = piece.data
            fetches.answered.set()

    def _answer(self, peer: bytes, request: BlobPiece) -> bytes:
        """Return the encoded response to `request`, or empty bytes to send none."""
        sent = self.tasks.sent.get(request.task_id)
        got = self.tasks.received.get(request.task_id)
        if sent is not None and sent.peer == peer:
            if sent.ended_ms is not None:
                return b""  # a response without data would make the peer start a cancelled task
            was_sent = True
        else:
            was_sent = (
                got is not None
                and got.peer == peer
                and (
                    request.cid in (got.result or "") or self.tasks.asked.names(got.id, request.cid)
                )
            )
        number = self.store.find(request.task_id, request.cid) if was_sent else None
        data = b"" if number is None else self.store.read(number, offset=request.offset)
        return replace(request, data=data).encode()

    def _ask_again(self, peer: bytes, fetches: _Fetches) -> None:
        fetches.asked_at = trio.current_time()
        self._request(peer, [request for request, data in fetches.asked.items() if data is None])

    def _request(self, peer: bytes, requests: Iterable[BlobPiece]) -> None:
        _queue(self._unsent.setdefault(peer, _Unsent()).requests, requests)
        self.link_room(peer)

    def link_room(self, peer: bytes) -> None:
        """Send `peer` pending chunk requests, then responses, until its send queue is full."""
        unsent = self._unsent.get(peer)
        if unsent is None:
            return
        for request in list(unsent.requests):
            if not self.send(peer, BLOB, request.encode()):
                return
            del unsent.requests[request]
        while unsent.answer or unsent.to_serve:
            if not unsent.answer:
                request = next(iter(unsent.to_serve))
                del unsent.to_serve[request]
                with contained("blob.delayed", id=request.task_id.hex(), did=str(Did(peer))):
                    unsent.answer = self._answer(peer, request)
            if unsent.answer and not self.send(peer, BLOB, unsent.answer):
                return
            unsent.answer = b""
        del self._unsent[peer]

    def link_up(self, peer: bytes) -> None:
        if (fetches := self._fetches.get(peer)) is not None:
            self._ask_again(peer, fetches)

    def link_down(self, peer: bytes) -> None:
        self._unsent.pop(peer, None)


def _queue(queue: dict[BlobPiece, None], requests: Iterable[BlobPiece]) -> None:
    """Append `requests`, dropping the oldest entries if the queue exceeds WINDOW."""
    queue.update(dict.fromkeys(requests))
    while len(queue) > WINDOW:
        del queue[next(iter(queue))]


def check_size(blobs: list[BlobRef]) -> None:
    """Raise PortRefused if the blobs' total size exceeds the limit for one task message."""
    if sum(blob.size for blob in blobs) > NAMED_BYTES_MAX:
        raise PortRefused(
            FaultCode.INVALID,
            f"the task's content is too large: the large parts exceed {NAMED_BYTES_MAX >> 20} "
            "MiB in total",
        )
