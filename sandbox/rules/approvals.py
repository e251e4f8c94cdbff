"""Risk assessment for host calls, and the approval state machine.

    ApprovalRule   when a capability needs approval
    Subject        the exact action; an approval is valid only for its hash
    Question       an approval request: a subject, plus information for the user
    Decision       the outcome, as the waiting agent sees it
    Approval       a request with its votes and state

The subject contains everything that defines the action: the request, component, policy, secret
names, price and delegation chain. Changing any of them changes the hash. Long strings are replaced
by a prefix and a digest, so that subjects stay small.

    pending ──approved by a quorum────────────▶ approved ──use──▶ used
       │                                          │
       ├── any denial ───────▶ denied             │
       ├── timeout ──────────▶ expired ◀─timeout──┤
       └── withdraw ─────────▶ withdrawn ◀────────┘

Each transition returns a new value or raises, and a closed approval never reopens. An approval
expires at `expires_ms`. Times come from a clock that never drops below the highest stored value, so
setting the system clock back cannot revive an approval. Spec: docs/spec/approvals.md.

A call's risk is computed from its *fields*, which are dotted paths such as
``http_fetch.method.POST`` or ``mcp.arguments.amount``. The risk table gives each field a tier and a
weight. The call's tier is the highest among its fields, and its score is the sum of their weights,
capped at 100. The audit record lists every field, so both can be recomputed.

    low       reads, local inference, journal reads
    medium    outbound HTTP, tasks for other agents, MCP tools
    high      payments, messages to people, system changes, and any field not in the table

The score is informational. `[agents.approval]` only uses the tier.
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
from sandbox.fingerprint import HASHED_IF_SET
from sandbox.rules.objections import Objection

SCORE_MAX = 100
FIELDS_MAX = 24  # per call; the excess is replaced by one `too-many-fields` field
FIELD_CHARS_MAX = 96
LINES_MAX = 4_096
_SEGMENT = re.compile(r"[A-Za-z0-9_*/-]+|\*")
_UNSAFE_CHARS = re.compile(r"[^A-Za-z0-9_./-]")
HASH_BYTES: Final = 32
# The longest string in a subject. Longer strings are replaced by a prefix and a digest.
TEXT_BYTES_MAX: Final = 256
_HEAD_BYTES: Final = 176  # the length of that prefix, which is followed by 64 hex digits
CHAIN_MAX: Final = 4  # the same as the hop limit for tasks
SECRETS_MAX: Final = 16  # secret names per subject; on overflow, the last entry is a digest
RECORD_BYTES_MAX: Final = 48 * 1024  # exceeds the sum of all other limits
SHOWN_BYTES_MAX: Final = 16_384  # larger requests are refused without asking the user
TIMEOUT_S_DEFAULT: Final = 24 * 3_600  # the owner may be away
TIMEOUT_S_MAX: Final = 30 * 24 * 3_600
QUORUM_MAX: Final = 9
WHY_BYTES_MAX: Final = 1_024  # the label warning sent as text to older nodes
SCOPES_MAX: Final = 256  # entries per `allow` list
DEPLOYMENT: Final = "deploy"  # the function name prefix of deployment requests
REVOKED: Final = "its permission was revoked"  # stored with a withdrawn request, and compared
DECISION: Final = "task.decide"  # the function of `akshi.approval`
_SUBJECT_LABEL: Final = b"akshi-mesh/approval-subject/1\0"
_NONCE_LABEL: Final = b"akshi-nonce 1"  # a BLAKE2b personalization is limited to 16 bytes

ShortText = Annotated[str, Utf8Length(0, TEXT_BYTES_MAX)]  # as returned by `bounded`
_TEXTS: Final = ("agent", "agent_did", "module_cid", "function", "originator", "price", "payee")
When = Literal["always", "medium", "high", "never"]


class Tier(StrEnum):
    """The risk level of a host call, which determines whether the call needs approval."""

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
    """One property of a host call, such as its HTTP method, with its risk tier and weight."""

    field: str
    tier: Tier
    weight: int

    def __str__(self) -> str:
        return f"{self.tier} {self.weight}"


@dataclass(frozen=True, slots=True)
class Risk:
    """How risky a host call is: a tier and a score, both computed from its rated `fields`."""

    tier: Tier
    score: int
    fields: tuple[RiskRatedField, ...]

    @classmethod
    def of(cls, fields: Iterable[RiskRatedField]) -> Self:
        """Combine rated fields into a risk: their highest tier, and their capped total weight.

        Without fields, the tier is low and the score is 0.
        """
        judged = tuple(fields)
        tier = max((field.tier for field in judged), key=_RANK.__getitem__, default=Tier.LOW)
        return cls(tier, min(SCORE_MAX, sum(field.weight for field in judged)), judged)

    def facts(self) -> tuple[tuple[str, str], ...]:
        """Return the risk as key-value pairs for an audit record."""
        named = tuple((f"risk.{field.field}", str(field)) for field in self.fields)
        return (("tier", self.tier.value), ("score", str(self.score)), *named)


class UnsentField(str):
    """A field for something that the node removes from a call, and so only rates by its exact key.

    It cannot cause harm, but an owner who names it in the risk table wants to know about it.
    """

    __slots__ = ()


class StandInField(str):
    """A field that only counts while the risk table has no exact key for the field `replaced`.

    It lets a general warning yield to an owner who has rated the specific case.
    """

    __slots__ = ("replaced",)
    replaced: str

    def __new__(cls, name: str, *, replaced: str) -> Self:
        field = super().__new__(cls, name)
        field.replaced = replaced
        return field


class RiskTable:
    """Assigns risk tiers to call properties, as in ``http_fetch.method.GET = "medium"``.

    A key ending in ``.*`` covers everything below it. An exact key wins over any wildcard, and
    otherwise the longest match wins.
    """

    __slots__ = ("_known", "_lines", "_prefixes")

    def __init__(self, lines: Mapping[str, tuple[Tier, int]]) -> None:
        """Create a table from `lines`, a validated mapping of keys to (risk tier, weight)."""
        self._lines = dict(lines)
        self._prefixes = {key[:-1]: line for key, line in lines.items() if key.endswith("*")}
        self._known: dict[str, RiskRatedField] = {}

    @classmethod
    def read(cls, values: Mapping[str, object], *, over: RiskTable | None = None) -> Self:
        """Build a risk table from parsed TOML `values`, using the table `over` for defaults.

        A value is a tier, or a table ``{ tier = "high", weight = 60 }``. Nested tables and dotted
        keys are equivalent.

        Raises:
            MalformedInput: A key or value is invalid.
        """
        lines = dict(over._lines) if over else {}
        lines.update(_lines(values))
        if len(lines) > LINES_MAX:
            raise MalformedInput(
                f"the risk table has more than {LINES_MAX} lines", what="risk of", text="risk"
            )
        return cls(lines)

    def items(self) -> list[tuple[str, Tier, int]]:
        """Return all entries as (key, tier, weight), sorted by key."""
        return [(key, *self._lines[key]) for key in sorted(self._lines)]

    def judge(self, field: str) -> RiskRatedField:
        """Return the risk tier and weight of a call property, such as `http_fetch.method.GET`.

        A property that matches no entry is high risk.
        """
        found = self._known.get(field)
        if found is None:
            found = RiskRatedField(field, *self._line(field))
            if len(self._known) < LINES_MAX:  # guests choose names, so the cache needs a limit
                self._known[field] = found
        return found

    def assess(self, fields: Sequence[str]) -> Risk:
        """Rate the risk of a host call from its properties, such as `http_fetch.method.GET`."""
        names = tuple(dict.fromkeys(map(legible, filter(self._counts, fields))))
        if len(names) > FIELDS_MAX:
            capability = names[0].partition(".")[0]
            kept = sorted(map(self.judge, names), key=_worst_first)[: FIELDS_MAX - 1]
            return Risk.of((*kept, self.judge(f"{capability}.too-many-fields")))
        return Risk.of(map(self.judge, names))

    def _counts(self, field: str) -> bool:
        if isinstance(field, StandInField):
            return field.replaced not in self._lines
        return field in self._lines or not isinstance(field, UnsentField)

    def _line(self, field: str) -> tuple[Tier, int]:
        exact = self._lines.get(field)
        if exact is not None:
            return exact
        end = len(field)
        while (end := field.rfind(".", 0, end)) >= 0:
            covering = self._prefixes.get(field[: end + 1])
            if covering is not None:
                return covering
        return Tier.HIGH, WEIGHTS[Tier.HIGH]


def legible(field: str) -> str:
    """Truncate and sanitize a field name for use in tables, audit records and terminals."""
    if len(field) > FIELD_CHARS_MAX:
        field = field[: FIELD_CHARS_MAX - 1] + "~"
    return _UNSAFE_CHARS.sub("~", field)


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
        raise MalformedInput(
            "expected words joined by dots, such as http_fetch.method.GET",
            what="risk of",
            text=path,
        )
    if any("*" in segment for segment in segments[:-1]) or (
        "*" in segments[-1] and segments[-1] != "*"
    ):
        raise MalformedInput(
            "* is only allowed as the entire last segment", what="risk of", text=path
        )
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
    """The settings that decide when an agent's use of a capability needs approval.

    Attributes:
        when: The lowest risk tier that needs approval, or "always" or "never".
        timeout_s: How long to wait for a decision.
        quorum: The number of operators who must approve.
        allow: The owner's "always allow" rules. Calls that match one are exempt.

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
        """Return whether a call of this risk tier needs approval. Unknown tiers count as high."""
        if self.when in {"always", "never"}:
            return self.when == "always"
        rank = Tier(tier).rank if tier in list(Tier) else Tier.HIGH.rank
        return rank >= Tier(self.when).rank


# By default, only high-risk calls need approval.
RULE_DEFAULT: Final = ApprovalRule()


def nonce_of(task_id: bytes, number: int) -> bytes:
    """Return a nonce that ties an approval to the task's host call with this sequence number.

    It stays the same when the task is retried.
    """
    digest = hashlib.blake2b(task_id, digest_size=HASH_BYTES, person=_NONCE_LABEL)
    digest.update(number.to_bytes(8, "big"))
    return digest.digest()


def digest_of(data: bytes) -> bytes:
    """Return the SHA-256 digest that ties an approval to an exact request or request body."""
    return hashlib.sha256(data).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject(Record):
    """The exact action that an approval authorizes.

    Attributes:
        module_cid: The content ID of the agent's code, as computed by the node.
        request_hash: The digest of the canonical request.
        body_hash: The digest of the request body, or empty.
        secret_names: The names of injected secrets, never their values.
        originator: Who started the task.
        chain: The hops through which the task was delegated, oldest first.
        policy_hash: The digest of the agent's configuration when approval was requested.
        price: The maximum cost as text, or empty.
        nonce: Ties the approval to one host call of one task.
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
            raise MalformedApproval(
                "the request's delegation chain has more hops than a task can have"
            )
        if any(len(value) != HASH_BYTES for value in (self.request_hash, self.nonce)):
            raise MalformedApproval(f"the request hash and nonce must be {HASH_BYTES} bytes long")
        for value in (self.body_hash, self.policy_hash):
            if len(value) not in {0, HASH_BYTES}:
                raise MalformedApproval(
                    f"the body hash and policy hash must be {HASH_BYTES} bytes long, or empty"
                )

    @property
    def is_deployment(self) -> bool:
        """Whether the action is another node's request to change an agent on this node.

        Only this node's owner may approve that.
        """
        return self.function.startswith(f"{DEPLOYMENT}.")

    @property
    def is_decision(self) -> bool:
        """Whether an agent asks about its own text, so that an approval permits no action."""
        return self.function == DECISION

    @property
    def hash(self) -> bytes:
        """The domain-separated SHA-256 of this action. An approval is only valid for this hash."""
        return hashlib.sha256(_SUBJECT_LABEL + self.encode()).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A request for a user to approve an action.

    Attributes:
        subject: The exact action to approve.
        request: The canonical encoding of the agent's call. Its digest is in `subject`.
        summary: One human-readable line, such as `GET https://api.example.com/prices`.
        risk: The action's risk tier and score.
        number: The host call's index within the task, used to recognize a repeated request.
        objection: Why the data that the task has read makes approval necessary, or None. It is not
            part of `subject`, because the task may read more while the user is deciding.
        is_public: The task has read no private data, so notifications may quote the request.
        unabridged: The prompt or files that `request` only summarizes. It never leaves this node.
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
    unabridged: bytes = b""

    def __post_init__(self) -> None:
        assert digest_of(self.request) == self.subject.request_hash, "another request's subject"
        assert nonce_of(self.task_id, self.number) == self.subject.nonce, "another call's subject"
        object.__setattr__(self, "summary", bounded(self.summary))
        object.__setattr__(self, "target", bounded(self.target))
        assert len(self.risk.fields) <= FIELDS_MAX, "too many risk fields"


@dataclass(frozen=True, slots=True)
class Approved:
    """Enough operators approved the action. Pass `id` to `ApprovalPort.consume` before acting."""

    id: str


@dataclass(frozen=True, slots=True)
class ApprovalDenied:
    """An approval request was denied. `note` is an explanation for the agent."""

    note: str = ""


@dataclass(frozen=True, slots=True)
class TimedOut:
    """An approval request expired before it was approved and used."""


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """An approval request was canceled before the action was carried out."""

    why: str = ""


@dataclass(frozen=True, slots=True)
class TooMany:
    """The agent may not request approval now: too many recent requests were denied or canceled."""

    why: str


Decision = Approved | ApprovalDenied | TimedOut | Withdrawn | TooMany


def bounded(text: str) -> str:
    """Return `text`, shortened to a prefix and digest if too long. Invalid Unicode is escaped.

    >>> bounded("short")
    'short'
    """
    data = text.encode(errors="backslashreplace")
    if len(data) <= TEXT_BYTES_MAX:
        return data.decode()
    head = data[:_HEAD_BYTES].decode(errors="ignore")
    return f"{head}… sha256:{hashlib.sha256(data).hexdigest()}"


def _few(names: tuple[str, ...]) -> tuple[str, ...]:
    """Limit `names` to SECRETS_MAX entries, replacing the overflow with a digest of the list."""
    if len(names) <= SECRETS_MAX:
        return names
    digest = hashlib.sha256(cbor.dumps(list(names))).hexdigest()
    return (*names[: SECRETS_MAX - 1], f"{len(names)} in all, sha256:{digest}")


PENDING_PER_AGENT_MAX: Final = 8  # additional requests are queued
DECISIONS_PER_AGENT_MAX: Final = 1_000  # likewise; a waiting decision needs no process
PAUSE_MS: Final = 2_000  # backoff after the first denial; doubles with each denial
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
    """One operator's vote on an approval request. `operator` is the voter's DID."""

    operator: str
    approves: bool
    at_ms: int
    note: ShortText = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "note", bounded(self.note))


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval(Record):
    """An approval request, with its votes and state.

    Attributes:
        shown: The canonical request, as displayed to the user. If an earlier release truncated it,
            it cannot be approved, because no one can review it in full.
        request_bytes: The untruncated length of the request.
        changed_ms: The time of the latest change.
        why: The reason for a withdrawal, or a pending request's warning. Records from release 0.3
            have no `objection`, `always` or `is_public`, and keep all explanations in this field.
        objection: Why the data that the task has read makes approval necessary, or None.
        always: What the "always allow" rule covers, if the user created one when answering.
        is_public: The task has read no private data, so notifications may quote the request.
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
        """The risk tier and score of the action that needs approval."""
        return Risk.of(self.judged)

    @property
    def logged_summary(self) -> str:
        """The summary for logs, which cannot be erased, and so omit a decision's text."""
        return DECISION if self.subject.is_decision else self.summary

    @property
    def is_cut(self) -> bool:
        """Whether the stored request is truncated."""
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
            case ApprovalState.USED if self.subject.is_decision:  # closed by its last vote
                return Approved(self.id)
            case ApprovalState.USED:
                return ApprovalDenied("the approval was already used")
            case _:
                assert_never(self.state)

    def at(self, now_ms: int) -> Self:
        """Return this request as of `now_ms`: expired, if it is still open and its time is up."""
        if not self.is_open or now_ms < self.expires_ms:
            return self
        return self._with_state(ApprovalState.EXPIRED, now_ms)

    def voted(
        self, operator: str, *, approves: bool, subject: bytes, now_ms: int, note: str = ""
    ) -> Self:
        """Return a copy of this approval request with a vote added.

        The caller must check that `operator` may vote. An operator who has approved may still deny.
        `subject` is the hash of the action that the operator was shown.

        Raises:
            ApprovalRefused: The hash does not match, or the vote approves a request that is
                truncated or that this operator has already approved.
            ApprovalClosed: The request is no longer pending.
        """
        self.at(now_ms).check_vote(approves=approves, subject=subject)
        if approves and any(vote.operator == operator for vote in self.votes):
            why = (
                f"approval {self.id}: {operator} has already approved; it needs another "
                "operator's vote"
            )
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
        """Check that an operator can still approve (or, if not `approves`, deny) this request.

        `subject` is the hash of the action that the operator was shown.

        Raises:
            ApprovalRefused: the vote is for another subject, or approves an incomplete request.
            ApprovalClosed: the approval is decided, expired or withdrawn.
        """
        self._check_subject(subject)
        if self.state is not ApprovalState.PENDING:
            raise ApprovalClosed(self.id, state=self.state.value)
        if approves and self.is_cut:
            why = f"approval {self.id} shows only part of its request, so it can only be denied"
            raise ApprovalRefused(why)

    def counting(self, entitled: Callable[[str], bool]) -> Self:
        """Return this approval request with only the votes of operators that `entitled` accepts.

        A request that is no longer pending is returned unchanged.
        """
        votes = tuple(vote for vote in self.votes if entitled(vote.operator))
        return replace(self, votes=votes) if self.state is ApprovalState.PENDING else self

    def used(self, *, subject: bytes, now_ms: int) -> Self:
        """Return the approval marked as used. This can succeed only once.

        Raises:
            ApprovalRefused: The approval is for a different action.
            ApprovalClosed: It is not approved, or is already used, expired or withdrawn.
        """
        self._check_subject(subject)
        state = self.at(now_ms).state
        if state is not ApprovalState.APPROVED:
            raise ApprovalClosed(self.id, state=state.value)
        return self._with_state(ApprovalState.USED, now_ms)

    def withdrawn(self, why: str, *, now_ms: int) -> Self:
        """Return this request marked as withdrawn, or unchanged if it is no longer open."""
        if not self.is_open:
            return self
        return replace(self._with_state(ApprovalState.WITHDRAWN, now_ms), why=bounded(why))

    def without_content(self) -> Self:
        """Return this closed request without its values. Any release reads it as truncated."""
        return replace(self, shown=b"", summary="(erased)", target="", objection=None)

    def _check_subject(self, subject: bytes) -> None:
        if subject != self.subject.hash:
            raise ApprovalRefused(f"approval {self.id} is for a different action")

    def _with_state(self, state: ApprovalState, now_ms: int) -> Self:
        return replace(self, state=state, changed_ms=max(now_ms, self.changed_ms))

    def check(self) -> None:
        if not ID_PATTERN.fullmatch(self.id):
            raise MalformedApproval("the id must be apr- followed by 16 hex digits")
        is_whole = self.request_bytes == len(self.shown)
        if self.request_bytes < len(self.shown):
            raise MalformedApproval("the displayed request is longer than its declared size")
        if is_whole and digest_of(self.shown) != self.subject.request_hash:
            raise MalformedApproval("the displayed request does not match the subject's hash")
        if self.asked_ms >= self.expires_ms:
            raise MalformedApproval("the request expires before it was made")
        if len({vote.operator for vote in self.votes}) != len(self.votes):
            raise MalformedApproval("an operator voted twice")
        if self.state is ApprovalState.DENIED and (not self.votes or self.votes[-1].approves):
            raise MalformedApproval("the request is marked as denied, but has no denying vote")
        if self.state in {ApprovalState.APPROVED, ApprovalState.USED} and (
            len(self.votes) < self.quorum or not all(vote.approves for vote in self.votes)
        ):
            raise MalformedApproval(
                "the request is marked as approved, but has too few approving votes"
            )


def question_limit(*, denied_ms: Sequence[int], now_ms: int) -> str | None:
    """Return why an agent must back off before requesting another approval, or None.

    Args:
        denied_ms: When the agent's requests for this capability were denied, since one was last
            approved.
        now_ms: The current time, from a clock that never goes backward.
    """
    recent = [at_ms for at_ms in denied_ms if now_ms - at_ms < MEMORY_MS]
    if recent:
        pause_ms = min(PAUSE_MS << min(len(recent) - 1, 16), PAUSE_MS_MAX)
        left_ms = max(recent) + pause_ms - now_ms
        if left_ms > 0:
            return f"denied {len(recent)} times; ask again in {-(-left_ms // 1_000)} s"
    return None
