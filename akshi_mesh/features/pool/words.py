"""Say why a task of a pool has no member, and which command helps."""

import enum
from collections import Counter
from collections.abc import Mapping
from typing import Final

from akshi_mesh.compat.reason_texts import PoolEnd, pool_end_in
from akshi_mesh.features.pool.messages import Standing
from sync.tasks.pools import OrderQueue


class NoResponseReason(enum.Enum):
    """The reasons why a member has not said whether it has room."""

    SILENT = enum.auto()
    OLD = enum.auto()
    ABSENT = enum.auto()


class NoCandidateReason(enum.Enum):
    """The reasons why a task has no member to ask."""

    NO_MEMBER = enum.auto()
    HOME_GONE = enum.auto()


Obstacle = Standing | NoResponseReason | NoCandidateReason
EMPTY: Final = "no node has the tag "
# In the order of their use to the reader: the first that applies chooses the remedy.
_WORDS: Final[Mapping[Standing | NoResponseReason, tuple[str, str]]] = {
    Standing.OPEN: ("busy", ""),
    Standing.NO_RIGHT: ("without the right a2a:{agent} for this node", "on each member: {grant}"),
    Standing.NO_AGENT: ("without an agent {agent}", "{listing}"),
    Standing.STOPPED: ("with {agent} stopped", "on each member: akshi-node agents list"),
    Standing.UNABLE: ("lacking a model, secret, folder or server", "{listing}"),
    Standing.FAILING: ("whose last tasks have failed", "{listing}"),
    Standing.DRAINING: ("draining", "on a member: akshi-node fleet resume"),
    NoResponseReason.OLD: (
        "of a release without pools",
        "upgrade the members; see: akshi-node peers",
    ),
    NoResponseReason.SILENT: ("not answering", "akshi-node peers"),
    NoResponseReason.ABSENT: ("not linked", "on a member: akshi-node run"),
}
_ENDS: Final[Mapping[PoolEnd | None, Obstacle]] = {
    "no-member": NoCandidateReason.NO_MEMBER,
    "home-gone": NoCandidateReason.HOME_GONE,
    "no-right": Standing.NO_RIGHT,
    "no-agent": Standing.NO_AGENT,
}


def why_unplaced(queue: OrderQueue, standings: Mapping[bytes, Standing | NoResponseReason]) -> str:
    """Return one line that counts the members by what keeps them from taking a task."""
    if not standings:
        return EMPTY + queue.tag
    counts = Counter(standings.values())
    said = (f"{counts[one]} {text}" for one, (text, _) in _WORDS.items() if counts[one])
    return f"no member of @{queue.tag} takes it: {', '.join(said).format(agent=queue.agent)}"


def home_is_gone(queue: OrderQueue, name: str) -> str:
    return f"its conversation is with {name}, which does not have the tag {queue.tag} any more"


def obstacle_of(standings: Mapping[bytes, Standing | NoResponseReason]) -> Obstacle:
    """Return the obstacle whose remedy helps most with a task that waits."""
    found = set(standings.values())
    return next((one for one in _WORDS if one in found), NoCandidateReason.NO_MEMBER)


def stored_obstacle(why: str) -> Obstacle | None:
    """Return the obstacle of a task that has ended, of which only the sentence is stored."""
    return _ENDS.get(pool_end_in(why))


def remedy(queue: OrderQueue, obstacle: Obstacle | None, *, grant: str, fill: str) -> str:
    """Return what helps against `obstacle`.

    Args:
        queue: of the task.
        obstacle: None if it is not known.
        grant: the command by which a member gives this node the right.
        fill: the command that gives a node the tag.
    """
    if obstacle is None:
        return ""
    if isinstance(obstacle, NoCandidateReason):
        return fill if obstacle is NoCandidateReason.NO_MEMBER else "begin a new conversation"
    _, command = _WORDS[obstacle]
    return command.format(grant=grant, listing=f"akshi-node agents list @{queue.tag}")
