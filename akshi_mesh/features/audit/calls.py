"""Report a task's host calls to the own device that sent the task.

That device's chat displays them as tool calls. Any other peer gets an empty list. Spec:
docs/spec/audit.md.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, ClassVar, Final

import trio

from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.process.containment import contained
from identity.cbor import Between, Length, Record, Utf8Length
from identity.envelope import ID_BYTES
from identity.keys import Did
from sandbox.pacing.background import Background

CALLS: Final = 0x37  # message type
ANSWER_S: Final = 2.0  # short, because a dashboard page waits for the response
PAUSE_S: Final = 0.02  # delay between responses to the same peer
SKEW_MS: Final = 120_000  # tolerated clock skew between two nodes
OPEN_MAX: Final = 8  # queued requests per peer; more are dropped
READ_MAX: Final = 1_000  # records read per task
TOLD_MAX: Final = 180  # records per response, so that it fits in one message
DETAIL_BYTES_MAX: Final = 200
_NUMBER_MAX: Final = (1 << 53) - 1
_Word = Annotated[str, Utf8Length(1, 48)]


@dataclass(frozen=True, slots=True)
class CallRecord(Record):
    """The audit record of an agent's host call, reduced to the fields that a chat displays.

    `place` is the audit record's `number` (the call's position within its task) plus 1, so that it
    is never negative.
    """

    BYTES_MAX: ClassVar = 336
    FORMAT: ClassVar = "calls"

    at_ms: Annotated[int, Between(0, _NUMBER_MAX)]
    event: _Word
    function: _Word
    place: Annotated[int, Between(0, _NUMBER_MAX)]
    count: Annotated[int, Between(0, _NUMBER_MAX)]
    detail: Annotated[str, Utf8Length(0, DETAIL_BYTES_MAX)]


@dataclass(frozen=True, slots=True)
class CallsMessage(Record):
    """A request for a task's audited host calls, or the response if `is_answer` is set."""

    BYTES_MAX: ClassVar = 61_000
    VALUES_MAX: ClassVar = 7 * TOLD_MAX + 16
    FORMAT: ClassVar = "calls"

    task_id: Annotated[bytes, 1, Length(ID_BYTES)]
    since_ms: Annotated[int, 2, Between(0, _NUMBER_MAX)]
    until_ms: Annotated[int, 3, Between(0, _NUMBER_MAX)]
    is_answer: Annotated[bool, 4] = False
    records: Annotated[tuple[CallRecord, ...], 5, Length(0, TOLD_MAX)] = ()


@dataclass(eq=False, repr=False)
class CallsExchange:
    """Asks peers which host calls their agents made for a task, and answers such requests.

    Only the owner's own devices get a nonempty answer, and only for tasks that they sent.

    Attributes:
        read: returns this node's audit records for the given tasks.
        send: queues a message body for a peer, and returns False if it cannot.
    """

    read: Callable[..., Awaitable[Sequence[AuditLine]]]
    _: KW_ONLY
    send: Callable[[bytes, bytes], bool]
    is_own_device: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._waiting: dict[trio.MemorySendChannel[CallsMessage], tuple[bytes, bytes]] = {}
        # A peer has an entry exactly while `_answer` is running for it.
        self._asked: dict[bytes, list[CallsMessage]] = {}
        self._background = Background()
        self.run = self._background.run

    async def ask(
        self, peer: bytes, task_id: bytes, *, since_ms: int, until_ms: int
    ) -> list[AuditLine] | None:
        """Return the calls that `peer` reports for a task, or None if it does not respond."""
        question = CallsMessage(task_id, since_ms, until_ms).encode()
        if not self.send(peer, question):
            return None
        sender, receiver = trio.open_memory_channel[CallsMessage](1)
        self._waiting[sender] = peer, task_id
        try:
            with trio.move_on_after(ANSWER_S):
                records = (await receiver.receive()).records
                return [_line(seq, record, task_id) for seq, record in enumerate(records)]
        finally:
            self._waiting.pop(sender, None)
        return None

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a request or response from `peer`. Raises Malformed."""
        if len(body) > CallRecord.BYTES_MAX and all(
            peer != awaited for awaited, _ in self._waiting.values()
        ):
            return  # only responses are this large, so skip decoding an unsolicited one
        message = CallsMessage.decode(body)
        if message.is_answer:
            for sender, wanted in list(self._waiting.items()):
                if wanted == (peer, message.task_id):
                    del self._waiting[sender]
                    sender.send_nowait(message)
        elif peer in self._asked:
            self._asked[peer] = [*self._asked[peer], message][:OPEN_MAX]
        elif self._background.is_running:
            self._asked[peer] = [message]
            self._background.start_soon(self._answer, peer)

    async def _answer(self, peer: bytes) -> None:
        while self._asked[peer]:
            question = self._asked[peer].pop(0)
            with contained("audit.calls_not_told"):
                records = await self._records(peer, question) if self.is_own_device(peer) else ()
                self.send(peer, replace(question, is_answer=True, records=records).encode())
            await trio.sleep(PAUSE_S)
        del self._asked[peer]

    async def _records(self, peer: bytes, question: CallsMessage) -> tuple[CallRecord, ...]:
        lines = await self.read(
            [question.task_id.hex()],
            since_ms=question.since_ms - SKEW_MS,
            until_ms=question.until_ms + SKEW_MS,
            limit=READ_MAX,
        )
        did = str(Did(peer))
        # A peer may only see the records of tasks that it sent.
        own = (line for line in lines if line["originator"] == did and line["function"])
        told = [line for line in own if not line["function"].startswith(("inference.", "task."))]
        return tuple(map(_record, told[:TOLD_MAX]))


def _record(line: AuditLine) -> CallRecord:
    detail = line["detail"].encode()[:DETAIL_BYTES_MAX].decode(errors="ignore")
    place = line["number"] + 1
    return CallRecord(line["at_ms"], line["event"], line["function"], place, line["count"], detail)


def _line(seq: int, record: CallRecord, task_id: bytes) -> AuditLine:
    return {
        "seq": seq,
        "at_ms": record.at_ms,
        "until_ms": record.at_ms,
        "event": record.event,
        "agent": "",
        "originator": "",
        "task_id": task_id.hex(),
        "number": record.place - 1,
        "function": record.function,
        "code": "",
        "detail": record.detail,
        "request_hash": "",
        "count": record.count,
        "facts": {},
    }
