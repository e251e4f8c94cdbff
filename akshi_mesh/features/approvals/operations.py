"""Ask a node which questions of agents wait for a person, and answer them."""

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
ATTEND_S = 30  # for which one call of `attend` counts

Decision = Literal["approve", "deny"]
_BASE64: Final = re.compile(r"[A-Za-z0-9+/_\s-]{11,}(?:==?\s*)?")  # 8 bytes or more, also in lines


class VoteInfo(TypedDict):
    """The vote of one operator."""

    operator: str
    name: str
    decision: Decision
    note: str
    at_ms: int


class ObjectionInfo(TypedDict):
    """Why the label of a task makes a call ask.

    `outside` has the sources that others may have written; `is_steered` is true if they alone
    would make it ask. `private` has the sources whose data it may carry to `place`. `values` are
    the first arguments of a tool that may be destinations. `is_reading` is true for a GET or a
    reading tool. The agent's `stores` give their label to each task that reads them. `has_link`
    is true if a text of the tool has a link that the person has not typed.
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
    """One question. An answer is bound to `hash`, which covers the fields from `agent` to `payee`.

    `node` is the DID of the asking node, and `name` its name for people. `request` is the canonical
    request, and `request_sha256` its hash. If `is_cut` is true, only the start of the request is
    there, and the question can only be denied.
    `names` has, by DID, what this node calls the originator and the node of the target.
    `client` is the program with a token that sent the task to this node, or empty.
    `chain` is the way of the task; the first `claimed_hops` of it are only what a peer says.
    `answer` is the answer of this node: null, ``approve`` or ``deny``. `answer_state` is empty,
    ``waits for the link``, ``counted``, or the reason why the answer did not count.
    `why` is for people. Programs read `objection`, which is null unless a label asks, and `always`,
    the scope of a rule that came with an answer. `is_public` is true if the task is known to have
    read no private data.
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
    """A rule that lets an agent act without asking; `after` takes the place of the line `before`.

    `scope` is the kind of call that it allows, such as one tool. For all other calls, `asks_from`
    is the tier from which on the agent still asks, or ``never``.
    A rule of labels adds `lines`, and has a `kind`: ``destination``, ``folder`` or ``tool``. For
    people, `title` says where it holds, `free` which arguments may be anything, and `gives_up`
    what it costs.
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
    """A question that is new or has changed."""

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
    """List approval requests, the next to expire first; closed ones too if `state` is all."""
    return [
        info
        for info in await approvals.views.infos(closed=state == "all")
        if (state == "all" or info["state"] == "pending")
        and agent in (None, info["agent"])
        and capability in (None, info["capability"])
    ]


@operations.reads()
async def show(approvals: "ApprovalService", id: str) -> ApprovalInfo:
    """Show one request, by its id, or by apr- and its first 4 digits.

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
    """Approve or deny approval requests as the operator of this node.

    `ids` are as for `show`. An answer counts only for what was shown: `hashes` has one for each id.
    The agent reads the `note`, and the audit log has it. It names a program that answers.
    """
    if caller.client is not None:
        note = f"by {caller.client}: {note}" if note else f"by {caller.client}"
    if len(ids) != len(hashes) or not 0 < len(ids) <= ANSWERS_MAX:
        raise BadRequest(f"expected 1 to {ANSWERS_MAX} ids and the hash of each")
    return approvals.views.answer(
        ids, hashes, approves=decision == "approve", note=note or "", is_owner=caller.client is None
    )


@operations.reads()
async def rule(approvals: "ApprovalService", id: str) -> AlwaysRule:
    """Show the rule that `always` would write into runtime.toml of the node that asks."""
    return await approvals.rule_for(id)


@operations.reads()
async def choices(approvals: "ApprovalService", id: str) -> list[AlwaysRule]:
    """List the rules among which a person can choose for `always`, the narrowest first."""
    return await approvals.choices_for(id)


@operations.reads()
async def attend(approvals: "ApprovalService", task_id: bytes) -> Done:
    """Say that a person follows a task in a chat; notifications of its requests wait a minute."""
    approvals.attention.attend(task_id)
    return {"note": f"this counts for {ATTEND_S} s"}


@operations.changes()
async def always(
    approvals: "ApprovalService", id: str, *, hash: bytes, after: str, note: str | None = None
) -> AlwaysRule:
    """Write the rule, and approve the request. The rule counts after the next `reload`.

    `hash` and `after` are those of the question and the rule that a person has seen: that of
    `rule`, or one of `choices`.
    """
    return await approvals.always(id, hash, after=after, note=note or "")


@operations.streams()
async def watch(approvals: "ApprovalService", *, after: str = "") -> AsyncIterator[ApprovalChange]:
    """Return what waits now, then each approval request whenever it changes."""
    if after and not (after.isascii() and after.isdigit()):
        raise BadRequest("'after' expects the cursor of a change")
    return approvals.watch(int(after) if after else None)


def is_about(
    info: ApprovalInfo, task_ids: Collection[str], *, why: str, wait_reason: str | None = None
) -> bool:
    """Return True if one of our tasks, which waits because of `why`, may wait for this question.

    Only the other node knows the ids of the subtasks there. So while a task waits for a subtask,
    each question counts that is asked for this node through other agents. Pass the task's
    `wait_reason`; `why` counts only without it.
    """
    is_for_us = bool(info["chain"]) and info.get("names", {}).get(info["originator"]) == "self"
    if info["task_id"] in task_ids or not is_for_us:
        return info["task_id"] in task_ids
    if wait_reason is not None:
        return wait_reason == WaitReason.SUBTASK.name.lower()
    from akshi_mesh.compat.reason_texts import is_subtask_wait  # only for a node of release 0.3

    return is_subtask_wait(why)


def is_always(info: ApprovalInfo) -> bool:
    """Return whether a question was answered with `always`; then its `why` has the scope."""
    if info["state"] not in {"approved", "used"}:
        return False
    if "always" in info:
        return bool(info["always"])
    from akshi_mesh.compat.reason_texts import always_in  # only for a node of release 0.3

    return bool(always_in(info["why"]))


def decoded(text: str) -> str:
    """Return the readable text that `text` hides in base64, or an empty text.

    Agents write files, pictures, mails and bodies so, and people must see what they approve.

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
    # Pictures and ordinary words decode to text of which half or more is unreadable.
    unreadable = sum(one == "\ufffd" or not (one.isprintable() or one.isspace()) for one in found)
    return found if 4 * unreadable <= len(found) else ""
