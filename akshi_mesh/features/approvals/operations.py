"""Operations to list and answer agents' approval requests."""

import base64
import re
from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.shapes import Done
from sync.tasks.states import WaitReason

if TYPE_CHECKING:
    from akshi_mesh.features.approvals.service import ApprovalService

ANSWERS_MAX = 1_024  # answers in one request
ATTEND_S = 30  # how long one `attend` call lasts

Decision = Literal["approve", "deny"]
_BASE64: Final = re.compile(r"[A-Za-z0-9+/_\s-]{11,}(?:==?\s*)?")  # 8 bytes or more; may be wrapped


class VoteInfo(TypedDict):
    """The vote of one operator."""

    operator: str
    name: str
    decision: Decision
    note: str
    at_ms: int


class ObjectionInfo(TypedDict):
    """Why a task's label requires approval for a call.

    `outside` lists the untrusted sources that the task read, and `is_steered` is true if they alone
    require approval. `private` lists the private sources whose data could be sent to `place`.
    `values` holds the first tool arguments that may be destinations. `is_reading` is true for a GET
    or a read-only tool. `stores` lists the agent's stores that pass their label to every task that
    reads them. `has_link` is true if a text argument contains a link that the user did not type.
    """

    outside: list[str]
    private: list[str]
    is_steered: bool
    place: str
    values: list[str]
    is_reading: bool
    has_link: bool
    stores: list[str]


class ApprovalInfo(TypedDict):
    """An approval request. Answers are bound to `hash`, which covers `agent` through `payee`.

    `node` is the requesting node's DID, and `name` is its display name. `request` is the canonical
    request, and `request_sha256` is its hash. If `is_cut` is true, the request is truncated and can
    only be denied.

    `names` maps the DIDs of the originator and target node to their local names. `client` is the
    API client that sent the task, or empty. `chain` is the task's delegation chain, whose first
    `claimed_hops` entries are a peer's unverified claims.

    `answer` is this node's vote: null, ``approve`` or ``deny``. `answer_state` is empty, ``waits
    for the link``, ``counted``, or the reason why the vote was rejected.

    `why` is human-readable. Programs should use `objection`, which is null unless labels caused the
    request, and `always`, the scope of any rule written with the answer. `is_public` is true if the
    task is known not to have read private data.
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
    body_sha256: str
    secrets: list[str]
    originator: str
    names: NotRequired[dict[str, str]]
    client: str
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
    """The result of one answer: `ok`, or `why` it did not count."""

    id: str
    ok: bool
    state: str
    why: str


@dataclass(frozen=True, slots=True)
class AlwaysRule:
    """A rule that lets an agent act without approval.

    It replaces the line `before` with `after`.

    `scope` is the kind of call allowed, such as one tool. `asks_from` is the lowest risk tier at
    which other calls still need approval, or ``never``.

    A label rule adds `lines`, and its `kind` is ``destination``, ``folder`` or ``tool``. For
    display, `title` says what it covers, `free` lists the unrestricted arguments, and `gives_up`
    describes the risk.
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


operations = Operations("approvals")


@operations.reads(for_clients=True)
async def list_(
    approvals: "ApprovalService",
    *,
    state: Literal["pending", "all"] | None = None,
    agent: str | None = None,
    capability: str | None = None,
) -> list[ApprovalInfo]:
    """List approval requests in order of expiry. Includes closed requests if `state` is all."""
    return [
        info
        for info in await approvals.views.infos(closed=state == "all")
        if (state == "all" or info["state"] == "pending")
        and agent in (None, info["agent"])
        and capability in (None, info["capability"])
    ]


@operations.reads()
async def show(approvals: "ApprovalService", id: str) -> ApprovalInfo:
    """Show an approval request, by id or a prefix of at least 4 digits.

    Example: akshi-node approvals show apr-3f0c
    """
    return approvals.views.find(id)


@operations.changes(for_clients=True, urgent=True)
async def answer(
    approvals: "ApprovalService",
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
    name if an API client answers.
    """
    if caller.client is not None:
        note = f"by {caller.client}: {note}" if note else f"by {caller.client}"
    if len(ids) != len(hashes) or not 0 < len(ids) <= ANSWERS_MAX:
        raise BadRequest(f"expected 1 to {ANSWERS_MAX} ids and the hash of each approval request")
    return approvals.views.answer(
        ids, hashes, approves=decision == "approve", note=note or "", is_owner=caller.client is None
    )


@operations.reads()
async def rule(approvals: "ApprovalService", id: str) -> AlwaysRule:
    """Show the default rule that `always` would add to the requesting node's runtime.toml."""
    return await approvals.rule_for(id)


@operations.reads()
async def choices(approvals: "ApprovalService", id: str) -> list[AlwaysRule]:
    """List the rules that `always` can write for a request, narrowest first."""
    return await approvals.choices_for(id)


@operations.reads()
async def attend(approvals: "ApprovalService", task_id: bytes) -> Done:
    """Report that a user is watching a task, which delays its notifications by up to a minute."""
    approvals.attention.attend(task_id)
    return {"note": f"the task counts as watched for {ATTEND_S} s"}


@operations.changes()
async def always(
    approvals: "ApprovalService", id: str, *, hash: bytes, after: str, note: str | None = None
) -> AlwaysRule:
    """Write an allow rule and approve the request. The rule takes effect at the next `reload`.

    `hash` and `after` identify the request and the rule that the user saw. The rule must come from
    `rule` or `choices`.
    """
    return await approvals.always(id, hash, after=after, note=note or "")


@operations.streams()
async def watch(approvals: "ApprovalService", *, after: str = "") -> AsyncIterator[ApprovalChange]:
    """Stream the pending approval requests, followed by every change."""
    if after and not (after.isascii() and after.isdigit()):
        raise BadRequest(
            "could not follow the approval requests: 'after' must be the cursor of an "
            "earlier change"
        )
    return approvals.watch(int(after) if after else None)


def is_about(
    info: ApprovalInfo, task_ids: Collection[str], *, why: str, wait_reason: str | None = None
) -> bool:
    """Return whether one of `task_ids` may be waiting for the approval request `info`.

    Only the remote node knows the ids of its subtasks. So while a task waits for a subtask, any
    request made on this node's behalf through other agents matches. Pass the task's `wait_reason`;
    its `why` text is only a fallback.
    """
    is_for_us = bool(info["chain"]) and info.get("names", {}).get(info["originator"]) == "self"
    if info["task_id"] in task_ids or not is_for_us:
        return info["task_id"] in task_ids
    if wait_reason is not None:
        return wait_reason == WaitReason.SUBTASK.name.lower()
    from akshi_mesh.compat.reason_texts import is_subtask_wait  # only for 0.3 nodes

    return is_subtask_wait(why)


def is_always(info: ApprovalInfo) -> bool:
    """Return whether a request was answered with `always`. If so, its `why` contains the scope."""
    if info["state"] not in {"approved", "used"}:
        return False
    if "always" in info:
        return bool(info["always"])
    from akshi_mesh.compat.reason_texts import always_in  # only for 0.3 nodes

    return bool(always_in(info["why"]))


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
