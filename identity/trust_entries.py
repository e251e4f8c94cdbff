"""Trust store entries for nodes and fleets.

A `Fleet` has one `TagLine` per tag, which grants permissions to all members with that tag. See
docs/spec/fleet.md.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from identity.errors import Malformed
from identity.keys import Did
from identity.permissions import NOTHING, SINGLE_ACTS, Right, Scope, is_tag

PETNAME_LENGTH_MAX: Final = 64
ADDRESS_LENGTH_MAX: Final = 300  # fits a 253-character DNS name and a port
TAGS_MAX: Final = 16  # per node
EVERY_MEMBER: Final = "*"  # wildcard tag
_PETNAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")
_RATE: Final = re.compile(r"[1-9][0-9]{0,8}/(?:s|min|h|d)")
# This only ensures that an address is safe to display. The transport parses it.
_ADDRESS: Final = re.compile(r"(?:[a-z][a-z0-9]{0,15}://)?[A-Za-z0-9.:\[\]_%-]+")


@dataclass(frozen=True, slots=True)
class Trusted:
    """A trusted node. The entry expires at the wall-clock time `until_ms`, unless that is None."""

    public_key: bytes
    petname: str | None = None
    address: str | None = None
    rights: frozenset[Right] = frozenset()
    until_ms: int | None = None
    scope: Scope = NOTHING  # what this node's agents may use for the peer's tasks
    given_ms: int | None = None  # the wall clock when `until_ms` was set, if that is known
    tags: frozenset[str] = frozenset()  # local tags, which grant no permissions
    as_member: bool = False  # valid only while the node is a fleet member
    approves: bool = False  # the owner's own device, which may answer approval requests
    rate: str | None = None  # how often it may call this node's models, such as "60/min"
    aliases: frozenset[str] = frozenset()  # former names of a renamed device, which still resolve
    is_invited: bool = False  # the entry was created by this node's invitation

    def __post_init__(self) -> None:
        if not all(map(is_petname, self.aliases)):
            raise Malformed("trust", "an alias must have only letters, digits, '.', '_' or '-'")
        if self.petname is not None and not is_petname(self.petname):
            raise Malformed(
                "trust",
                f"name {self.petname!r}: expected letters, digits, '.', '_' or '-'; 'self' "
                "is reserved",
            )
        if self.address is not None and (
            len(self.address) > ADDRESS_LENGTH_MAX or not _ADDRESS.fullmatch(self.address)
        ):
            raise Malformed("trust", f"address {self.address[:80]!r}: expected host:port")
        if self.until_ms is not None and self.until_ms < 0:
            raise Malformed("trust", "the expiry time is before 1970")
        if self.rate is not None and not _RATE.fullmatch(self.rate):
            expected = "expected a count and a unit, such as 60/min (s, min, h, d)"
            raise Malformed("trust", f"rate {self.rate[:80]!r}: {expected}")
        check_tags(self.tags)
        for right in self.rights:
            if right.act == "upstream" and Right("downstream", right.glob) in self.rights:
                why = f"a node cannot be both upstream and downstream in {right.glob!r}"
                raise Malformed("trust", why)

    @property
    def did(self) -> Did:
        return Did(self.public_key)

    @property
    def names(self) -> frozenset[str]:
        """The node's name, if it has one, and its aliases."""
        return self.aliases | {self.petname} if self.petname else self.aliases

    def covers(self, act: str, target: str) -> bool:
        return any(right.covers(act, target) for right in self.rights)


class RemovalState(StrEnum):
    SUSPENDED = "suspended"
    REPORTED = "reported"  # the key stays trusted, and the owner has yet to decide
    DECIDED = "decided"


@dataclass(frozen=True, slots=True)
class UpstreamRemoval:
    """A peer's removal from `journals` by a node above this one. Spec: docs/spec/trees.md §5.1.

    Attributes:
        after_ms: The time after which the peer's entries were undone, if the ruling has one.
        ruling: The place of that ruling, as LOG:INDEX.
    """

    by: bytes
    after_ms: int | None
    ruling: str
    journals: tuple[str, ...]
    state: RemovalState

    @property
    def is_open(self) -> bool:
        return self.state is not RemovalState.DECIDED


def is_petname(text: str) -> bool:
    """Return whether `text` is a valid local nickname for a node, like `bob` in `bob/agent`.

    The name `self` is reserved for this node.
    """
    fits = len(text) <= PETNAME_LENGTH_MAX and text != "self"
    return fits and _PETNAME.fullmatch(text) is not None


def check_tags(tags: Iterable[str]) -> frozenset[str]:
    """Validate a node's tags and return them as a set. Raises Malformed."""
    found = frozenset(tags)
    for tag in sorted(found):
        if not is_tag(tag):
            raise Malformed(
                "tag", "expected at most 32 lowercase letters, digits, _ and -", text=tag
            )
    if len(found) > TAGS_MAX:
        raise Malformed("tag", f"a node can have at most {TAGS_MAX} tags")
    return found


@dataclass(frozen=True, slots=True)
class TagLine:
    """The permissions of the fleet members with one tag. They share the budget in `scope`."""

    tag: str  # or EVERY_MEMBER
    rights: frozenset[Right] = frozenset()
    scope: Scope = NOTHING

    def __post_init__(self) -> None:
        if self.tag != EVERY_MEMBER:
            check_tags([self.tag])
        if acts := sorted(right.act for right in self.rights if right.act in SINGLE_ACTS):
            why = f"a fleet's tag cannot have {acts[0]}:NAME; give it to one node"
            raise Malformed("right", why)

    def covers(self, act: str, target: str) -> bool:
        return any(right.covers(act, target) for right in self.rights)


@dataclass(frozen=True, slots=True)
class Fleet:
    """A fleet whose members may connect, with its local name and its per-tag permissions."""

    key: bytes
    name: str | None = None
    lines: tuple[TagLine, ...] = ()

    def __post_init__(self) -> None:
        if self.name is not None and not is_petname(self.name):
            raise Malformed(
                "trust",
                f"name {self.name!r}: expected letters, digits, '.', '_' or '-'; 'self' is "
                "reserved",
            )
        tags = [line.tag for line in self.lines]
        if tags != sorted(set(tags)):
            raise Malformed("trust", "a fleet must list its tags in order, without duplicates")

    @property
    def did(self) -> Did:
        return Did(self.key)

    def __str__(self) -> str:
        return self.name or str(self.did)

    def line(self, tag: str) -> TagLine | None:
        return next((line for line in self.lines if line.tag == tag), None)

    def lines_for(self, tags: frozenset[str]) -> list[TagLine]:
        """Return the permission entries that apply to a member with these tags."""
        return [line for line in self.lines if line.tag in tags or line.tag == EVERY_MEMBER]

    def with_line(self, line: TagLine) -> Fleet:
        """Return a copy of the fleet in which `line` sets the permissions for one member tag.

        It replaces any existing permissions for that tag.
        """
        lines = (*self.without_line(line.tag).lines, line)
        return replace(self, lines=tuple(sorted(lines, key=lambda entry: entry.tag)))

    def without_line(self, tag: str) -> Fleet:
        return replace(self, lines=tuple(line for line in self.lines if line.tag != tag))

    def name_of(self, member: str) -> str:
        """Return a member's display name, `member@fleet`.

        The `@` prevents a member from choosing a name that passes for a local node nickname.
        """
        return f"{member}@{self}"
