"""Row types for the task tables.

These are named tuples, because a frozen dataclass with this many fields is five times slower to
create.
"""

import json
from collections.abc import Callable
from typing import Any, NamedTuple, Self, get_type_hints

from identity.envelope import Kind
from identity.trust import CapRight, DailySpend, Scope
from sync.tasks.conversations import received_key
from sync.tasks.delegated import is_for_owner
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
    origin_task: bytes | None  # the parent task, if an agent sent this one: see `Origin`
    origin_call: int | None
    created_ms: int
    expires_ms: int
    size_bytes: int  # size of the envelope
    outbox: int | None  # its row in the outbox, until it has ended
    is_named: bool = False  # the caller chose the message ID, so it may be retried
    status: DeliveryStatus = DeliveryStatus.QUEUED
    ended_ms: int | None = None
    answered: bool = False  # the result came from the peer, not from a local timeout or cancel
    cancel: bool = False  # the peer was asked to stop
    cancel_outbox: int | None = None  # the cancellation's outbox row, until acknowledged
    reason: str = ""
    result: str | None = None  # A2A Task, JSON
    progress: str | None = None  # A2A TaskStatusUpdateEvent, JSON
    progress_ms: int = 0
    progress_count: int = 0  # updates so far; only the latest is kept
    title: str = ""  # the start of the task's text
    client: str | None = None  # the API client that sent it, if any
    pool: bytes | None = None  # the pool's key, for a pool task
    stage: str = ""  # see `stages.py`
    extends_to_ms: int = 0  # the expiry once the task has begun, or 0; see `lifetime.py`
    peers_hash: bytes | None = None  # if it differs: the receiver also hashes history and labels

    @property
    def latest_expiry_ms(self) -> int:
        """When the task expires if it is extended as far as it can be."""
        return max(self.expires_ms, self.extends_to_ms)

    @property
    def is_placing(self) -> bool:
        """Whether the task was sent to a pool of nodes and is not yet assigned to one of them."""
        return self.peer == self.pool

    @property
    def updated_ms(self) -> int:
        """The time of the task's last state change."""
        return self.ended_ms or max(self.created_ms, self.progress_ms)

    @property
    def report(self) -> str:
        """The task's result or latest progress as A2A Task JSON, or "null"."""
        if self.result is not None or self.progress is None:
            return self.result or "null"
        return self.progress.replace('{"taskId":', '{"id":', 1)

    @property
    def phase(self) -> SenderPhase:
        return _PHASES[self.status, self.ended_ms is not None, self.answered]

    @property
    def state(self) -> TaskState:
        """The state from the result or latest progress, falling back to the delivery status."""
        if (report := self.result or self.progress) is not None:
            return state_of(report)
        is_acknowledged = self.status is DeliveryStatus.ACKNOWLEDGED
        return TaskState.WORKING if is_acknowledged else TaskState.SUBMITTED


# The SQL equivalent of `SentTask.state`.
SENT_STATE = (
    "coalesce(json_extract(coalesce(result, progress), '$.status.state'),"
    f" iif(counted = {DeliveryStatus.ACKNOWLEDGED},"
    f" '{TaskState.WORKING}', '{TaskState.SUBMITTED}'))"
)


class ReceivedTask(NamedTuple):
    """A stored task received for a local agent. Keeping it stops a duplicate from running again."""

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
    stage: str = ""  # see `stages.py`
    steps_note: str = ""  # names the steps that have run; it will follow the reason for a failure
    extends_to_ms: int = 0  # the expiry once the task has begun, or 0; see `lifetime.py`

    @property
    def latest_expiry_ms(self) -> int:
        """When the task expires if it is extended as far as it can be."""
        return max(self.expires_ms, self.extends_to_ms)

    @property
    def chain(self) -> tuple[str, ...]:
        """The agents that delegated the task, oldest first."""
        return read_provenance(self.provenance)[0]

    @property
    def named_context(self) -> DeviceContext | None:
        """The device and conversation name in this task's `device:KEY/NAME` context ID.

        None for any other context ID, and for delegated tasks.
        """
        named = DeviceContext.parse(self.context_id)
        return None if named is None or self.chain else named

    @property
    def context(self) -> DeviceContext:
        """Identifies this task's conversation by the node that started it, and by its name.

        For a task without a context ID, the name is the task's ID.
        """
        return self.named_context or DeviceContext(self.peer, self.context_id or self.id.hex())

    @property
    def conversation_key(self) -> bytes:
        """The database key of the conversation that this task belongs to."""
        node, name = self.context
        chain = self.chain
        return received_key(node, self.agent, name, () if is_for_owner(name, chain) else chain)

    @property
    def scope(self) -> Scope | None:
        """The maximum permissions that the sender gave this task."""
        return read_provenance(self.provenance)[1]

    @property
    def final_state(self) -> TaskState | None:
        """The state in which the task has ended; None if it has not."""
        if self.disposition is not None:
            return TaskState.REJECTED
        return None if self.result is None else state_of(self.result)


# The SQL equivalent of `ReceivedTask.final_state`, for a finished task.
FINISHED_STATE = f"coalesce(json_extract(result, '$.status.state'), '{TaskState.REJECTED}')"


class Outgoing(NamedTuple):
    """A signed envelope that is retransmitted until the peer acknowledges it."""

    peer: bytes
    number: int
    id: bytes
    kind: Kind
    task_id: bytes
    data: bytes
    until_ms: int
    kept: bool = False  # acknowledged; sent again only if the peer starts a new epoch


class PurgedTask(NamedTuple):
    """What is left of a sent task after its deletion. `node` is None for a pool task."""

    number: int
    is_id_chosen: bool
    message_id: str
    agent: str
    node: bytes | None
    client: str
    ended_ms: int


class PurgedReceivedTask(NamedTuple):
    """What is left of a received task after its deletion."""

    peer: bytes
    agent: str
    message_id: str | None
    expires_ms: int
    extends_to_ms: int
    result_bytes: int


class PeerTotals(NamedTuple):
    """Per-peer task counters. After a commit, sent = acknowledged + expired + refused + queued."""

    sent: int = 0
    acknowledged: int = 0
    expired: int = 0
    refused: int = 0
    queued: int = 0  # a cached count for the limits; `DeliveryTotals` counts the rows
    queued_bytes: int = 0
    received: int = 0  # rows kept for replay protection
    owed: int = 0  # results and cancellations that the peer has not acknowledged
    owed_bytes: int = 0
    purged_through_ms: int = 0
    epoch: bytes | None = None
    kept_bytes: int = 0  # total size of the results stored for this peer


def write_provenance(chain: tuple[str, ...], scope: Scope | None) -> str:
    """Serialize the agents that delegated a task (`chain`) and its permission limits (`scope`).

    The result is empty for most tasks. Rows from before scopes existed contain only the chain.
    """
    if scope is None:
        return json.dumps(chain) if chain else ""
    spend = {"spend": str(scope.spend)} if scope.spend else {}
    return json.dumps({"chain": chain, "scope": {"caps": sorted(map(str, scope.caps)), **spend}})


def read_provenance(text: str) -> tuple[tuple[str, ...], Scope | None]:
    found = json.loads(text) if text else []
    if isinstance(found, list):
        return tuple(found), None
    scope = found["scope"]
    spend = DailySpend.parse(scope["spend"]) if "spend" in scope else None
    return tuple(found["chain"]), Scope(frozenset(map(CapRight.parse, scope["caps"])), spend)


Row = tuple[Any, ...]


class Queue(NamedTuple):
    """Identifies an agent's unfinished tasks from one source, for fair scheduling.

    `origin` is the serialized delegation chain up to its first agent or API client. It is empty for
    tasks that a user sent directly.
    """

    peer: bytes
    origin: str = ""

    @classmethod
    def of(cls, peer: bytes, provenance: str) -> Self:
        """Return the scheduling queue for a task from `peer`.

        `provenance` is the task's serialized delegation chain. Its first element with a slash names
        the originating agent or API client.
        """
        before, slash, rest = provenance.partition("/")
        name, quote, _ = rest.partition('"')
        return cls(peer, before + slash + name + quote)


class RecordRows[RecordT: Row]:
    """Convert database rows to named tuples whose fields match the column names."""

    def __init__(self, record: type[RecordT], **columns: str) -> None:
        """Create a converter from rows to the named tuple class `record`.

        `columns` maps field names to column names where they differ.
        """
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
