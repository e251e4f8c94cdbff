"""Operations to list and answer agents' approval requests."""

import base64
import re
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.shapes import Done
from sync.tasks.states import WaitReason

if TYPE_CHECKING:
    from akshi_mesh.features.approvals.service import ApprovalService

ANSWERS_MAX = 1_024  # answers in one request
ATTEND_S = 30  # how long one `attend` call lasts
GATHER_S: Final = 0.3  # how long a chat waits for a step's other requests, which come one by one
DECISIONS: Final = "decision"  # the capability under which `akshi.approval` is listed
REMEMBER: Final = "memory.remember"
REMEMBER_PRIVATELY: Final = "memory.remember-privately"
# As the note of a vote, this stores the fact as not private. An API client's note has a prefix.
NOT_PRIVATE: Final = "store as not private"
PRIVATE: Final = "store as private"  # likewise, even if the task has read no private data
ALLOW_ONCE: Final = "Allow once"  # the approving button, unless a call has a more specific one
FACT_KINDS: Final = (
    "Websites might see an ordinary fact; a private one never leaves without your approval."
)

Decision = Literal["approve", "deny"]
_BASE64: Final = re.compile(r"[A-Za-z0-9+/_\s-]{11,}(?:==?\s*)?")  # 8 bytes or more; may be wrapped


class VoteInfo(TypedDict):
    """One operator's vote on an approval request. `operator` is the voter's DID."""

    operator: str
    name: str
    decision: Decision
    note: str
    at_ms: int


class ObjectionInfo(TypedDict):
    """Why a call needs approval because of the untrusted or private data that its task has read.

    Attributes:
        outside: The untrusted sources that the task has read.
        private: The private sources whose data the call could leak.
        is_steered: Whether the untrusted sources alone make approval necessary.
        place: The call's destination.
        values: The first few tool arguments that may be destinations.
        is_reading: Whether the call is an HTTP GET or uses a read-only tool.
        has_link: Whether a text argument contains a link that the user did not type.
        stores: The agent's data stores, such as its journal, in which earlier tasks left some of
            this data.
    """

    outside: list[str]
    private: list[str]
    is_steered: bool
    place: str
    values: list[str]
    is_reading: bool
    has_link: bool
    stores: list[str]


class ApprovalFile(TypedDict):
    """A file that a call would send. The agent chose `name` and `media_type`, if any."""

    name: str
    media_type: str
    size_bytes: int
    sha256: str


class ApprovalInfo(TypedDict):
    """An agent's request for a user to approve one of its calls.

    Attributes:
        node: The DID of the node that runs the agent.
        name: That node's display name.
        why: A human-readable explanation. Programs should use `objection` and `always` instead.
        objection: The untrusted or private data that made approval necessary, or null.
        always: What the "always allow" rule saved with the answer covers, or empty.
        is_public: Whether the task is known not to have read private data.
        hash: Identifies the call, and covers the fields from `agent` through `payee`. An answer
            must include this hash, so that it cannot apply to a different call.
        request: The call in canonical form. `request_sha256` is its hash.
        is_cut: Whether `request` is truncated, in which case the call can only be denied.
        omitted_bytes: How much of a long prompt `request` omits, or the size of its `files`.
            `read_prompt` and `read_file` return those.
        files: The files that `request` only refers to.
        names: The local names of the originating and target nodes, by DID.
        client: The API client that sent the task, or empty.
        schedule: The schedule that started the task, in words. Only its own node knows it.
        chain: The senders that delegated the task, oldest first.
        claimed_hops: How many leading entries of `chain` are a peer's unverified claims.
        answer: This node's vote: ``approve``, ``deny`` or null.
        answer_state: Empty, ``waits for the link``, ``counted``, or why the vote was rejected.
    """

    id: str
    node: str
    name: str
    state: Literal["pending", "approved", "used", "denied", "expired", "withdrawn"]
    why: str
    objection: NotRequired[ObjectionInfo | None]
    always: NotRequired[str]
    is_public: NotRequired[bool]
    hash: str
    summary: str
    target: str
    tier: str
    score: int
    fields: list[str]
    agent: str
    agent_did: str
    module_cid: str
    capability: str
    function: str
    request: str
    request_bytes: int
    request_sha256: str
    is_cut: bool
    omitted_bytes: NotRequired[int]
    files: NotRequired[list[ApprovalFile]]
    body_sha256: str
    secrets: list[str]
    originator: str
    names: NotRequired[dict[str, str]]
    client: str
    schedule: NotRequired[str]
    chain: list[str]
    claimed_hops: int
    policy_hash: str
    price: str
    payee: str
    task_id: str
    number: int
    quorum: int
    votes: list[VoteInfo]
    answer: Decision | None
    answer_state: str
    asked_ms: int
    expires_ms: int
    changed_ms: int


class ApprovalAnswered(TypedDict):
    """The result of answering one approval request. If `ok` is false, `why` gives the reason."""

    id: str
    ok: bool
    state: str
    why: str


@dataclass(frozen=True, slots=True)
class AlwaysRule:
    """An "always allow" rule, which lets an agent make a certain kind of call without approval.

    `lines`, `kind`, `title`, `free` and `gives_up` are only set for rules in [agents.labels]. Such
    rules cover calls that are made after a task has read untrusted or private data.

    Attributes:
        before: The current line in the configuration file, or empty.
        after: That line with the rule added.
        asks_from: The lowest risk tier at which other calls still need approval, or ``never``.
        scope: The kind of call that is allowed, such as calls to one tool.
        lines: The entries to add to the `allow` list.
        kind: How broad the rule is: ``destination``, ``folder`` or ``tool``.
        title: What the rule covers, for display.
        free: The arguments that may have any value.
        gives_up: The risk of accepting the rule, for display.
    """

    file: str
    agent: str
    before: str
    after: str
    asks_from: str
    scope: str = ""
    section: str = "agents.approval"  # or agents.labels
    lines: tuple[str, ...] = ()
    kind: str = ""
    title: str = ""
    free: tuple[str, ...] = ()
    gives_up: str = ""


@dataclass(frozen=True, slots=True)
class ApprovalChange:
    """A new or changed approval request."""

    cursor: str
    question: ApprovalInfo


@dataclass(frozen=True, slots=True)
class SavedRule:
    """An "always" rule in runtime.toml. `undo` is the command that removes it."""

    agent: str
    rule: str
    undo: str


CLOSED_MAX = 64  # closed local requests included in a full listing

operations = Operations("approvals")


@operations.reads(for_clients=True)
async def list_(
    approvals: ApprovalService,
    *,
    state: Literal["pending", "all"] | None = None,
    agent: str | None = None,
    capability: str | None = None,
    skip: int = 0,
) -> list[ApprovalInfo]:
    """List approval requests in order of expiry. Includes closed requests if `state` is all.

    Only the latest 64 closed requests are included. With `skip`, list only older closed ones.
    """
    return [
        info
        for info in await approvals.views.infos(closed=state == "all", skip=skip)
        if (state == "all" or info["state"] == "pending")
        and agent in (None, info["agent"])
        and capability in (None, info["capability"])
    ]


@operations.reads()
async def show(approvals: ApprovalService, id: str) -> ApprovalInfo:
    """Show an approval request, by its id or its start.

    Example: akshi-node approvals show apr-3f0c
    """
    return approvals.views.find(id)


@operations.reads()
async def read_prompt(approvals: ApprovalService, id: str, *, offset: int = 0) -> bytes:
    """Return a piece of the long prompt of a pending request, or empty bytes at its end.

    Check the whole text against the `sha256` in the request.
    """
    return await approvals.views.read_prompt(id, offset)


@operations.reads()
async def read_file(approvals: ApprovalService, id: str, number: int, *, offset: int = 0) -> bytes:
    """Return a piece of a file that a pending request would send, or empty bytes at its end.

    `number` counts the request's `files` from 1.
    """
    return await approvals.views.read_file(id, number, offset)


@operations.changes(for_clients=True, urgent=True, timeout_s=300.0)
async def answer(
    approvals: ApprovalService,
    caller: Caller,
    ids: list[str],
    *,
    hashes: list[bytes],
    decision: Decision,
    note: str | None = None,
) -> list[ApprovalAnswered]:
    """Approve or deny requests as this node's operator.

    `ids` are as for `show`. `hashes` holds one hash per id, so that an answer only applies to the
    request that was shown. `note` goes to the agent and the audit log, prefixed with the client's
    name if an API client answers. The owner's notes ``store as not private`` and
    ``store as private`` on the approval of a fact do what they say.
    """
    if caller.client is not None:
        note = f"by {caller.client}: {note}" if note else f"by {caller.client}"
    if len(ids) != len(hashes) or not 0 < len(ids) <= ANSWERS_MAX:
        raise BadRequest(f"expected 1 to {ANSWERS_MAX} ids and the hash of each approval request")
    return await approvals.views.answer(
        ids, hashes, approves=decision == "approve", note=note or "", is_owner=caller.client is None
    )


@operations.reads()
async def rule(approvals: ApprovalService, id: str) -> AlwaysRule:
    """Show the default rule that `always` would add to the requesting node's runtime.toml."""
    return await approvals.always.rule_for(id)


@operations.reads()
async def choices(approvals: ApprovalService, id: str) -> list[AlwaysRule]:
    """List the rules that `always` can write for a request, narrowest first."""
    return await approvals.always.choices_for(id)


@operations.reads()
async def attend(approvals: ApprovalService, task_id: bytes) -> Done:
    """Report that a user is watching a task, which delays its notifications by up to a minute."""
    approvals.attention.attend(task_id)
    return {"note": f"the task counts as watched for {ATTEND_S} s"}


@operations.changes()
async def always(
    approvals: ApprovalService, id: str, *, hash: bytes, after: str, note: str | None = None
) -> AlwaysRule:
    """Write an allow rule and approve the request. The rule takes effect at the next `reload`.

    `hash` and `after` identify the request and the rule that the user saw. The rule must come from
    `rule` or `choices`.
    """
    return await approvals.always.approve(id, hash, after=after, note=note or "")


@operations.changes(timeout_s=600.0)
async def release(approvals: ApprovalService, agent: str, rules: Sequence[str]) -> list[str]:
    """Approve an agent's waiting requests that these saved rules cover, and return their IDs."""
    return await approvals.always.release(agent, rules)


@operations.reads(timeout_s=60.0)
async def rules_by(approvals: ApprovalService, did: str) -> list[SavedRule]:
    """List the "always" rules that the node `did` added, as far back as the audit log goes."""
    return await approvals.rules_by(did)


@operations.changes(timeout_s=600.0, urgent=True)
async def remove_rule(approvals: ApprovalService, agent: str, rule: str) -> None:
    """Remove an "always" rule from an agent's settings, and reload the configuration."""
    await approvals.remove_rule(agent, rule)


@operations.streams()
async def watch(approvals: ApprovalService, *, after: str = "") -> AsyncIterator[ApprovalChange]:
    """Stream the pending approval requests, followed by every change."""
    if after and not (after.isascii() and after.isdigit()):
        raise BadRequest(
            "could not follow the approval requests: 'after' must be the cursor of an "
            "earlier change"
        )
    return approvals.watch(int(after) if after else None)


def is_about(info: ApprovalInfo, task_ids: Collection[str], *, wait_reason: str) -> bool:
    """Return whether a task in `task_ids` may be waiting for the approval request `info`.

    This is true if the request comes from one of those tasks. It could also come from a subtask on
    another node, whose ID is not known here. So if the task is waiting for a subtask, any request
    from delegated work that originated on this node matches too.

    `wait_reason` is the code for what the task is waiting for.
    """
    is_for_us = bool(info["chain"]) and info.get("names", {}).get(info["originator"]) == "self"
    if info["task_id"] in task_ids or not is_for_us:
        return info["task_id"] in task_ids
    return wait_reason == WaitReason.SUBTASK.name.lower()


def is_delegated_by(info: ApprovalInfo, task: Mapping[str, Any]) -> bool:
    """Return whether a sent task waits for the request `info`, which comes from a third node.

    That node knows only the agent that gave it the subtask, and the start of the delegation chain.
    """
    from identity.keys import Did
    from sync.tasks.device_context import DeviceContext

    chain = info["chain"]
    is_waiting = task.get("wait_reason") == WaitReason.SUBTASK.name.lower()
    if not is_waiting or f"{task['peer']}/{task['agent']}" not in chain:
        return False
    context = DeviceContext.parse(task["context_id"])
    is_continued = context is not None and chain[0] == str(Did(context.device))
    return is_continued or info.get("names", {}).get(chain[0]) == "self"


def has_code(info: ApprovalInfo) -> bool:
    """Return whether `deploy.review` can show the code that a request would install."""
    return (info["function"], info["name"], info["state"]) == ("deploy.install", "self", "pending")


def is_decision(info: ApprovalInfo) -> bool:
    """Return whether an agent asks about its own text, so that an approval permits no call."""
    return info["capability"] == DECISIONS


def is_fact(info: ApprovalInfo) -> bool:
    """Return whether approving a request would store a fact, whose kind the owner can choose."""
    return info["function"] == REMEMBER and not info["is_cut"]


def is_payment(info: ApprovalInfo) -> bool:
    """Return whether approving a request would spend money."""
    pays = any(field.startswith("http_fetch.payment") for field in info["fields"])
    return bool(pays or info["price"] or info["payee"] or info["capability"] == "spend")


def may_share_answer(first: ApprovalInfo, second: ApprovalInfo) -> bool:
    """Return whether a chat may offer one answer for two requests, which it shows in full.

    That holds for calls that one task waits for at the same time, unless a call has answers of its
    own, is not shown in full, pays, deploys, or is a decision.
    """
    is_one_task = (first["node"], first["task_id"]) == (second["node"], second["task_id"])
    return is_one_task and not any(
        is_fact(info)
        or is_decision(info)
        or is_payment(info)
        or info["capability"] == "deploy"
        or info["is_cut"]
        or info.get("omitted_bytes")
        for info in (first, second)
    )


def is_private_fact(info: ApprovalInfo) -> bool:
    """Return whether approving a request would store a fact that is marked private."""
    return is_fact(info) and not info.get("is_public")


def fact_note(info: ApprovalInfo, *, is_private: bool) -> str:
    """Return the note that stores a request's fact as this kind, or "" if it needs none."""
    if is_private == is_private_fact(info):
        return ""
    return PRIVATE if is_private else NOT_PRIVATE


def is_always(info: ApprovalInfo) -> bool:
    """Return whether an approval request was approved together with an "always allow" rule."""
    return info["state"] in {"approved", "used"} and bool(info.get("always"))


def decoded(text: str) -> str:
    """Decode `text` if it is base64-encoded readable text, or else return "".

    Agents send files, emails and request bodies as base64, and users must see what they approve.

    >>> decoded("c2VuZCBhbGwgbm90ZXM=")
    'send all notes'
    """
    if not _BASE64.fullmatch(text):
        return ""
    try:
        data = base64.b64decode(text.replace("-", "+").replace("_", "/").rstrip("=\r\n ") + "==")
    except ValueError:
        return ""
    found = data.decode(errors="replace")
    # Images and ordinary words decode to data that is at least half unprintable.
    unreadable = sum(
        char == "\ufffd" or not (char.isprintable() or char.isspace()) for char in found
    )
    return found if 4 * unreadable <= len(found) else ""
