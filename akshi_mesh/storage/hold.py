"""The marker file of a node that may have forgotten a revocation.

A restore or a repair can bring back access that the owner has withdrawn. Until the owner confirms
the access, the node is *on hold*: it does not use the kinds of access that the marker lists. The
marker is a separate file, because the database itself may be lost or damaged.

Only the holder of the home's lock may change the marker.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from identity.files import flush_path, replace_file

CONFIRM: Final = "akshi-node trust confirm"
NO_LINKS: Final = "this node is on hold, and links with no peer"
_FORMAT: Final = 1
_BYTES_MAX: Final = 4_096  # a real marker has about 200
_WHY_CHARS_MAX: Final = 300  # even escaped, this fits into `_BYTES_MAX`


class AccessKind(StrEnum):
    """A kind of access that can be on hold."""

    PEERS = "peers"  # all links and mail, and therefore all grants
    MEMBERS = "members"  # only the peers that are admitted as members of a fleet
    TOKENS = "tokens"
    SECRETS = "secrets"
    MONEY = "money"
    AGENTS = "agents"  # the permissions with which agents reach outside the node


_WORDS: Final = {AccessKind.AGENTS: "network access of agents", AccessKind.MEMBERS: "fleet members"}


@dataclass(frozen=True, slots=True)
class AccessHold:
    """What is on hold. `why` completes the sentence "This node is on hold, because ..."."""

    kinds: frozenset[AccessKind]
    why: str

    def describe(self) -> str:
        """Return one line for the owner, which ends with the command that lifts the hold."""
        *others, last = (_WORDS.get(kind, kind) for kind in AccessKind if kind in self.kinds)
        kinds = f"{', '.join(others)} or {last}" if others else last
        return (
            f"this node is on hold, because {self.why}; it uses no {kinds} until you confirm "
            f"them, with --except NAME for what you have withdrawn (--dry-run lists the names): "
            f"{CONFIRM}"
        )


EVERYTHING: Final = frozenset(AccessKind) - {AccessKind.MEMBERS}  # PEERS includes them
UNREADABLE: Final = AccessHold(EVERYTHING, "its file node.hold is unreadable")


def read_hold(path: Path) -> AccessHold | None:
    """Return the hold in the marker at `path`, or None if there is no marker.

    A marker that is damaged, or that a newer release wrote, puts everything on hold.
    """
    try:
        with path.open("rb") as file:
            stored = json.loads(file.read(_BYTES_MAX))
    except FileNotFoundError:
        return UNREADABLE if path.is_symlink() else None
    except OSError, ValueError, RecursionError:
        return UNREADABLE
    match stored:
        case {"format": number, "kinds": [_, *_] as kinds, "why": str(why)} if number == _FORMAT:
            if all(kind in list(AccessKind) for kind in kinds):
                return AccessHold(frozenset(map(AccessKind, kinds)), why)
    return UNREADABLE


def place_hold(path: Path, kinds: Iterable[AccessKind], why: str) -> None:
    """Durably add `kinds` to the hold. Call this before restored or repaired data is used.

    Raises:
        OSError: The marker is unchanged.
    """
    held = set(kinds)
    if not held:
        return
    earlier = read_hold(path)
    if earlier is not None:
        held |= earlier.kinds
    if earlier is not None and earlier is not UNREADABLE:
        # The first reason matters most: it says how far back the owner has to remember.
        both = f"{earlier.why}, and then {why}"
        why = earlier.why if earlier.why.endswith(why) or len(both) > _WHY_CHARS_MAX else both
    stored = {"format": _FORMAT, "kinds": sorted(held), "why": why}
    replace_file(path, json.dumps(stored).encode())


def lift_hold(path: Path) -> None:
    """Durably delete the marker. Raises OSError."""
    path.unlink(missing_ok=True)
    flush_path(path.parent)
