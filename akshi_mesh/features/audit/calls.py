"""Tell an own device which calls its tasks have made here. Spec: docs/spec/audit.md.

The chat of that device shows them as the tools that ran. Any other peer gets an empty list.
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

CALLS: Final = 0x37  # the type of the message
ANSWER_S: Final = 2.0  # a page waits so long
PAUSE_S: Final = 0.02  # between two answers to one peer
SKEW_MS: Final = 120_000  # by which the clocks of two nodes may differ
OPEN_MAX: Final = 8  # questions of one peer; further ones get no answer
READ_MAX: Final = 1_000  # records of one task
TOLD_MAX: Final = 180  # records in one answer; they fit into a message
DETAIL_BYTES_MAX: Final = 200
_NUMBER_MAX: Final = (1 << 53) - 1
_Word = Annotated[str, Utf8Length(1, 48)]


@dataclass(frozen=True, slots=True)
class CallRecord(Record):
    """The part of an audit record that a chat shows; `place` is the number of the call, plus 1."""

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
    """A question about a task and its span of time, or with `is_answer` its records."""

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
    """Both ends of the exchange.

    Attributes:
        read: as `AuditService.of_tasks`.
        send: queues the body of a message to a peer, and returns False if it cannot.
        answers: returns whether a peer knows this message.
    """

    read: Callable[..., Awaitable[Sequence[AuditLine]]]
    _: KW_ONLY
    send: Callable[[bytes, bytes], bool]
    answers: Callable[[bytes], bool]
    is_own_device: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._waiting: dict[trio.MemorySendChannel[CallsMessage], tuple[bytes, bytes]] = {}
        self._asked: dict[bytes, list[CallsMessage]] = {}  # by the peers for which `_answer` runs
        self._background = Background()
        self.run = self._background.run

    async def ask(
        self, peer: bytes, task_id: bytes, *, since_ms: int, until_ms: int
    ) -> list[AuditLine] | None:
        """Return what `peer` tells of a task, or None if it does not answer in time."""
        question = CallsMessage(task_id, since_ms, until_ms).encode()
        if not (self.answers(peer) and self.send(peer, question)):
            return None
        give, take = trio.open_memory_channel[CallsMessage](1)
        self._waiting[give] = peer, task_id
        try:
            with trio.move_on_after(ANSWER_S):
                records = (await take.receive()).records
                return [_line(seq, one, task_id) for seq, one in enumerate(records)]
        finally:
            self._waiting.pop(give, None)
        return None

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a message of `peer`. Raises Malformed."""
        if len(body) > CallRecord.BYTES_MAX and all(
            peer != one for one, _ in self._waiting.values()
        ):
            return  # an answer that nobody waits for is not worth decoding
        message = CallsMessage.decode(body)
        if message.is_answer:
            for give, wanted in list(self._waiting.items()):
                if wanted == (peer, message.task_id):
                    del self._waiting[give]
                    give.send_nowait(message)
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
        own = (one for one in lines if one["originator"] == did and one["function"])
        told = [one for one in own if not one["function"].startswith(("inference.", "task."))]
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
