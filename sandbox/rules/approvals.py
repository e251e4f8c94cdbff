"""The risk of a host call, and approvals: questions for people, the acts that they allow.

    ApprovalRule   when a capability needs an approval
    Subject        the exact act; an approval is valid for its hash only
    Question       a subject with the information that a person needs
    Decision       the outcome of a question, for the waiting agent
    Approval       a question, its votes and its state

The subject contains everything that defines the act: the request, the component, the policy, the
names of secrets, the price and the chain of senders. If any of these changes, the hash changes,
too. Long texts are shortened and followed by the digest of the whole, so a subject stays small.

    pending ──approve, as many as the quorum──▶ approved ──use──▶ used
       │                                          │
       ├── deny, by anyone ──▶ denied             │
       ├── time ─────────────▶ expired ◀── time ──┤
       └── withdraw ─────────▶ withdrawn ◀────────┘

Each step returns a new value or raises; a closed approval never opens again. An approval is expired
from `expires_ms` on. All times come from a clock that never goes back (the highest ever stored), so
a clock that is set back cannot make an expired approval valid. Spec: docs/spec/approvals.md.

The risk of a call is computed from its *fields*: dotted paths such as ``http_fetch.method.POST`` or
``mcp.arguments.amount``. The owner's table assigns a tier and a weight to each field; a field
without an entry is high. The tier of a call is the highest of its fields, its score is the sum of
their weights, at most 100. Both can be recomputed from the audit record, which lists every field
with its tier and weight.

    low       reads, local inference, journal reads
    medium    outbound HTTP, tasks for other agents, tools of MCP servers
    high      money, messages to people, changes of systems, and everything without an entry

The score never allows or denies anything; `[agents.approval]` uses the tier.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Annotated, ClassVar, Final, Literal, Self, assert_never, get_args

from identity import cbor
from identity.cbor import AS_BYTES, OPTIONAL, Between, Length, Record, Utf8Length
from identity.trust import Capability
from sandbox.errors import ApprovalClosed, ApprovalRefused, MalformedApproval, MalformedInput
from sandbox.rules.defaults import HASHED_IF_SET
from sandbox.rules.objections import Objection

SCORE_MAX = 100
FIELDS_MAX = 24  # of one call; if there are more, one field without an entry replaces them
FIELD_CHARS_MAX = 96
LINES_MAX = 4_096
_SEGMENT = re.compile(r"[A-Za-z0-9_*/-]+|\*")
_ODD = re.compile(r"[^A-Za-z0-9_./-]")
HASH_BYTES: Final = 32
# The limit of one text in a subject; longer ones are replaced by their start and digest.
TEXT_BYTES_MAX: Final = 256
_HEAD_BYTES: Final = 176  # the kept start of such a text, before 64 hex digits
CHAIN_MAX: Final = 4  # hops of a task, the general limit
SECRETS_MAX: Final = 16  # names in a subject; if there are more, the last entry is a digest of all
RECORD_BYTES_MAX: Final = 48 * 1024  # more than all these limits allow together
SHOWN_BYTES_MAX: Final = 16_384  # of a request; longer ones are refused without asking
TIMEOUT_S_DEFAULT: Final = 300
TIMEOUT_S_MAX: Final = 30 * 24 * 3_600
QUORUM_MAX: Final = 9
WHY_BYTES_MAX: Final = 1_024  # of the reason of a label, as text for an older node
SCOPES_MAX: Final = 256  # in the `allow` of one rule
DEPLOYMENT: Final = "deploy"  # before the dot in the function of a question about one
_SUBJECT_LABEL: Final = b"akshi-mesh/approval-subject/1\0"
_NONCE_LABEL: Final = b"akshi-nonce 1"  # a BLAKE2b personalisation has at most 16 bytes

ShortText = Annotated[str, Utf8Length(0, TEXT_BYTES_MAX)]  # as returned by `bounded`
_TEXTS: Final = ("agent", "agent_did", "module_cid", "function", "originator", "price", "payee")
When = Literal["always", "medium", "high", "never"]


class Tier(StrEnum):
    """The three tiers of risk."""

    LOW = "low"
    MEDIUM = "medium"
    HIGH = "high"

    @property
    def rank(self) -> int:
        return _RANK[self]


_RANK: Final = {Tier.LOW: 0, Tier.MEDIUM: 1, Tier.HIGH: 2}
WEIGHTS: Final = {Tier.LOW: 1, Tier.MEDIUM: 10, Tier.HIGH: 40}


@dataclass(frozen=True, slots=True)
class RiskRatedField(Record):
    """A field of a call, with its tier and weight."""

    field: str
    tier: Tier
    weight: int

    def __str__(self) -> str:
        return f"{self.tier} {self.weight}"


@dataclass(frozen=True, slots=True)
class Risk:
    """The risk of a call; tier and score follow from `fields`."""

    tier: Tier
    score: int
    fields: tuple[RiskRatedField, ...]

    @classmethod
    def of(cls, fields: Iterable[RiskRatedField]) -> Self:
        """Return the risk of these fields; without fields, low and 0."""
        judged = tuple(fields)
        tier = max((field.tier for field in judged), key=_RANK.__getitem__, default=Tier.LOW)
        return cls(tier, min(SCORE_MAX, sum(field.weight for field in judged)), judged)

    def facts(self) -> tuple[tuple[str, str], ...]:
        """Return the risk as facts of an audit record."""
        named = tuple((f"risk.{field.field}", str(field)) for field in self.fields)
        return (("tier", self.tier.value), ("score", str(self.score)), *named)


class RiskTable:
    """A risk table: lines such as ``http_fetch.method.GET = "medium"``; the longest match wins.

    A key ends in ``.*`` to cover everything below it. An exact key beats every ``.*``.
    """

    __slots__ = ("_exact", "_known", "_lines", "_prefixes")

    def __init__(self, lines: Mapping[str, tuple[Tier, int]]) -> None:
        """Create a table from `lines`, which `read` has checked."""
        self._lines = dict(lines)
        self._exact = {key: line for key, line in lines.items() if not key.endswith("*")}
        self._prefixes = {key[:-1]: line for key, line in lines.items() if key.endswith("*")}
        self._known: dict[str, RiskRatedField] = {}

    @classmethod
    def read(cls, values: Mapping[str, object], *, over: "RiskTable | None" = None) -> Self:
        """Return the risk table for a parsed TOML table, merged over `over`.

        A value is a tier, or a table ``{ tier = "high", weight = 60 }``. Nested tables and dotted
        keys are equivalent.

        Raises:
            MalformedInput: an invalid key or value.
        """
        lines = dict(over._lines) if over else {}
        lines.update(_lines(values))
        if len(lines) > LINES_MAX:
            raise MalformedInput(f"more than {LINES_MAX} lines", what="risk of", text="risk")
        return cls(lines)

    def items(self) -> list[tuple[str, Tier, int]]:
        """Return all lines, sorted by key."""
        return [(key, *self._lines[key]) for key in sorted(self._lines)]

    def judge(self, field: str) -> RiskRatedField:
        """Return tier and weight of one field; high if the table has no entry."""
        found = self._known.get(field)
        if found is None:
            found = RiskRatedField(field, *self._line(field))
            if len(self._known) < LINES_MAX:  # guests choose names, so the cache needs a limit
                self._known[field] = found
        return found

    def assess(self, fields: Sequence[str]) -> Risk:
        """Return the risk of a call with these fields. Cost: under 1 µs for each field."""
        names = tuple(dict.fromkeys(map(legible, fields)))
        if len(names) > FIELDS_MAX:
            capability = names[0].partition(".")[0]
            kept = sorted(map(self.judge, names), key=_worst_first)[: FIELDS_MAX - 1]
            return Risk.of((*kept, self.judge(f"{capability}.too-many-fields")))
        return Risk.of(map(self.judge, names))

    def _line(self, field: str) -> tuple[Tier, int]:
        exact = self._exact.get(field)
        if exact is not None:
            return exact
        end = len(field)
        while (end := field.rfind(".", 0, end)) >= 0:
            covering = self._prefixes.get(field[: end + 1])
            if covering is not None:
                return covering
        return Tier.HIGH, WEIGHTS[Tier.HIGH]


def legible(field: str) -> str:
    """Return `field` in a form that tables, records and terminals can show."""
    if len(field) > FIELD_CHARS_MAX:
        field = field[: FIELD_CHARS_MAX - 1] + "~"
    return _ODD.sub("~", field)


def _worst_first(judged: RiskRatedField) -> tuple[int, str]:
    return (-judged.tier.rank * 1_000 - judged.weight, judged.field)


def _lines(values: Mapping[str, object], above: str = "") -> dict[str, tuple[Tier, int]]:
    lines: dict[str, tuple[Tier, int]] = {}
    for key, value in values.items():
        path = f"{above}{key}"
        if isinstance(value, dict) and "tier" not in value:
            lines.update(_lines(value, f"{path}."))
            continue
        _check_key(path)
        lines[path] = _value(path, value)
    return lines


def _check_key(path: str) -> None:
    segments = path.split(".")
    if len(path) > FIELD_CHARS_MAX or not all(map(_SEGMENT.fullmatch, segments)):
        raise MalformedInput("expected words joined by dots", what="risk of", text=path)
    if any("*" in segment for segment in segments[:-1]) or segments[-1].count("*") > (
        segments[-1] == "*"
    ):
        raise MalformedInput("* stands alone, at the end", what="risk of", text=path)
    if path == "*":
        raise MalformedInput("* alone would rate every field", what="risk of", text=path)


def _value(path: str, value: object) -> tuple[Tier, int]:
    weight: object = None
    if isinstance(value, dict):
        if unknown := set(value) - {"tier", "weight"}:
            raise MalformedInput(f"unknown key {min(unknown)!r}", what="risk of", text=path)
        weight = value.get("weight")
        value = value["tier"]
    if not isinstance(value, str) or value not in list(Tier):
        raise MalformedInput('expected "low", "medium" or "high"', what="risk of", text=path)
    tier = Tier(value)
    if weight is None:
        return tier, WEIGHTS[tier]
    if type(weight) is not int or not 0 <= weight <= SCORE_MAX:
        raise MalformedInput(f"expected a weight from 0 to {SCORE_MAX}", what="risk of", text=path)
    return tier, weight


@dataclass(frozen=True, slots=True)
class ApprovalRule:
    """The approval rule of a capability: the tier, the time limit, and the number of votes.

    Calls whose `HostCall.scope` is in `allow` never ask.

    >>> ApprovalRule("high").asks("medium")
    False
    """

    when: When = "high"
    timeout_s: int = TIMEOUT_S_DEFAULT
    quorum: int = 1
    allow: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET)

    def __post_init__(self) -> None:
        if self.when not in get_args(When):
            raise MalformedApproval(f"when: expected one of {', '.join(get_args(When))}")
        if type(self.timeout_s) is not int or not 1 <= self.timeout_s <= TIMEOUT_S_MAX:
            raise MalformedApproval(f"timeout_s: expected 1 to {TIMEOUT_S_MAX}")
        if type(self.quorum) is not int or not 1 <= self.quorum <= QUORUM_MAX:
            raise MalformedApproval(f"quorum: expected 1 to {QUORUM_MAX}")

    def asks(self, tier: str) -> bool:
        """Return whether an act of this tier needs an approval; an unknown tier counts as high."""
        if self.when in {"always", "never"}:
            return self.when == "always"
        rank = Tier(tier).rank if tier in list(Tier) else Tier.HIGH.rank
        return rank >= Tier(self.when).rank


# The default: acts of high risk need an approval.
RULE_DEFAULT: Final = ApprovalRule()


def nonce_of(task_id: bytes, number: int) -> bytes:
    """Return the nonce of one call of a task; it is the same in every attempt."""
    digest = hashlib.blake2b(task_id, digest_size=HASH_BYTES, person=_NONCE_LABEL)
    digest.update(number.to_bytes(8, "big"))
    return digest.digest()


def digest_of(data: bytes) -> bytes:
    """Return the SHA-256 that stands for a request or a body in a subject."""
    return hashlib.sha256(data).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject(Record):
    """The exact act that an approval allows.

    Attributes:
        module_cid: of the calling component, computed by the node.
        request_hash: `digest_of` the canonical request.
        body_hash: `digest_of` its body; empty if there is none.
        secret_names: the names of the injected secrets, never their values.
        originator, chain: the origin of the task, and its hops, oldest first.
        policy_hash: of the configuration at that time.
        price: the maximum cost as text, or empty.
        nonce: `nonce_of` the task and the call.
    """

    BYTES_MAX: ClassVar = RECORD_BYTES_MAX
    MALFORMED: ClassVar = MalformedApproval

    agent: Annotated[ShortText, 1]
    agent_did: Annotated[ShortText, 2]
    module_cid: Annotated[ShortText, 3]
    capability: Annotated[Capability, 4]
    function: Annotated[ShortText, 5]
    request_hash: Annotated[bytes, 6]
    body_hash: Annotated[bytes, 7] = b""
    secret_names: Annotated[tuple[ShortText, ...], 8, Length(0, SECRETS_MAX)] = ()
    originator: Annotated[ShortText, 9]
    chain: Annotated[tuple[ShortText, ...], 10] = ()
    policy_hash: Annotated[bytes, 11]
    price: Annotated[ShortText, 12] = ""
    payee: Annotated[ShortText, 13] = ""
    nonce: Annotated[bytes, 14]

    def __post_init__(self) -> None:
        for name in _TEXTS:
            object.__setattr__(self, name, bounded(getattr(self, name)))
        object.__setattr__(self, "secret_names", _few(tuple(map(bounded, self.secret_names))))
        object.__setattr__(self, "chain", tuple(map(bounded, self.chain)))
        if len(self.chain) > CHAIN_MAX:
            raise MalformedApproval("more hops than a task can have")
        if any(len(value) != HASH_BYTES for value in (self.request_hash, self.nonce)):
            raise MalformedApproval(f"request hash and nonce have {HASH_BYTES} bytes")
        for value in (self.body_hash, self.policy_hash):
            if len(value) not in {0, HASH_BYTES}:
                raise MalformedApproval(f"a hash has {HASH_BYTES} bytes")

    @property
    def is_deployment(self) -> bool:
        """True if another node wants to change an agent. Only the owner answers that."""
        return self.function.startswith(f"{DEPLOYMENT}.")

    @property
    def hash(self) -> bytes:
        """Return the SHA-256 of a label and the canonical bytes, which an approval is bound to."""
        return hashlib.sha256(_SUBJECT_LABEL + self.encode()).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """An act that waits for a person's approval.

    Attributes:
        request: the canonical request whose digest the subject names.
        summary: one line for people, such as `GET https://api.example.com/prices`.
        risk: tier and score, with the fields that explain them.
        task_id, number: of the call; with the subject, they identify a repeated question.
        objection: of a label. The subject lacks it: the label may grow while a person reads.
        is_public: the task has read no private data, so a notification may quote the request.
    """

    subject: Subject
    request: bytes
    summary: str
    target: str = ""
    risk: Risk
    timeout_s: int = TIMEOUT_S_DEFAULT
    quorum: int = 1
    task_id: bytes
    number: int
    objection: Objection | None = None
    is_public: bool = False

    def __post_init__(self) -> None:
        assert digest_of(self.request) == self.subject.request_hash, "another request's subject"
        assert nonce_of(self.task_id, self.number) == self.subject.nonce, "another call's subject"
        object.__setattr__(self, "summary", bounded(self.summary))
        object.__setattr__(self, "target", bounded(self.target))
        assert len(self.risk.fields) <= FIELDS_MAX, "a call has no more fields"


@dataclass(frozen=True, slots=True)
class Approved:
    """Enough operators approved; pass `id` to `consume`."""

    id: str


@dataclass(frozen=True, slots=True)
class ApprovalDenied:
    """An operator denied the request; `note` is the operator's message to the guest."""

    note: str = ""


@dataclass(frozen=True, slots=True)
class TimedOut:
    """Too few operators answered in time."""


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """The request was withdrawn while it was pending."""

    why: str = ""


@dataclass(frozen=True, slots=True)
class TooMany:
    """The agent may not ask now: it was denied recently, or took many questions back."""

    why: str


Decision = Approved | ApprovalDenied | TimedOut | Withdrawn | TooMany


def bounded(text: str) -> str:
    """Return `text`, or its start and a digest if it is long or not valid Unicode.

    >>> bounded("short")
    'short'
    """
    data = text.encode(errors="backslashreplace")
    if len(data) <= TEXT_BYTES_MAX:
        return data.decode()
    head = data[:_HEAD_BYTES].decode(errors="ignore")
    return f"{head}… sha256:{hashlib.sha256(data).hexdigest()}"


def _few(names: tuple[str, ...]) -> tuple[str, ...]:
    """Return `names`, or the first of them and a digest of all if there are many."""
    if len(names) <= SECRETS_MAX:
        return names
    digest = hashlib.sha256(cbor.dumps(list(names))).hexdigest()
    return (*names[: SECRETS_MAX - 1], f"{len(names)} in all, sha256:{digest}")


PENDING_PER_AGENT_MAX: Final = 8  # further questions wait in a queue
PAUSE_MS: Final = 2_000  # after the first denial; doubles with each further one
PAUSE_MS_MAX: Final = 10 * 60 * 1_000
MEMORY_MS: Final = 3_600_000  # how long a denial counts
ID_PATTERN: Final = re.compile(r"apr-[0-9a-f]{16}")


class ApprovalState(StrEnum):
    PENDING = "pending"
    APPROVED = "approved"
    USED = "used"
    DENIED = "denied"
    EXPIRED = "expired"
    WITHDRAWN = "withdrawn"


_OPEN: Final = frozenset({ApprovalState.PENDING, ApprovalState.APPROVED})


@dataclass(frozen=True, slots=True)
class Vote(Record):
    """The vote of one operator, identified by a DID."""

    operator: str
    approves: bool
    at_ms: int
    note: ShortText = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "note", bounded(self.note))


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval(Record):
    """An approval request, with its votes and its state.

    `shown` is the canonical request, and `request_bytes` its length. Earlier releases stored only
    the start of a long request; such a request cannot be approved, because nobody can read all of
    it. `changed_ms` is the time of the last step, and `why` the reason of a withdrawal. `always` is
    the scope that the owner has allowed with an answer. `objection` and `is_public` are those of
    the `Question`. Release 0.3 lacks these three fields, and has each reason as text in `why`.
    """

    BYTES_MAX: ClassVar = RECORD_BYTES_MAX
    MALFORMED: ClassVar = MalformedApproval

    id: Annotated[str, 1]
    subject: Annotated[Subject, 2, AS_BYTES]
    shown: Annotated[bytes, 3, Length(0, SHOWN_BYTES_MAX)]
    request_bytes: Annotated[int, 4]
    summary: Annotated[str, 5]
    target: Annotated[str, 6]
    judged: Annotated[tuple[RiskRatedField, ...], 7, Length(0, FIELDS_MAX)]
    task_id: Annotated[bytes, 8]
    number: Annotated[int, 9]
    quorum: Annotated[int, 10, Between(1, QUORUM_MAX)]
    asked_ms: Annotated[int, 11]
    expires_ms: Annotated[int, 12]
    changed_ms: Annotated[int, 13]
    state: Annotated[ApprovalState, 14] = ApprovalState.PENDING
    votes: Annotated[tuple[Vote, ...], 15, Length(0, QUORUM_MAX)] = ()
    why: Annotated[str, 16] = ""
    objection: Annotated[Objection | None, 17] = None
    always: Annotated[ShortText, 18, OPTIONAL] = ""
    is_public: Annotated[bool, 19, OPTIONAL] = False

    @classmethod
    def asked(cls, id: str, question: Question, *, now_ms: int) -> Self:
        """Return a new pending approval for `question`."""
        return cls(
            id=id,
            subject=question.subject,
            shown=question.request,
            request_bytes=len(question.request),
            summary=question.summary,
            target=question.target,
            judged=question.risk.fields,
            task_id=question.task_id,
            number=question.number,
            quorum=question.quorum,
            asked_ms=now_ms,
            expires_ms=now_ms + question.timeout_s * 1_000,
            changed_ms=now_ms,
            objection=question.objection,
            is_public=question.is_public,
        )

    @property
    def risk(self) -> Risk:
        """The risk, with tier and score computed from the fields."""
        return Risk.of(self.judged)

    @property
    def is_cut(self) -> bool:
        """True if only the start of the request was stored, so nobody can read all of it."""
        return self.request_bytes > len(self.shown)

    @property
    def is_open(self) -> bool:
        """True while the approval can still be decided or used."""
        return self.state in _OPEN

    @property
    def decision(self) -> Decision | None:
        """The decision for the waiting agent; None while the approval is pending."""
        match self.state:
            case ApprovalState.PENDING:
                return None
            case ApprovalState.APPROVED:
                return Approved(self.id)
            case ApprovalState.EXPIRED:
                return TimedOut()
            case ApprovalState.WITHDRAWN:
                return Withdrawn(self.why)
            case ApprovalState.DENIED:
                return ApprovalDenied(self.votes[-1].note)
            case ApprovalState.USED:
                return ApprovalDenied("it was used before")
            case _:
                assert_never(self.state)

    def at(self, now_ms: int) -> Self:
        """Return the approval as of `now_ms`, marked as expired if it has expired."""
        if not self.is_open or now_ms < self.expires_ms:
            return self
        return self._with_state(ApprovalState.EXPIRED, now_ms)

    def voted(
        self, operator: str, *, approves: bool, subject: bytes, now_ms: int, note: str = ""
    ) -> Self:
        """Return the approval after a vote; the caller checks that the operator may vote.

        An operator who has approved may still deny, which is always safe.

        Raises:
            ApprovalRefused: as for `check_vote`, or the operator has approved already.
        """
        self.at(now_ms).check_vote(approves=approves, subject=subject)
        if approves and any(vote.operator == operator for vote in self.votes):
            why = f"approval {self.id}: {operator} has already approved; others must, too"
            raise ApprovalRefused(why, hint="akshi-node approvals show ID")
        others = tuple(vote for vote in self.votes if vote.operator != operator)
        vote = Vote(operator, approves, max(now_ms, self.changed_ms), note)
        after = replace(self, votes=(*others, vote), changed_ms=vote.at_ms)
        if not approves:
            return after._with_state(ApprovalState.DENIED, now_ms)
        if len(after.votes) >= self.quorum:
            return after._with_state(ApprovalState.APPROVED, now_ms)
        return after

    def check_vote(self, *, approves: bool, subject: bytes) -> None:
        """Check that an operator who has seen `subject` can still vote in this way.

        Raises:
            ApprovalRefused: the vote is for another subject, or approves an incomplete request.
            ApprovalClosed: the approval is decided, expired or withdrawn.
        """
        self._check_subject(subject)
        if approves and self.is_cut:
            why = f"approval {self.id} shows only a part of its request: it can be denied"
            raise ApprovalRefused(why)
        if self.state is not ApprovalState.PENDING:
            raise ApprovalClosed(self.id, state=self.state.value)

    def counting(self, entitled: Callable[[str], bool]) -> Self:
        """Return the approval with only the votes of operators who may vote now."""
        votes = tuple(vote for vote in self.votes if entitled(vote.operator))
        return replace(self, votes=votes) if self.state is ApprovalState.PENDING else self

    def used(self, *, subject: bytes, now_ms: int) -> Self:
        """Return the approval as used; this is possible once.

        Raises:
            ApprovalRefused: the approval is for another act.
            ApprovalClosed: not approved, used before, expired or withdrawn.
        """
        self._check_subject(subject)
        state = self.at(now_ms).state
        if state is not ApprovalState.APPROVED:
            raise ApprovalClosed(self.id, state=state.value)
        return self._with_state(ApprovalState.USED, now_ms)

    def withdrawn(self, why: str, *, now_ms: int) -> Self:
        """Return the approval as withdrawn; a closed one is returned unchanged."""
        if not self.is_open:
            return self
        return replace(self._with_state(ApprovalState.WITHDRAWN, now_ms), why=bounded(why))

    def _check_subject(self, subject: bytes) -> None:
        if subject != self.subject.hash:
            raise ApprovalRefused(f"approval {self.id} is for something else")

    def _with_state(self, state: ApprovalState, now_ms: int) -> Self:
        return replace(self, state=state, changed_ms=max(now_ms, self.changed_ms))

    def check(self) -> None:
        if not ID_PATTERN.fullmatch(self.id):
            raise MalformedApproval("an id is apr- and 16 hex digits")
        is_whole = self.request_bytes == len(self.shown)
        if self.request_bytes < len(self.shown):
            raise MalformedApproval("more is shown than there is")
        if is_whole and digest_of(self.shown) != self.subject.request_hash:
            raise MalformedApproval("what is shown is not what is asked")
        if self.asked_ms >= self.expires_ms:
            raise MalformedApproval("it expires before it is asked")
        if len({vote.operator for vote in self.votes}) != len(self.votes):
            raise MalformedApproval("two votes of one operator")
        if self.state is ApprovalState.DENIED and (not self.votes or self.votes[-1].approves):
            raise MalformedApproval("denied by nobody")
        if self.state in {ApprovalState.APPROVED, ApprovalState.USED} and (
            len(self.votes) < self.quorum or not all(vote.approves for vote in self.votes)
        ):
            raise MalformedApproval("approved by too few")


def question_limit(*, denied_ms: Sequence[int], now_ms: int) -> str | None:
    """Return the reason why an agent may not ask now, or None.

    Args:
        denied_ms: the times of its denials for this capability since the last approval.
        now_ms: on the clock that never goes back.
    """
    recent = [at_ms for at_ms in denied_ms if now_ms - at_ms < MEMORY_MS]
    if recent:
        pause_ms = min(PAUSE_MS << min(len(recent) - 1, 16), PAUSE_MS_MAX)
        left_ms = max(recent) + pause_ms - now_ms
        if left_ms > 0:
            return f"denied {len(recent)} times; ask again in {-(-left_ms // 1_000)} s"
    return None
