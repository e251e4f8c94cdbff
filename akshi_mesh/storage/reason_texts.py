"""Parse reasons that are stored or transmitted only as text.

A reason is normally a code with fields, from which a message is formatted. However, stored tasks,
audit records, and failures reported by agents or peers carry only the message.

The phrases here are therefore data formats. If a message is reworded, its old form must still be
recognized. All parsing of stored reasons belongs in this module.
"""

import re
from typing import Final, Literal

from sandbox.errors import MissingRight
from sandbox.rules.remedies import BUDGET, MissingTrust
from sync.tasks.messages import INTERRUPTED_CALL

_NO_MODEL: Final = "no [router] is configured"

_END_CHARS_MAX: Final = 2_000  # the end of a traceback
_NO_CAPABILITY: Final = re.compile(
    r"agent (\S{1,64}) has no capability (\w{1,32})\b"
    r"(?: \(for ((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300})\))?",
    re.ASCII,
)
_NO_BUDGET: Final = "no_budget_configured: the agent has no [agents.spend]"
_NOT_LISTED: Final = re.compile(
    r"((?:[A-Z]{3,7} )?[\w.:/@\[\]-]{1,300}) is not in \[agents\."
    r"(peers|endpoints|filesystem|journals)\] (allowed|writable) of agent ([\w.-]{1,64})",
    re.ASCII,
)
_LISTS: Final = {
    "peers": "a2a",
    "endpoints": "http_fetch",
    "filesystem": "filesystem",
    "journals": "journal",
}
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


# --- refused calls --------------------------------------------------------------------------------


def is_missing_model(why: str) -> bool:
    """Return whether the error text `why` says that the node has no language model."""
    return why.startswith(_NO_MODEL)


def missing_right_in(why: str, agent: str) -> MissingRight | None:
    """Return the permission that `agent` is missing according to the error text `why`, or None."""
    why = why[-_END_CHARS_MAX:]
    if (found := _NO_CAPABILITY.search(why)) and found[1] == agent:
        return MissingRight(agent, found[2], found[3] or "")
    if " is not in [agents." in why and (found := _NOT_LISTED.search(why)) and found[4] == agent:
        return MissingRight(agent, _LISTS[found[2]], found[1], found[2], found[3])
    return MissingRight(agent, "spend", section=BUDGET) if _NO_BUDGET in why else None


def missing_trust_in(why: str, sender: str) -> MissingTrust | None:
    """Parse the error text `why` into the permissions that a task's `sender` was missing.

    Return None if the text describes another kind of error.
    """
    _, found, rest = why[-_END_CHARS_MAX:].partition(f" here; akshi-node trust add {sender} ")
    if not found:
        return None
    alone = rest.partition(" (for this call alone: ")[2].partition(")")[0]
    return MissingTrust(
        caps=tuple(_CAP_OPTION.findall(rest.partition(" (")[0])),
        # An unparsable value must not fall back to the broader capabilities.
        caps_of_call=tuple(_CAP_OPTION.findall(alone)) or (("",) if alone else ()),
        lacks_agent=rest.startswith("--allow "),
        lacks_money="--budget " in rest or "--spend " in rest,  # texts up to 0.11 say --spend
    )


def missing_scope_in(why: str, sender: str) -> tuple[str, ...]:
    """Parse the error text `why` into the capabilities that `sender` left out of a task's scope."""
    rest = why[-_END_CHARS_MAX:].partition(f"the task of {sender} may not use ")[2]
    refused, found, remedy = rest.partition(" here")
    if not found or (remedy.startswith("; on ") and not remedy.startswith(f"; on {sender}:")):
        return ()  # another kind of error, or a node on the way narrowed the scope
    caps = _CAP_OPTION.findall(remedy.partition(" (")[0])
    return tuple(caps) or (refused.replace(" for ", ":", 1),)


def fleet_line_in(why: str) -> str:
    """Return `FLEET --tag TAG` from the `trust add` command that the error text `why` suggests.

    Return "" if the text suggests no such command.
    """
    found = _FLEET_LINE.search(why[-_END_CHARS_MAX:])
    return found[1] if found else ""


# --- tasks ----------------------------------------------------------------------------------------


def pool_end_in(why: str) -> PoolEnd | None:
    """Parse the error text `why` into the reason that no node in a pool took a task.

    Return None if the text is not recognized.
    """
    return next((end for text, end in _POOL_ENDS.items() if text in why), None)


def is_interrupted_call(reason: str) -> bool:
    """Return whether a task failed on an interrupted call. Release 0.9 reports it only as text."""
    return INTERRUPTED_CALL in reason
