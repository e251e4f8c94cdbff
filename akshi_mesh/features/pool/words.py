"""Say why a task of a pool has no member, and which command helps."""

import enum
from collections import Counter
from collections.abc import Mapping
from typing import Final

from akshi_mesh.features.pool.messages import Standing
from sync.tasks.pools import OrderQueue


class Unheard(enum.Enum):
    """The reasons why a member has not said whether it has room."""

    SILENT = enum.auto()
    OLD = enum.auto()
    ABSENT = enum.auto()


EMPTY: Final = "no node has the tag "
START: Final = "on a member: akshi-node run"
_HOME_IS_GONE: Final = "its conversation is with "
# In the order of their use to the reader: the first that applies chooses the remedy.
_WORDS: Final[Mapping[Standing | Unheard, tuple[str, str]]] = {
    Standing.OPEN: ("busy", ""),
    Standing.NO_RIGHT: ("without the right a2a:{agent} for this node", "on each member: {grant}"),
    Standing.NO_AGENT: ("without an agent {agent}", "{listing}"),
    Standing.STOPPED: ("with {agent} stopped", "on each member: akshi-node agents list"),
    Standing.UNABLE: ("lacking a model, secret, folder or server", "{listing}"),
    Standing.FAILING: ("whose last tasks have failed", "{listing}"),
    Standing.DRAINING: ("draining", "on a member: akshi-node fleet resume"),
    Unheard.OLD: ("of a release without pools", "upgrade the members; see: akshi-node peers"),
    Unheard.SILENT: ("not answering", "akshi-node peers"),
    Unheard.ABSENT: ("not linked", START),
}


def why_unplaced(queue: OrderQueue, standings: Mapping[bytes, Standing | Unheard]) -> str:
    """Return one line that counts the members by what keeps them from taking a task."""
    if not standings:
        return EMPTY + queue.tag
    counts = Counter(standings.values())
    said = (f"{counts[one]} {text}" for one, (text, _) in _WORDS.items() if counts[one])
    return f"no member of @{queue.tag} takes it: {', '.join(said).format(agent=queue.agent)}"


def home_is_gone(queue: OrderQueue, name: str) -> str:
    return f"{_HOME_IS_GONE}{name}, which does not have the tag {queue.tag} any more"


def remedy(queue: OrderQueue, why: str, *, grant: str, fill: str) -> str:
    """Return what helps against `why`, a text of this file.

    Args:
        queue: of the task.
        why: the reason; it is all that is stored of a task that has ended.
        grant: the command by which a member gives this node the right.
        fill: the command that gives a node the tag.
    """
    if why.startswith(EMPTY):
        return fill
    if why.startswith(_HOME_IS_GONE):
        return "begin a new conversation"
    for text, command in _WORDS.values():
        if f" {text.format(agent=queue.agent)}," in f"{why.partition(': ')[2]},":
            return command.format(grant=grant, listing=f"akshi-node agents list @{queue.tag}")
    return ""
