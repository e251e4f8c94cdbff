"""The rows of the tables of tasks as values.

They are named tuples: a frozen dataclass with so many fields takes five times as long to make.
"""

import json
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, Self, TypeVar, get_type_hints

from identity.envelope import Kind
from identity.trust import CapRight, DailySpend, Scope
from sync.tasks.conversations import received_key
from sync.tasks.device_context import DeviceContext
from sync.tasks.messages import state_of
from sync.tasks.states import DeliveryStatus, SenderPhase, TaskState

_PHASES = {phase.value: phase for phase in SenderPhase}


class SentTask(NamedTuple):
    """A task that this node sent to an agent, here or on another node."""

    id: bytes
    peer: bytes
    agent: str
    message_id: str
    context_id: str | None
    body_hash: bytes
    origin_task: bytes | None  # the host call that created it, if an agent did: see `Origin`
    origin_call: int | None
    created_ms: int
    expires_ms: int
    size_bytes: int  # size of the envelope
    outbox: int | None  # its row in the outbox, until it has ended
    is_named: bool = False  # the caller chose the message id, so a repeat is possible
    status: DeliveryStatus = DeliveryStatus.QUEUED
    ended_ms: int | None = None
    answered: bool = False  # the result comes from the peer, not from an assumption of this node
    cancel: bool = False  # the peer was asked to stop
    cancel_outbox: int | None = None  # the row of that request, until it is answered
    reason: str = ""
    result: str | None = None  # A2A Task, JSON
    progress: str | None = None  # A2A TaskStatusUpdateEvent, JSON
    progress_ms: int = 0
    progress_count: int = 0  # updates so far; only the latest is kept
    title: str = ""  # the start of its text
    client: str | None = None  # the program that asked for it, if one did
    pool: bytes | None = None  # the key of the pool to which it was sent, if it was

    @property
    def is_placing(self) -> bool:
        """Return whether it is for a pool, and has no member."""
        return self.peer == self.pool

    @property
    def updated_ms(self) -> int:
        """Return when its state changed for the last time."""
        return self.ended_ms or max(self.created_ms, self.progress_ms)

    @property
    def report(self) -> str:
        """Its result, or its latest progress as an A2A Task."""
        if self.result is not None or self.progress is None:
            return self.result or "null"
        return self.progress.replace('{"taskId":', '{"id":', 1)

    @property
    def phase(self) -> SenderPhase:
        return _PHASES[self.status, self.ended_ms is not None, self.answered]

    @property
    def state(self) -> TaskState:
        """The state in its result or latest progress; without these, what its delivery implies."""
        if (report := self.result or self.progress) is not None:
            return state_of(report)
        is_acknowledged = self.status is DeliveryStatus.ACKNOWLEDGED
        return TaskState.WORKING if is_acknowledged else TaskState.SUBMITTED


# `SentTask.state` in SQL.
SENT_STATE = (
    "coalesce(json_extract(coalesce(result, progress), '$.status.state'),"
    f" iif(counted = {DeliveryStatus.ACKNOWLEDGED},"
    f" '{TaskState.WORKING}', '{TaskState.SUBMITTED}'))"
)


class ReceivedTask(NamedTuple):
    """A task that a peer sent to an agent of this node; the row also protects from replay."""

    id: bytes
    peer: bytes
    agent: str
    message_id: str | None  # None if another task has this message id: a conflict
    context_id: str | None
    body_hash: bytes
    created_ms: int
    expires_ms: int
    provenance: str  # the text from `write_provenance`; empty after the task has finished
    message: str  # A2A Message as JSON; empty after the task has finished
    cancel: bool = False  # stop the task as soon as it runs
    finished_ms: int | None = None
    disposition: int | None = None  # the disposition of a refused task
    reason: str = ""
    result: str | None = None  # A2A Task, JSON
    outbox: int | None = None  # the row of its result in the outbox, until the peer acknowledges it
    title: str = ""  # the start of its text; the rest is in `message`

    @property
    def chain(self) -> tuple[str, ...]:
        """The agents that passed the task on, oldest first."""
        return _read_provenance(self.provenance)[0]

    @property
    def named_context(self) -> DeviceContext | None:
        """The conversation of another node that the task names; only a person's task can."""
        named = DeviceContext.parse(self.context_id)
        return None if named is None or self.chain else named

    @property
    def context(self) -> DeviceContext:
        """The node that began the conversation, and its name; a task without one begins its own."""
        return self.named_context or DeviceContext(self.peer, self.context_id or self.id.hex())

    @property
    def conversation_key(self) -> bytes:
        """The key of the task's conversation."""
        node, name = self.context
        return received_key(node, self.agent, name, self.chain)

    @property
    def scope(self) -> Scope | None:
        """The most that the task may use, according to its sender."""
        return _read_provenance(self.provenance)[1]

    @property
    def final_state(self) -> TaskState | None:
        """The state in which the task has ended; None if it has not."""
        if self.disposition is not None:
            return TaskState.REJECTED
        return None if self.result is None else state_of(self.result)


# `ReceivedTask.final_state` in SQL, for a task that has ended.
FINISHED_STATE = f"coalesce(json_extract(result, '$.status.state'), '{TaskState.REJECTED}')"


class Outgoing(NamedTuple):
    """A sealed envelope that is sent until the peer answers it."""

    peer: bytes
    number: int
    id: bytes
    kind: Kind
    task_id: bytes
    data: bytes
    until_ms: int
    kept: bool = False  # acknowledged; sent again only if the peer starts a new epoch


class PeerTotals(NamedTuple):
    """The account of one peer. The first four counters must add up after every commit."""

    sent: int = 0
    acknowledged: int = 0
    expired: int = 0
    refused: int = 0
    queued: int = 0  # a cached count for the limits; `DeliveryTotals` counts the rows
    queued_bytes: int = 0
    received: int = 0  # rows that protect from replay
    owed: int = 0  # results and cancels that the peer has not acknowledged
    owed_bytes: int = 0
    purged_through_ms: int = 0
    epoch: bytes | None = None
    kept_bytes: int = 0  # bytes of the stored results of its finished tasks


def write_provenance(chain: tuple[str, ...], scope: Scope | None) -> str:
    """Return the text that stores a chain of agents and the scope of their task.

    For most tasks the text is empty. Rows from before scopes existed contain only the chain.
    """
    if scope is None:
        return json.dumps(chain) if chain else ""
    spend = {"spend": str(scope.spend)} if scope.spend else {}
    return json.dumps({"chain": chain, "scope": {"caps": sorted(map(str, scope.caps)), **spend}})


def _read_provenance(text: str) -> tuple[tuple[str, ...], Scope | None]:
    found = json.loads(text) if text else []
    if isinstance(found, list):
        return tuple(found), None
    scope = found["scope"]
    spend = DailySpend.parse(scope["spend"]) if "spend" in scope else None
    return tuple(found["chain"]), Scope(frozenset(map(CapRight.parse, scope["caps"])), spend)


Row = tuple[Any, ...]


class Queue(NamedTuple):
    """The unfinished tasks for one agent that have one source.

    Attributes:
        origin: their provenance, up to the first agent or client in it; empty for people.
    """

    peer: bytes
    origin: str = ""

    @classmethod
    def of(cls, peer: bytes, provenance: str) -> Self:
        """Return the queue of a task. Its first hop with a slash names an agent or a client."""
        before, slash, rest = provenance.partition("/")
        name, quote, _ = rest.partition('"')
        return cls(peer, before + slash + name + quote)


RecordT = TypeVar("RecordT", bound=Row)


class RecordRows(Generic[RecordT]):
    """Converts between records and rows; each field is stored in the column of its name."""

    def __init__(self, record: type[RecordT], **columns: str) -> None:
        """Create the converter; `columns` names the columns of fields with other names."""
        found = get_type_hints(record)
        self._record = record
        self._converted: tuple[tuple[int, Callable[[Any], Any]], ...] = tuple(
            (at, kind)
            for at, kind in enumerate(found.values())
            if kind in {bool, DeliveryStatus, Kind}
        )
        self.columns = ", ".join(columns.get(name, name) for name in found)
        self.marks = ", ".join("?" * len(found))

    def read(self, row: Row) -> RecordT:
        values = list(row)
        for at, convert in self._converted:
            values[at] = convert(values[at])
        return self._record(*values)


SENT_COLUMNS = {"status": "counted"}  # fields whose column has another name
SENT = RecordRows(SentTask, **SENT_COLUMNS)
RECEIVED = RecordRows(ReceivedTask, provenance="chain")
