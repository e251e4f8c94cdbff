"""Audit records of agent actions, and coalescing of repeated events.

A record states that an action is about to happen, happened, or was refused. It contains a body's
hash, never the body. Identical events within a second are merged into one record with a count, so a
guest that is refused ten thousand times costs one record per second and the count stays exact.

The CBOR map, the events and their fields are specified in docs/spec/audit.md, "A record".
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Self

from identity import cbor
from identity.errors import IdentityError
from sandbox.errors import MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.pacing.rate import TokenBucket

if TYPE_CHECKING:
    from sandbox.ports import AuditPort

# Redaction runs before the final truncation, because a partial secret would not be recognized.
WHOLE_CHARS_MAX = 4_096
DETAIL_CHARS_MAX = 256  # a target or path; the request hash covers any truncated part
FACTS_MAX = 40  # 24 risk fields, plus other call metadata
FACT_NAME_CHARS_MAX = 112  # `risk.http_fetch.headers.` and the longest header a guest may write
FACT_CHARS_MAX = 256  # per value; longer values are truncated
RECORD_BYTES_MAX = 65_536  # 41 strings of 256 four-byte characters, their names, and a margin
FOLD_MS = 1_000
# Distinct events being coalesced per agent. Over this limit, the oldest is written early.
FOLDS_MAX = 256


class AuditEvent(StrEnum):
    """The type of an audit record. docs/spec/audit.md lists the fields of each type."""

    # Host calls and worker processes.
    ALLOWED = "allowed"  # written before the action
    DONE = "done"  # after an action that could not be committed together with its record
    FAILED = "failed"  # the action was allowed, but did not happen or returned an error
    UNKNOWN = "unknown"  # the outcome of an external action was lost; it is never retried
    REFUSED = "refused"
    VIOLATION = "violation"  # the worker violated its jail
    KILLED = "killed"  # the node killed the worker
    ADMITTED = "admitted"  # an agent was started with these capabilities
    # Approvals. `facts` contain the approval ID and the hash of its subject.
    ASKED = "asked"
    APPROVED = "approved"
    DENIED = "denied"
    EXPIRED = "expired"
    WITHDRAWN = "withdrawn"
    CONSUMED = "consumed"  # an approval was used, once
    # Spending.
    RESERVED = "reserved"
    SPENT = "spent"
    RELEASED = "released"  # the reserved money was certainly not spent
    SPEND_UNKNOWN = "spend-unknown"  # the money may have been spent, so it stays counted
    KILL_SWITCH = "kill-switch"  # code: `on` or `off`
    # Changes by the owner. `code` is the kind: added, changed, removed, revoked, …
    TRUST = "trust"
    SECRET = "secret"  # noqa: S105  # an event type; `redacted` means a response echoed a secret
    AGENT = "agent"  # started, stopped, restarted, reloaded or quarantined by the operator
    CONFIG = "config"  # a changed runtime.toml was applied; a record for each change
    NODE = "node"  # code: `started`, `stopped` or `restored`
    PRUNED = "pruned"  # payloads of old records were deleted; their hashes stay in the tree
    # Tasks between nodes.
    RECEIPT = "receipt"  # both nodes have signed the outcome of a task
    UNCOUNTERSIGNED = "uncountersigned"  # the other node did not sign in time
    CONTRADICTED = "contradicted"  # the other node signed two contradictory statements


# Events that are fsynced immediately, because they must survive a power loss.
DURABLE: Final = {
    AuditEvent.VIOLATION,
    AuditEvent.ADMITTED,
    AuditEvent.CONSUMED,
    AuditEvent.RESERVED,
    AuditEvent.SPENT,
    AuditEvent.SPEND_UNKNOWN,
    AuditEvent.KILL_SWITCH,
    AuditEvent.TRUST,
    AuditEvent.SECRET,
    AuditEvent.CONTRADICTED,
}
# Events that can revoke permissions. These may use the reserved space when the disk is full.
URGENT: Final = {
    AuditEvent.KILL_SWITCH,
    AuditEvent.TRUST,
    AuditEvent.SECRET,
    AuditEvent.NODE,
    AuditEvent.AGENT,
    AuditEvent.CONFIG,
}


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """One entry in the audit log.

    `number` is the host call's index, or -1. `task_id` and `request_hash` are 32 bytes or empty.
    The record represents `count` events between `at_ms` and `until_ms`. `facts` are extra
    name-value pairs, which are sorted into canonical CBOR order.
    """

    at_ms: int
    event: AuditEvent
    agent: str
    originator: str
    task_id: bytes
    number: int
    function: str
    code: str
    detail: str
    request_hash: bytes
    count: int = 1
    until_ms: int = 0
    facts: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        object.__setattr__(self, "detail", self.detail[:WHOLE_CHARS_MAX])
        if self.until_ms < self.at_ms:
            object.__setattr__(self, "until_ms", self.at_ms)
        if self.facts:
            object.__setattr__(self, "facts", _ordered(self.facts))

    @classmethod
    def of_change(
        cls,
        *,
        at_ms: int,
        event: AuditEvent,
        code: str,
        detail: str = "",
        agent: str = "",
        originator: str = "",
        task_id: bytes = b"",
        facts: tuple[tuple[str, str], ...] = (),
    ) -> Self:
        """Return a record of an event that is not a host call, such as a change of trust."""
        return cls(
            at_ms=at_ms,
            event=event,
            agent=agent,
            originator=originator,
            task_id=task_id,
            number=-1,
            function="",
            code=code,
            detail=detail,
            request_hash=b"",
            facts=facts,
        )

    def without_secrets(self, cleaned: Callable[[str], str]) -> Self:
        """Return a copy with its free-text fields passed through the redactor `cleaned`."""
        texts = (
            self.agent,
            self.originator,
            self.detail,
            *chain.from_iterable(self.facts),
        )
        whole = "\n".join(texts)
        # Usually nothing is found, and one search is cheaper than twenty.
        if cleaned(whole) == whole:
            return self
        return replace(
            self,
            agent=cleaned(self.agent),
            originator=cleaned(self.originator),
            detail=cleaned(self.detail),
            facts=tuple({cleaned(name): cleaned(value) for name, value in self.facts}.items()),
        )

    def to_cbor(self) -> bytes:
        """Encode the record as canonical CBOR, truncating long strings."""
        fields: dict[int, cbor.Value] = {
            1: self.at_ms,
            2: self.event.value,
            3: self.agent,
            4: self.originator,
            5: self.task_id,
            6: self.number,
            7: self.function,
            8: self.code,
            9: truncate(self.detail, DETAIL_CHARS_MAX),
            10: self.request_hash,
            11: self.count,
            12: self.until_ms,
        }
        if self.facts:
            fields[13] = {name: truncate(value, FACT_CHARS_MAX) for name, value in self.facts}
        return cbor.dumps(fields)

    def fact(self, name: str) -> str:
        """Return the value stored under `name` in `facts`, or an empty string."""
        return dict(self.facts).get(name, "")

    @classmethod
    def from_cbor(cls, data: bytes) -> Self:
        """Decode a record written by `to_cbor`. Raises `MalformedInput`."""
        try:
            fields: Any = cbor.loads(data, size_max=RECORD_BYTES_MAX)
        except IdentityError as malformed:
            raise MalformedInput(str(malformed), what="audit record") from malformed
        if type(fields) is not dict or list(fields) not in (_KEYS, [*_KEYS, 13]):
            raise MalformedInput(
                "expected a CBOR map with the keys 1 to 12, and optionally 13", what="audit record"
            )
        facts: Any = _read_facts(fields.pop(13)) if 13 in fields else ()
        if any(type(v) is not kind for v, kind in zip(fields.values(), _TYPES, strict=True)):
            raise MalformedInput("a field has the wrong type", what="audit record")
        if fields[2] not in list(AuditEvent) or fields[11] < 1 or fields[12] < fields[1]:
            raise MalformedInput(
                "the event type is unknown, the count is below 1, or the end time precedes "
                "the start",
                what="audit record",
            )
        if len(fields[9]) > DETAIL_CHARS_MAX:
            raise MalformedInput("the 'detail' field is too long", what="audit record")
        at_ms, event, *rest = [*fields.values(), facts]
        return cls(at_ms, AuditEvent(event), *rest)


_KEYS = list(range(1, 13))
_TYPES = (int, str, str, str, bytes, int, str, str, str, bytes, int, int)


def _ordered(facts: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Sort name-value pairs into canonical CBOR order: by name length, then by name bytes.

    Raises:
        MalformedInput: A name is duplicated, empty or too long.
    """
    found = dict(facts)
    lengths = list(map(len, found))
    if len(found) < len(facts) or not min(lengths) or max(lengths) > FACT_NAME_CHARS_MAX:
        raise MalformedInput(
            "a name in 'facts' is duplicated, empty or too long", what="audit record"
        )
    if len(facts) > FACTS_MAX:
        left_out = len(facts) - FACTS_MAX + 1
        facts = (*facts[: FACTS_MAX - 1], ("more", f"{left_out} facts left out"))
    cut = [(len(key := name.encode()), key, name, value[:WHOLE_CHARS_MAX]) for name, value in facts]
    return tuple([fact[2:] for fact in sorted(cut)])


def _read_facts(value: object) -> tuple[tuple[str, str], ...]:
    if type(value) is not dict or not 0 < len(value) <= FACTS_MAX:
        raise MalformedInput("'facts' must be a map with 1 to 40 entries", what="audit record")
    if any(type(name) is not str or type(fact) is not str for name, fact in value.items()):
        raise MalformedInput("an entry in 'facts' is not a string", what="audit record")
    if any(len(fact) > FACT_CHARS_MAX for fact in value.values()):
        raise MalformedInput("a value in 'facts' is too long", what="audit record")
    return _ordered(tuple(value.items()))


@dataclass(slots=True)
class _Fold:
    """Counts the repeats of one audit event in the one-second window starting at `opened_ms`."""

    opened_ms: int
    record: AuditRecord
    count: int = 0
    until_ms: int = 0

    def is_over(self, now_ms: int) -> bool:
        """Return whether the one-second window has closed, or the clock was set back."""
        return not 0 <= now_ms - self.opened_ms < FOLD_MS

    def add(self, record: AuditRecord) -> None:
        if not self.count:
            self.record = record
        self.count += record.count
        self.until_ms = record.until_ms

    def folded(self) -> list[AuditRecord]:
        if not self.count:
            return []
        return [replace(self.record, count=self.count, until_ms=self.until_ms)]


_Kind = tuple[str, str, str, str, str, tuple[tuple[str, str], ...]]


class AuditCoalescer:
    """Merges an agent's identical events within one second into a record with a count.

    The first occurrence is recorded immediately. Repeats are counted, and recorded together when
    the window closes. Call `due` about once a second to collect them.
    """

    def __init__(self) -> None:
        self._open: dict[_Kind, _Fold] = {}

    def __len__(self) -> int:
        return len(self._open)

    def admit(self, record: AuditRecord) -> list[AuditRecord]:
        """Add an audit record, and return the records that are ready to be written.

        The list is empty if `record` was merged with a recent identical one.
        """
        kind: _Kind = (
            *(record.event, record.function, record.code, record.detail, record.originator),
            record.facts,
        )
        fold = self._open.get(kind)
        if fold is not None and not fold.is_over(record.at_ms):
            fold.add(record)
            return []
        written = self._close(kind) if fold is not None else []
        if len(self._open) >= FOLDS_MAX:
            # Varying its refused calls only defeats coalescing for this agent. Each call is still
            # recorded, and charged to the agent's audit budget.
            written += self._close(next(iter(self._open)))
        self._open[kind] = _Fold(record.at_ms, record)
        return [*written, record]

    def due(self, now_ms: int) -> list[AuditRecord]:
        """Remove and return the merged audit records whose one-second window ended by `now_ms`."""
        over = [kind for kind, fold in self._open.items() if fold.is_over(now_ms)]
        return [record for kind in over for record in self._close(kind)]

    def drain(self) -> list[AuditRecord]:
        """Remove and return all merged records. Call this when the agent stops."""
        return [record for kind in list(self._open) for record in self._close(kind)]

    def _close(self, kind: _Kind) -> list[AuditRecord]:
        return self._open.pop(kind).folded()


# An estimate: a busy agent writes 1,000 records a second, which at 200 B each is 17 GB a day.
RECORDS_BURST = 100_000
RECORDS_PER_S = 1_000.0


class AuditWriter:
    """Writes one agent's audit records, with coalescing and a rate limit."""

    def __init__(self, audit: AuditPort, *, now_s: float) -> None:
        self._audit = audit
        self._coalescer = AuditCoalescer()
        self._budget = TokenBucket(burst=RECORDS_BURST, per_s=RECORDS_PER_S, now_s=now_s)

    def record(self, record: AuditRecord, *, now_s: float) -> bool:
        """Write `record`. Return False if rate-limited, in which case the action must not run.

        Refusals are always recorded. Over the limit they lose their details, so that all refusals
        of one kind merge into one record per second.

        Raises:
            AuditUnavailable: The log cannot be written.
        """
        if not _folds(record):
            if not self._budget.take(now_s):
                return False
            self._audit.record(record)
            return True
        if self._budget.wait_s(now_s) > 0:
            record = replace(record, detail="", request_hash=b"", task_id=b"", number=-1, facts=())
        self._write(self._coalescer.admit(record))
        return True

    def flush(self, now_ms: int) -> None:
        """Write the merged audit records whose one-second window has ended.

        Raises `AuditUnavailable`.
        """
        self._write(self._coalescer.due(now_ms))

    def close(self) -> None:
        """Write all pending merged records. Raises `AuditUnavailable`."""
        self._write(self._coalescer.drain())

    def _write(self, records: list[AuditRecord]) -> None:
        for record in records:
            self._budget.charge(1)
            self._audit.record(record)


def _folds(record: AuditRecord) -> bool:
    """Return whether repeats of the audit record `record` may be merged into one.

    This applies to refusals and to `task.*` host calls.
    """
    if record.event is AuditEvent.REFUSED:
        return True
    return record.event is not AuditEvent.VIOLATION and record.function.startswith("task.")
