"""The permissions that a node gives to other nodes.

A `Right` allows one kind of action: `a2a:GLOB` to send tasks to agents, `journal:GLOB` to share
journals, or `inference:GLOB` to call models directly.

A `Scope` limits what that node's tasks may use here. It holds a daily budget and a set of
capabilities, each optionally restricted to a target:

    filesystem                  every directory that the agent itself may access
    filesystem:notes            only this directory
    http_fetch:GET api.example.com/v1
    a2a:did:key:z6Mk…/read*     that node's agents; `self/read*` means this node's
    a2a:@gpu/clerk              an agent through the pool `gpu`, but not on a specific node
    inference:llama*            models by name
    mcp:files/read*             a server's tools
    journal                     only the agent's own journal
    journal:readings            journals by name, which a bare `journal` does not include
    postgres:stock              one PostgreSQL database; there is no bare form or wildcard
    database  spend             cannot be restricted

A scope never adds permissions: a call on behalf of another node must be allowed by both the agent's
capabilities and the scope. See docs/spec/grants.md.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache, partial
from typing import Annotated, Final, NamedTuple, Self

from identity.cbor import Length, Record
from identity.errors import Malformed
from identity.keys import Did

POSITION_ACTS: Final = ("upstream", "downstream")  # a peer's place in a journal's tree
ACTS: Final = (
    *("a2a", "journal", "keeper", "inference", "reader", "writers", "eraser", "destroyer"),
    *POSITION_ACTS,
)
SINGLE_ACTS: Final = ("eraser", "destroyer", *POSITION_ACTS)  # each for one journal and one node
JOURNAL_ACTS: Final = ("journal", "reader")  # each lets a node sync a journal
# Permissions that only the trust file can hold, and the commands that give them.
_LOCAL_ACTS: Final = {
    "reader": "journal share --read-only",
    "writers": "journal accept --all-writers",
    "eraser": "trust add",
    "destroyer": "trust add",
    "upstream": "journal accept",
    "downstream": "journal share",
}
TARGET_LENGTH_MAX: Final = 255
SCOPE_CHARS_MAX: Final = 255
PEER: Final = "peer"  # `peer:DID` in a task's scope: at that node, whatever it gave the sender
CAPS_MAX: Final = 64  # per scope; every host call for a peer's task scans them
# About nine billion currency units, and the largest integer that all JSON parsers preserve.
MICRO_MAX: Final = (1 << 53) - 1
SELF: Final = "self"
# Not a member of `Capability`. A device that lacks any member counts as restricted, so a new member
# would restrict every stored device, and commands that give "everything" would give this too.
POSTGRES: Final = "postgres"
# A database's name is also a label of the host name that its agent connects to.
POSTGRES_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")
_ONE_DATABASE: Final = "the name of one database (up to 32 of a-z, 0-9, _ and -)"
_MICRO_DIGITS: Final = 6
# Letters, digits, "._-", and "*" for any run of characters. There are no other wildcards.
_GLOB: Final = re.compile(r"[A-Za-z0-9._*-]{1,255}")
_MODEL: Final = re.compile(r"[A-Za-z0-9._*:/@+-]{1,255}")
_AMOUNT: Final = re.compile(r"(\d{1,10})(?:\.(\d{1,6}))?([A-Z]{3,8})(?:/day)?", re.ASCII)
_ENDPOINT: Final = re.compile(
    r"(?:(?P<methods>[A-Z]{1,16}(?:,[A-Z]{1,16}){0,15}) )?"
    r"(?:(?P<scheme>https?)://)?"
    r"(?P<host>\[[0-9a-f:.]{2,45}\]|(?:\*\.)?[a-z0-9_-]+(?:\.[a-z0-9_-]+)*)"
    r"(?::(?P<port>[1-9][0-9]{0,4}))?"
    r"(?P<path>(?:/[A-Za-z0-9._~-]+)*/?)",
    re.ASCII,
)
_PORTS: Final = {"https": "443", "http": "80"}
_TAG: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")  # tags also appear in NATS subjects


@dataclass(frozen=True, slots=True, order=True)
class Right:
    """Permission to use the agents, journals or models whose names match a glob.

    `act` is "a2a" (send tasks), "journal" (share a journal), "keeper" (also store a shared journal
    for a fleet's members), "reader" (only read a journal), "writers" (also relay anyone's entries),
    "eraser" (erase anyone's patches), "upstream" and "downstream" (be this node's neighbor in a
    journal's tree), "destroyer" (as the upstream, destroy what this branch wrote, after the undo
    time) or "inference" (call models). Matching is case-sensitive, and the only wildcard is `*`,
    for zero or more characters.

    >>> Right.parse("a2a:read*").covers("a2a", "reader")
    True
    >>> Right.parse("a2a:*").covers("journal", "notes")
    False
    """

    act: str
    glob: str

    def __post_init__(self) -> None:
        if self.act not in ACTS:
            raise Malformed(
                "right", f"expected one of {', '.join(ACTS)} before the colon", text=str(self)
            )
        if len(self.glob) > TARGET_LENGTH_MAX:
            raise Malformed(
                "right", f"expected at most {TARGET_LENGTH_MAX} characters", text=str(self)
            )
        if not _GLOB.fullmatch(self.glob):
            raise Malformed(
                "right", "expected letters, digits and ._-* after the colon", text=str(self)
            )
        if self.act in SINGLE_ACTS and "*" in self.glob:
            raise Malformed("right", "name one journal, without a wildcard", text=str(self))

    @classmethod
    def parse(cls, text: str) -> Self:
        act, _, glob = text.partition(":")
        return cls(act, glob)

    @classmethod
    def parse_portable(cls, text: str) -> Self:
        """Parse a permission for a grant or an invitation, which excludes the local ones."""
        right = cls.parse(text)
        if command := _LOCAL_ACTS.get(right.act):
            why = f"a grant or invitation cannot include it; use `{command}`"
            raise Malformed("right", why, text=text)
        return right

    def __str__(self) -> str:
        return f"{self.act}:{self.glob}"

    def covers(self, act: str, target: str) -> bool:
        """Return whether this permission allows `act` (such as "a2a") on the name `target`."""
        return act == self.act and matches(self.glob, target)


def matches(glob: str, text: str) -> bool:
    """Return whether `glob` matches `text`, in linear time and without a regular expression."""
    first, *rest = glob.split("*")
    if not rest:
        return text == glob
    *middle, last = rest
    if len(text) < len(first) + len(last):
        return False
    if not text.startswith(first) or not text.endswith(last):
        return False
    # Matching each piece as far left as possible leaves the most space for the next pieces.
    at = len(first)
    end = len(text) - len(last)
    for piece in middle:
        found = text.find(piece, at, end)
        if found < 0:
            return False
        at = found + len(piece)
    return True


class Capability(StrEnum):
    """The kinds of access that an agent can have, named as in `[agents.capabilities]`."""

    INFERENCE = "inference"
    JOURNAL = "journal"
    DATABASE = "database"
    HTTP_FETCH = "http_fetch"
    A2A = "a2a"
    MCP = "mcp"
    FILESYSTEM = "filesystem"
    SPEND = "spend"


class _Endpoint(NamedTuple):
    """The fields of an endpoint rule that decide whether one rule is narrower than another."""

    methods: frozenset[str]  # empty: all methods that the rule allows
    scheme: str
    host: str
    port: str
    path: tuple[str, ...]

    def covers(self, other: _Endpoint) -> bool:
        if self.methods and not (other.methods and other.methods <= self.methods):
            return False
        if (self.scheme, self.port) != (other.scheme, other.port):
            return False
        if other.path[: len(self.path)] != self.path:
            return False
        if self.host.startswith("*."):
            return other.host == self.host or other.host.removeprefix("*.").endswith(self.host[1:])
        return other.host == self.host


@lru_cache(maxsize=1_024)
def _endpoint(text: str) -> _Endpoint | None:
    found = _ENDPOINT.fullmatch(text)
    if found is None:
        return None
    scheme = found["scheme"] or "https"
    path = tuple(part for part in found["path"].split("/") if part)
    if any(part in {".", ".."} for part in path):
        return None
    methods = frozenset(found["methods"].split(",")) if found["methods"] else frozenset()
    return _Endpoint(methods, scheme, found["host"], found["port"] or _PORTS[scheme], path)


@dataclass(frozen=True, slots=True)
class CapRight:
    """A capability, optionally restricted to the targets that match `scope`.

    >>> whole, narrow = CapRight.parse("filesystem"), CapRight.parse("filesystem:notes")
    >>> whole.covers(narrow), narrow.covers(whole)
    (True, False)
    """

    capability: str
    scope: str | None = None  # None: everything that the agent itself may use

    def __post_init__(self) -> None:
        if self.capability not in (*Capability, POSTGRES, PEER):
            known = f"{', '.join(sorted(Capability))}, or {POSTGRES}:NAME"
            raise Malformed("capability", f"expected one of {known}", text=str(self))
        if self.scope is None:
            if self.names_database:
                raise Malformed(
                    "capability", f"expected a colon and {_ONE_DATABASE}", text=POSTGRES
                )
            if self.names_peer:
                raise Malformed("capability", "expected a colon and a trusted node", text=PEER)
            return
        if len(self.scope) > SCOPE_CHARS_MAX:
            raise Malformed(
                "capability", f"expected at most {SCOPE_CHARS_MAX} characters", text=str(self)
            )
        form = _SCOPES.get(self.capability)
        why = form.why_not(self.scope) if form else f"{self.capability} does not accept a scope"
        if why:
            raise Malformed("capability", why, text=str(self))

    @classmethod
    def parse(cls, text: str) -> Self:
        capability, colon, scope = text.partition(":")
        return cls(capability, scope if colon else None)

    def __str__(self) -> str:
        return self.capability if self.scope is None else f"{self.capability}:{self.scope}"

    def covers(self, other: CapRight) -> bool:
        """Return whether this permission allows everything that `other` allows.

        The check is conservative: it returns False if inclusion cannot be established.
        """
        if self.capability != other.capability:
            return False
        if other.scope is None:
            return self.scope is None
        return self.covers_target(other.scope)

    def covers_target(self, target: str) -> bool:
        """Return whether this capability applies to the resource `target`.

        `target` is written like the part after the colon in `filesystem:notes`. Do not use this for
        URLs.
        """
        if self.scope is None:
            return self.capability != Capability.JOURNAL
        return _SCOPES[self.capability].covers(self.scope, target)

    def resolve_self(self, node: str) -> CapRight:
        """Return a copy in which the prefix `self/` (meaning this node) names the DID `node`.

        Other nodes would otherwise take `self/` to mean themselves.
        """
        if self.capability == "a2a" and self.scope and self.scope.startswith(f"{SELF}/"):
            return CapRight(self.capability, node + self.scope[len(SELF) :])
        return self

    @property
    def names_database(self) -> bool:
        return self.capability == POSTGRES

    @property
    def names_peer(self) -> bool:
        return self.capability == PEER

    @property
    def is_absolute(self) -> bool:
        """Whether this permission means the same on every node.

        It does not if it names an agent as `self/NAME`, which is relative to the node that reads
        it.
        """
        return self.capability != "a2a" or not (self.scope or "").startswith(f"{SELF}/")


class _ScopeForm(NamedTuple):
    """Functions that validate and compare one capability's scopes.

    A scope is the part after the colon in a permission such as `filesystem:notes`.

    Attributes:
        why_not: Returns the reason that a string is not a valid scope, or None.
        covers: Returns whether a scope includes another scope or a target. A `*` in the
            second argument is a literal character.
    """

    why_not: Callable[[str], str | None]
    covers: Callable[[str, str], bool]


def _why_no_match(pattern: re.Pattern[str], what: str, scope: str) -> str | None:
    return None if pattern.fullmatch(scope) else f"expected {what} after the colon"


def _why_no_agents(scope: str) -> str | None:
    node, _, agents = scope.partition("/")
    if not _GLOB.fullmatch(agents):
        return "expected did:key:…/agent or self/agent after the colon"
    if node.startswith("@"):
        return None if is_tag(node[1:]) else "expected a tag of a-z, 0-9, _ and - after the @"
    if node != SELF:
        try:
            Did.parse(node)
        except Malformed as malformed:
            return malformed.why
    return None


def _why_no_endpoint(scope: str) -> str | None:
    if scope.startswith(("private ", "redirects ")):
        return "'private' and 'redirects' are set for the agent; leave them out here"
    why = "expected an endpoint such as api.example.com/v1 or GET,POST http://host:8080"
    return None if _endpoint(scope) else why


def _why_no_tools(scope: str) -> str | None:
    parts = scope.split("/")
    fits = len(parts) <= 2 and all(map(_GLOB.fullmatch, parts))
    return None if fits else "expected server or server/tool after the colon"


def _covers_endpoint(scope: str, other: str) -> bool:
    ours = _endpoint(scope)
    theirs = _endpoint(other)
    return ours is not None and theirs is not None and ours.covers(theirs)


def _covers_pair(scope: str, other: str) -> bool:
    """Return whether the pattern `scope` covers `other`, both `node/agent` or `server/tool` pairs.

    Each half is matched as a glob. A pattern without a slash covers any second half.
    """
    first, slash, second = scope.partition("/")
    its_first, its_slash, its_second = other.partition("/")
    if not its_first or not matches(first, its_first):
        return False
    return not slash or (bool(its_slash) and matches(second, its_second))


def _why_no_node(scope: str) -> str | None:
    try:
        Did.parse(scope)
    except Malformed:
        return "expected a DID, or the name of a trusted node"
    return None


# Capabilities that are not listed here do not accept a scope.
_SCOPES: Final[Mapping[str, _ScopeForm]] = {
    "a2a": _ScopeForm(_why_no_agents, _covers_pair),
    "filesystem": _ScopeForm(partial(_why_no_match, _GLOB, "the name of a directory"), matches),
    "http_fetch": _ScopeForm(_why_no_endpoint, _covers_endpoint),
    "inference": _ScopeForm(partial(_why_no_match, _MODEL, "the name of a model"), matches),
    "journal": _ScopeForm(partial(_why_no_match, _GLOB, "the name of a journal"), matches),
    "mcp": _ScopeForm(_why_no_tools, _covers_pair),
    PEER: _ScopeForm(_why_no_node, str.__eq__),
    POSTGRES: _ScopeForm(partial(_why_no_match, POSTGRES_NAME, _ONE_DATABASE), str.__eq__),
}


@dataclass(frozen=True, slots=True)
class DailySpend(Record):
    """The daily spending limit for one node's tasks, in millionths of the currency unit.

    >>> str(DailySpend.parse("2EUR/day"))
    '2.00EUR/day'
    """

    micro: int
    currency: str

    def __post_init__(self) -> None:
        if type(self.micro) is not int or not 0 < self.micro <= MICRO_MAX:
            raise Malformed(
                "capability", "expected an amount above zero", text=f"spend {self.micro}"
            )
        if not re.fullmatch(r"[A-Z]{3,8}", self.currency):
            raise Malformed(
                "capability", "expected a currency such as EUR", text=f"spend {self.currency}"
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        found = _AMOUNT.fullmatch(text)
        if found is None:
            raise Malformed(
                "capability", "expected an amount such as 2.00EUR/day", text=f"spend {text}"
            )
        whole, part, currency = found.groups()
        return cls(int(whole) * 10**_MICRO_DIGITS + int((part or "").ljust(6, "0")), currency)

    def __str__(self) -> str:
        whole, part = divmod(self.micro, 10**_MICRO_DIGITS)
        digits = f"{part:06d}".rstrip("0").ljust(2, "0")
        return f"{whole}.{digits}{self.currency}/day"

    def covers(self, other: DailySpend) -> bool:
        return self.currency == other.currency and other.micro <= self.micro


@dataclass(frozen=True, slots=True)
class Scope(Record):
    """The capabilities and daily budget that another node's tasks may use on this node.

    The empty scope allows only functions that need no capability.
    """

    caps: Annotated[frozenset[CapRight], 1, Length(0, CAPS_MAX)] = frozenset()
    spend: Annotated[DailySpend | None, 2] = None

    def __post_init__(self) -> None:
        if len(self.caps) > CAPS_MAX:
            raise Malformed(
                "capability", f"at most {CAPS_MAX} capabilities are allowed", text="caps"
            )
        if self.spend is not None and SPEND not in self.caps:
            raise Malformed(
                "capability", "a budget requires the spend capability", text=str(self.spend)
            )

    @classmethod
    def of(cls, caps: Iterable[CapRight], spend: DailySpend | None = None) -> Self:
        """Create a scope, adding the spend capability if a budget is given."""
        return cls(frozenset(caps) | ({SPEND} if spend else frozenset()), spend)

    @property
    def names_peers(self) -> bool:
        return any(cap.names_peer for cap in self.caps)

    def covers(self, other: Scope) -> bool:
        """Return whether this scope includes everything in `other`."""
        if not all(any(mine.covers(theirs) for mine in self.caps) for theirs in other.caps):
            return False
        return other.spend is None or (self.spend is not None and self.spend.covers(other.spend))

    def intersection(self, other: Scope) -> Scope:
        """Return the capabilities and budget that both this scope and `other` allow.

        Capabilities that overlap only in part are left out.
        """
        caps = {
            narrower
            for mine in self.caps
            for theirs in other.caps
            for narrower in _narrower(mine, theirs)
        }
        spend = None
        if self.spend and other.spend and self.spend.currency == other.spend.currency:
            spend = min(self.spend, other.spend, key=lambda amount: amount.micro)
        # The number of pairs can exceed the limit. Leaving out the surplus only narrows the scope.
        kept = frozenset(sorted(caps - {SPEND}, key=str)[: CAPS_MAX - 1]) | (caps & {SPEND})
        return Scope(kept, spend)

    def join(self, other: Scope) -> Scope:
        """Return a scope with the capabilities of both scopes, and the larger of their budgets.

        If the budgets have different currencies, this scope's budget is used.
        """
        spend = self.spend
        if spend is None or (other.spend and other.spend.covers(spend)):
            spend = other.spend
        # At the limit, leaving out capabilities only narrows the scope.
        kept = sorted((self.caps | other.caps) - {SPEND}, key=str)[: CAPS_MAX - 1]
        return Scope(frozenset(kept) | ((self.caps | other.caps) & {SPEND}), spend)

    def resolve_self(self, node: str) -> Scope:
        """Replace `self/` with the DID `node` in every capability."""
        return Scope(frozenset(cap.resolve_self(node) for cap in self.caps), self.spend)

    def check(self) -> None:
        if not all(cap.is_absolute for cap in self.caps):
            raise Malformed(
                "capability", "'self' is ambiguous between nodes; use a DID", text="scope"
            )

    def __str__(self) -> str:
        parts = sorted(map(str, self.caps - ({SPEND} if self.spend else frozenset())))
        if self.spend is not None:
            parts.append(f"spend {self.spend}")
        return ", ".join(parts) or "nothing"


SPEND: Final = CapRight("spend")
NOTHING: Final = Scope()


def _narrower(first: CapRight, other: CapRight) -> tuple[CapRight, ...]:
    if first.covers(other):
        return (other,)
    return (first,) if other.covers(first) else ()


def is_tag(text: str) -> bool:
    """Return whether `text` is a valid node tag, such as `gpu` in the address `@gpu/agent`."""
    return _TAG.fullmatch(text) is not None
