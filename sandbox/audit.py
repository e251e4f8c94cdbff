"""Audit records about the acts of agents, and the merging of repeated ones.

A record says that an act is about to happen, has happened, or was refused. It contains the hash of
a body, never the body. Equal events within a second are merged into one record with a count: a
guest that is refused ten thousand times costs one line a second, and the count is still exact.

    docs/spec/audit.md, "A record", has the CBOR map, the events and their facts.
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

# Secrets are searched in the whole text before it is cut, because a part of a secret cannot be
# recognised.
WHOLE_CHARS_MAX = 4_096
DETAIL_CHARS_MAX = 256  # a target or a path; longer ones are cut, and the hash covers the whole
FACTS_MAX = 40  # 24 fields of a risk, and other facts of a call
FACT_NAME_CHARS_MAX = 112  # `risk.http_fetch.headers.` and the longest header a guest may write
FACT_CHARS_MAX = 256  # of one value; longer ones are cut
RECORD_BYTES_MAX = 65_536  # 41 texts of 256 characters of 4 bytes, their names, and some reserve
FOLD_MS = 1_000
# Kinds of event merged at the same time per agent; beyond this, the oldest is written early.
FOLDS_MAX = 256


class AuditEvent(StrEnum):
    """The kinds of records. docs/spec/audit.md lists the facts of each."""

    # Host calls, and the workers of guests.
    ALLOWED = "allowed"  # written before the act
    DONE = "done"  # after an act that could not be committed together with its record
    FAILED = "failed"  # the act was allowed but did not happen, or it ended with a fault
    UNKNOWN = "unknown"  # an external act began and its outcome is lost; it is never repeated
    REFUSED = "refused"
    VIOLATION = "violation"  # the worker violated its jail
    KILLED = "killed"  # the node ended the worker
    ADMITTED = "admitted"  # an agent was started with these capabilities
    # A person is asked. `facts` name the approval and the hash of its subject.
    ASKED = "asked"
    APPROVED = "approved"
    DENIED = "denied"
    EXPIRED = "expired"
    WITHDRAWN = "withdrawn"
    CONSUMED = "consumed"  # an approval was used, once
    # Money.
    RESERVED = "reserved"
    SPENT = "spent"
    RELEASED = "released"  # the reserved money was certainly not spent
    SPEND_UNKNOWN = "spend-unknown"  # the money may have been spent, so it stays counted
    KILL_SWITCH = "kill-switch"  # code: `on` or `off`
    # Changes by the owner. `code` is the kind: added, changed, removed, revoked, …
    TRUST = "trust"
    SECRET = "secret"  # noqa: S105 - a kind of event; also `redacted`: an answer echoed one
    AGENT = "agent"  # started, stopped, restarted, reloaded, quarantined by a person
    CONFIG = "config"  # a changed runtime.toml was applied; a record for each change
    NODE = "node"  # code: `started`, `stopped` or `restored`
    PRUNED = "pruned"  # payloads of old records were deleted; their hashes stay in the tree
    # Tasks between nodes.
    RECEIPT = "receipt"  # both nodes have signed the outcome of a task
    UNCOUNTERSIGNED = "uncountersigned"  # the other node did not sign in time
    CONTRADICTED = "contradicted"  # the other node signed two contradictory statements


# Kinds that are synced to disk at once, because they must survive a power cut.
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
# Kinds that take rights away: they may use the reserved space of a full disk.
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
    """One line of the audit log.

    `number` is the number of the host call, or -1. `task_id` and `request_hash` are 32 bytes, or
    empty. The record stands for `count` events between `at_ms` and `until_ms`. `facts` are further
    names and values; they are accepted in any order and stored in that of the CBOR map.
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
        """Return the record with all texts passed through `cleaned`, which removes secrets."""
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
        """Return the canonical bytes, with long texts cut."""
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
        """Return the value of the fact `name`, or an empty string."""
        return dict(self.facts).get(name, "")

    @classmethod
    def from_cbor(cls, data: bytes) -> Self:
        """Return the record in `data`.

        Raises:
            MalformedInput: not a result of `to_cbor`.
        """
        try:
            fields: Any = cbor.loads(data, size_max=RECORD_BYTES_MAX)
        except IdentityError as malformed:
            raise MalformedInput(str(malformed), what="audit record") from malformed
        if type(fields) is not dict or list(fields) not in (_KEYS, [*_KEYS, 13]):
            raise MalformedInput("expected the keys 1 to 12, and perhaps 13", what="audit record")
        facts: Any = _read_facts(fields.pop(13)) if 13 in fields else ()
        if any(type(v) is not kind for v, kind in zip(fields.values(), _TYPES, strict=True)):
            raise MalformedInput("a field has the wrong type", what="audit record")
        if fields[2] not in list(AuditEvent) or fields[11] < 1 or fields[12] < fields[1]:
            raise MalformedInput("a field has an impossible value", what="audit record")
        if len(fields[9]) > DETAIL_CHARS_MAX:
            raise MalformedInput("detail is too long", what="audit record")
        at_ms, event, *rest = [*fields.values(), facts]
        return cls(at_ms, AuditEvent(event), *rest)


_KEYS = list(range(1, 13))
_TYPES = (int, str, str, str, bytes, int, str, str, str, bytes, int, int)


def _ordered(facts: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Return the facts in the order of the CBOR map: by length of the name, then by its bytes.

    Raises:
        MalformedInput: a duplicate name, or one that is empty or too long.
    """
    found = dict(facts)
    lengths = list(map(len, found))
    if len(found) < len(facts) or not min(lengths) or max(lengths) > FACT_NAME_CHARS_MAX:
        raise MalformedInput("a fact is given twice, or its name is too long", what="audit record")
    if len(facts) > FACTS_MAX:
        left_out = len(facts) - FACTS_MAX + 1
        facts = (*facts[: FACTS_MAX - 1], ("more", f"{left_out} facts left out"))
    cut = [(len(key := name.encode()), key, name, value[:WHOLE_CHARS_MAX]) for name, value in facts]
    return tuple([fact[2:] for fact in sorted(cut)])


def _read_facts(value: object) -> tuple[tuple[str, str], ...]:
    if type(value) is not dict or not 0 < len(value) <= FACTS_MAX:
        raise MalformedInput("the facts are not a map of 1 to 40", what="audit record")
    if any(type(name) is not str or type(fact) is not str for name, fact in value.items()):
        raise MalformedInput("a fact is not text", what="audit record")
    if any(len(fact) > FACT_CHARS_MAX for fact in value.values()):
        raise MalformedInput("a fact is too long", what="audit record")
    return _ordered(tuple(value.items()))


@dataclass(slots=True)
class _Fold:
    """Repeated events since `opened_ms`; `count` is 0 if there were none."""

    opened_ms: int
    record: AuditRecord
    count: int = 0
    until_ms: int = 0

    def is_over(self, now_ms: int) -> bool:
        """Return whether the second has passed, or the clock was set back."""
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
    """Merges equal events of one agent within a second into one record with a count.

    The first event of a kind is recorded immediately. Its repeats are counted and recorded together
    when the second is over. Call `due` about once a second; it removes the records that it returns.
    """

    def __init__(self) -> None:
        self._open: dict[_Kind, _Fold] = {}

    def __len__(self) -> int:
        return len(self._open)

    def admit(self, record: AuditRecord) -> list[AuditRecord]:
        """Return the records to write now; none if `record` repeats a recent one."""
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
            # An agent that varies its refused calls only loses the merging: each call is then
            # recorded, and paid from the agent's audit budget.
            written += self._close(next(iter(self._open)))
        self._open[kind] = _Fold(record.at_ms, record)
        return [*written, record]

    def due(self, now_ms: int) -> list[AuditRecord]:
        """Return the merged records whose second is over at `now_ms`."""
        over = [kind for kind, fold in self._open.items() if fold.is_over(now_ms)]
        return [record for kind in over for record in self._close(kind)]

    def drain(self) -> list[AuditRecord]:
        """Return all merged records, because the agent ends."""
        return [record for kind in list(self._open) for record in self._close(kind)]

    def _close(self, kind: _Kind) -> list[AuditRecord]:
        return self._open.pop(kind).folded()


# An estimate: a busy agent writes 1,000 records a second, which at 200 B each is 17 GB a day.
RECORDS_BURST = 100_000
RECORDS_PER_S = 1_000.0


class AuditWriter:
    """Writes the records of one agent to `audit`, with repeated ones merged."""

    def __init__(self, audit: "AuditPort", *, now_s: float) -> None:
        self._audit = audit
        self._folding = AuditCoalescer()
        self._budget = TokenBucket(burst=RECORDS_BURST, per_s=RECORDS_PER_S, now_s=now_s)

    def record(self, record: AuditRecord, *, now_s: float) -> bool:
        """Write `record`; return False if the budget is used up: then the act must not happen.

        Refusals are always recorded. When the budget is used up, they lose their detail, so that
        all of one kind are merged into one line a second.

        Raises:
            AuditUnavailable: the log cannot be written.
        """
        if not _folds(record):
            if not self._budget.take(now_s):
                return False
            self._audit.record(record)
            return True
        if self._budget.wait_s(now_s) > 0:
            record = replace(record, detail="", request_hash=b"", task_id=b"", number=-1, facts=())
        self._write(self._folding.admit(record))
        return True

    def flush(self, now_ms: int) -> None:
        """Write the merged records whose second is over. Raises as `record`."""
        self._write(self._folding.due(now_ms))

    def close(self) -> None:
        """Write all merged records. Raises as `record`."""
        self._write(self._folding.drain())

    def _write(self, records: list[AuditRecord]) -> None:
        for record in records:
            self._budget.charge(1)
            self._audit.record(record)


def _folds(record: AuditRecord) -> bool:
    """Return whether equal records may be merged: refusals, and calls without external effects."""
    if record.event is AuditEvent.REFUSED:
        return True
    return record.event is not AuditEvent.VIOLATION and record.function.startswith("task.")
