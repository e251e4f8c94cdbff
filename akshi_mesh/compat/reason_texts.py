"""Read reasons that arrive as text. No other module reads a sentence of the node.

A reason is a code with values, and its sentence is made from it. Only the sentence is there in a
stored task or audit record, in the failure that an agent or a peer reports, and in an approval of
release 0.3. A node of that release also reads the sentence of our approvals. So the spellings here
are formats: when the words for people change, the old ones stay here.
"""

import json
import re
from dataclasses import replace
from typing import Final, Literal

from sandbox.errors import MissingRight
from sandbox.rules import destinations
from sandbox.rules.approvals import WHY_BYTES_MAX, Approval, ApprovalState, bounded
from sandbox.rules.objections import Objection
from sandbox.rules.remedies import BUDGET, MissingTrust
from sync.tasks.states import WaitReason

_ALWAYS: Final = "always: "
_READ: Final = "it has read "
_OUTSIDE: Final = "what others wrote"
_PRIVATE: Final = "private data"
_WANTS: Final = "; now it wants to "
_LIST_CHARS_MAX: Final = 200
_STORES: Final = re.compile(r"; the label stays with its ([a-z ]{1,40}) until: ")

NO_MODEL_NOTE: Final = "'inference' is granted without [[router.routes]]"  # in `warnings`
_NO_MODEL: Final = "no [router] is configured"

_END_CHARS_MAX: Final = 2_000  # the end of a traceback
_NO_CAPABILITY: Final = re.compile(
    r"agent (\S{1,64}) has no capability (\w{1,32})\b"
    r"(?: \(for ((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300})\))?",
    re.ASCII,
)
_NO_BUDGET: Final = "no_budget_configured: the agent has no [agents.spend]"
_NOT_LISTED: Final = re.compile(
    r"((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300}) is not in \[agents\.(peers|endpoints|filesystem)\]"
    r" allowed of agent ([\w.-]{1,64})",
    re.ASCII,
)
_LISTS: Final = {"peers": "a2a", "endpoints": "http_fetch", "filesystem": "filesystem"}
_CAP_OPTION: Final = re.compile(r"--cap '?(\w{1,32}(?::[\w.:/-]{1,300})?)'?(?:\s|$)", re.ASCII)
_FLEET_LINE: Final = re.compile(
    r" here; \S{1,16} trust add ((?:did:key:)?\w[\w.-]{0,63}"
    r" --tag (?:[a-z0-9][a-z0-9_-]{0,31}|'\*')) ",
    re.ASCII,
)

PoolEnd = Literal["no-member", "home-gone", "no-right", "no-agent"]
_POOL_ENDS: Final[dict[str, PoolEnd]] = {
    "no node has the tag ": "no-member",
    "its conversation is with ": "home-gone",
    " without the right a2a:": "no-right",
    " without an agent ": "no-agent",
}


# --- approvals ------------------------------------------------------------------------------------


def always_in(why: str) -> str:
    """Return the scope in the `why` of an approval that came with a rule, or an empty text."""
    return why.removeprefix(_ALWAYS) if why.startswith(_ALWAYS) else ""


def with_reason_fields(approval: Approval) -> Approval:
    """Return `approval` with the fields that release 0.3 has only in its `why`."""
    why = approval.why
    if approval.objection or approval.always or approval.state is ApprovalState.WITHDRAWN:
        return approval
    if why.startswith(_READ):
        return replace(approval, objection=_objection_in(approval))
    return replace(approval, always=always_in(why)) if why else approval


def without_reason_fields(approval: Approval) -> Approval:
    """Return `approval` as a node of release 0.3 or older reads it."""
    why = approval.why
    if approval.state is not ApprovalState.WITHDRAWN:
        if approval.always:
            why = bounded(_ALWAYS + approval.always)
        elif approval.objection:
            why = _objection_text(approval.objection, approval.subject.agent)
    return replace(approval, why=why, objection=None, always="", is_public=False)


def _objection_in(approval: Approval) -> Objection:
    why = approval.why[:WHY_BYTES_MAX]
    read, _, wish = why.partition(_WANTS)
    stores = _STORES.search(wish)
    outside = _list_after(_OUTSIDE, read)
    # Long lists were cut, so the sentence may lack the sources of the private data.
    private = _list_after(_PRIVATE, read) or (() if wish.startswith("act at ") else ("others",))
    return Objection(
        outside=outside,
        private=private,
        is_steered=not private,
        place="".join(wish.split(" ")[2:3]).removesuffix(";"),
        values=_values_of(approval),
        is_reading=any(one.field == "mcp.reads" for one in approval.judged),
        stores=tuple(stores[1].split(" and ")) if stores else (),
    )


def _list_after(kind: str, read: str) -> tuple[str, ...]:
    listed = read.partition(f"{kind} (")[2].partition(f") and {_PRIVATE} (")[0]
    return tuple(listed.removesuffix(")").split(", ")) if listed else ()


def _values_of(approval: Approval) -> tuple[str, ...]:
    """Return the values of a tool's call. One that cannot be read gets no rule."""
    if approval.subject.function != "mcp.call-tool":
        return ()
    try:
        values, _ = destinations.split(json.loads(json.loads(approval.shown)[3]))
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        return (destinations.ANY,)
    return tuple(dict.fromkeys(values))


def _objection_text(objection: Objection, agent: str) -> str:
    def shown(*texts: str) -> str:
        text = ", ".join(texts)
        return text if len(text) <= _LIST_CHARS_MAX else f"{text[: _LIST_CHARS_MAX - 1]}…"

    kinds = ((_OUTSIDE, objection.outside), (_PRIVATE, objection.private))
    read = " and ".join(f"{kind} ({shown(*sources)})" for kind, sources in kinds if sources)
    wish = f"{'send to' if objection.private else 'act at'} {shown(objection.place)}"
    if objection.values:
        wish += f" ({shown(*objection.values)})"
    if stores := " and ".join(objection.stores):
        wish += f"; the label stays with its {stores} until: "
        wish += f"akshi-node agents labels {agent} --clear"
    return f"{_READ}{read}{_WANTS}{wish}".encode()[:WHY_BYTES_MAX].decode(errors="ignore")


# --- refused calls --------------------------------------------------------------------------------


def is_missing_model(why: str) -> bool:
    """Return whether a prompt was refused because the node has no model."""
    return why.startswith(_NO_MODEL)


def missing_right_in(why: str, agent: str) -> MissingRight | None:
    """Return the right of `agent` that a refusal at the end of `why` names, or None."""
    why = why[-_END_CHARS_MAX:]
    if (found := _NO_CAPABILITY.search(why)) and found[1] == agent:
        return MissingRight(agent, found[2], found[3] or "")
    if " is not in [agents." in why and (found := _NOT_LISTED.search(why)) and found[3] == agent:
        return MissingRight(agent, _LISTS[found[2]], found[1], found[2])
    return MissingRight(agent, "spend", section=BUDGET) if _NO_BUDGET in why else None


def missing_trust_in(why: str, sender: str) -> MissingTrust | None:
    """Return what `sender` lacks by a refusal at the end of `why`, or None."""
    _, found, rest = why[-_END_CHARS_MAX:].partition(f" here; akshi-node trust add {sender} ")
    if not found:
        return None
    alone = rest.partition(" (for this call alone: ")[2].partition(")")[0]
    return MissingTrust(
        caps=tuple(_CAP_OPTION.findall(rest.partition(" (")[0])),
        # A value that cannot be read must not make room for the wider ones.
        caps_of_call=tuple(_CAP_OPTION.findall(alone)) or (("",) if alone else ()),
        lacks_agent=rest.startswith("--allow "),
        lacks_money="--spend " in rest,
    )


def fleet_line_in(why: str) -> str:
    """Return the fleet and the tag by which a refusal names a member, as for `trust add`."""
    found = _FLEET_LINE.search(why[-_END_CHARS_MAX:])
    return found[1] if found else ""


# --- tasks ----------------------------------------------------------------------------------------


def pool_end_in(why: str) -> PoolEnd | None:
    """Return why a stored task of a pool has ended without a member, or None."""
    return next((end for text, end in _POOL_ENDS.items() if text in why), None)


def is_subtask_wait(why: str) -> bool:
    """Return whether a task that a node of release 0.3 describes waits for a subtask's approval."""
    return why.startswith(WaitReason.SUBTASK)
