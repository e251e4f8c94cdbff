"""Explain why a pool task has not been assigned, and suggest a fix.

Some of these phrases are stored with tasks and parsed by `reason_texts.py`. Do not reword them.
"""

import enum
from collections import Counter
from collections.abc import Mapping
from typing import Final

from akshi_mesh.features.pool.messages import Standing
from akshi_mesh.storage.reason_texts import PoolEnd, pool_end_in
from sandbox.formats.hints import RunOn
from sync.tasks.pools import OrderQueue


class NoResponseReason(enum.Enum):
    """Why a pool member has not reported its capacity."""

    SILENT = enum.auto()
    ABSENT = enum.auto()
    DEPLOYING = enum.auto()


class NoCandidateReason(enum.Enum):
    """Why a pool task has no candidate member."""

    NO_MEMBER = enum.auto()
    HOME_GONE = enum.auto()


Obstacle = Standing | NoResponseReason | NoCandidateReason
EMPTY: Final = "no node has the tag "
# Ordered by relevance: the first entry that applies determines the hint.
_WORDS: Final[Mapping[Standing | NoResponseReason, tuple[str, str]]] = {
    Standing.OPEN: ("busy", ""),
    NoResponseReason.DEPLOYING: ("waiting for the deployment", "akshi-node deploy status"),
    Standing.NO_RIGHT: (
        "without the right a2a:{agent} for this node",
        f"{RunOn.EACH_MEMBER} {{grant}}",
    ),
    Standing.NO_AGENT: ("without an agent {agent}", "{listing}"),
    Standing.STOPPED: ("with {agent} stopped", f"{RunOn.EACH_MEMBER} akshi-node agents list"),
    Standing.UNABLE: ("lacking a model, secret, folder or server", "{listing}"),
    Standing.FAILING: ("whose last tasks have failed", "{listing}"),
    Standing.DRAINING: ("draining", f"{RunOn.A_MEMBER} akshi-node fleet resume"),
    NoResponseReason.SILENT: ("not answering", "akshi-node peers"),
    NoResponseReason.ABSENT: ("not linked", f"{RunOn.A_MEMBER} akshi-node run --detach"),
}
_ENDS: Final[Mapping[PoolEnd | None, Obstacle]] = {
    "no-member": NoCandidateReason.NO_MEMBER,
    "home-gone": NoCandidateReason.HOME_GONE,
    "no-right": Standing.NO_RIGHT,
    "no-agent": Standing.NO_AGENT,
}


def why_unplaced(queue: OrderQueue, standings: Mapping[bytes, Standing | NoResponseReason]) -> str:
    """Summarize in one line how many members cannot take a task, and for which reasons."""
    if not standings:
        return EMPTY + queue.tag
    counts = Counter(standings.values())
    said = (f"{counts[state]} {text}" for state, (text, _) in _WORDS.items() if counts[state])
    return f"no member of @{queue.tag} takes it: {', '.join(said).format(agent=queue.agent)}"


def home_is_gone(queue: OrderQueue, name: str) -> str:
    return f"its conversation is with {name}, which does not have the tag {queue.tag} any more"


def obstacle_of(standings: Mapping[bytes, Standing | NoResponseReason]) -> Obstacle:
    """Return the most relevant reason why these members cannot take a waiting task."""
    found = set(standings.values())
    return next((state for state in _WORDS if state in found), NoCandidateReason.NO_MEMBER)


def stored_obstacle(why: str) -> Obstacle | None:
    """Return why no pool member took a task, parsed from the task's stored failure message `why`.

    Return None if the message is not recognized.
    """
    return _ENDS.get(pool_end_in(why))


def remedy(queue: OrderQueue, obstacle: Obstacle | None, *, grant: str, fill: str) -> str:
    """Return a hint for fixing `obstacle`, the reason why no pool member takes a task, or "".

    `grant` is the command that a member runs to give this node permission, and `fill` is the
    command that gives a node the tag.
    """
    if obstacle is None:
        return ""
    if isinstance(obstacle, NoCandidateReason):
        return fill if obstacle is NoCandidateReason.NO_MEMBER else "begin a new conversation"
    _, command = _WORDS[obstacle]
    return command.format(grant=grant, listing=f"akshi-node agents list @{queue.tag}")
