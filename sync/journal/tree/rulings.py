"""The texts of an erasure log. `parse_ruling` and `str` are inverses. Spec: trees.md §2."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from sync.errors import JournalError
from sync.journal.entry import SIZE_MAX, EntryPlace

APPLIED_MAX: Final = 65_536  # rulings per `apply`
LOGS_MAX: Final = 256  # per part of a cut or request; they take 12 of an entry's 16 KiB
PARTS_MAX: Final = 256  # a node starts a log in each run, so this allows 65,536 runs
RETIRED: Final = "*"  # this text retires the record ID in its entry's tag
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")
_NAMING: Final = re.compile(r"name ([0-9a-f]{64}) ([A-Za-z0-9_][A-Za-z0-9._-]{0,63})( above)?")
_CUT: Final = re.compile(
    r"(cut|remove) ([0-9a-f]{64}) ([0-9a-f:-]{1,46})"
    r"(?: ([1-9][0-9]{0,2})/([1-9][0-9]{0,2}))?((?: [0-9a-f]{32}:[0-9]+)*)"
)
_CONSENT: Final = re.compile(
    r"move ([0-9a-f]{64}) ([1-9][0-9]{0,8}) ([0-9a-f]{64}) ([0-9a-f]{64})"
    r"((?: [0-9a-f]{32}:[0-9]+)*)"
)
_DONE: Final = re.compile(
    r"moved ([0-9a-f]{64}) ([1-9][0-9]{0,8}) ([A-Za-z0-9_][A-Za-z0-9._-]{0,63})"
    r"((?: [0-9a-f]{32}:[0-9]+)*)"
)
_APPLY: Final = re.compile(r"apply ([0-9a-f]{32}:[0-9]+)-([1-9][0-9]{0,14})")
_TIME: Final = re.compile(r"0|[1-9][0-9]{0,14}")


@dataclass(frozen=True, slots=True)
class EntryErasure:
    """Erases the entry at `target`. `record` is the ID of the record that is erased as a whole."""

    target: EntryPlace
    record: str = ""

    def __str__(self) -> str:
        return str(self.target)


@dataclass(frozen=True, slots=True)
class Retirement:
    """Says that a record was erased as a whole, so that its ID is not used again."""

    record: str

    def __str__(self) -> str:
        return RETIRED


class NameTerms(StrEnum):
    """A named node's relation to the signer. Any value also advertises support for moves."""

    UPSTREAM = "upstream"
    FORMER_UPSTREAM = "former"  # the link has ended, but the signer still may only read
    WRITER = "writer"
    READER = "reader"
    READER_BY_INHERITANCE = "inherited"  # it could write if the signer could


@dataclass(frozen=True, slots=True)
class Naming:
    """Says that the signer has invited `node`, or that `node` is the signer's upstream.

    `terms` is not part of the text. It is the entry's originator, which release 0.12 ignores.
    """

    node: bytes
    name: str
    is_above: bool = False
    terms: NameTerms | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return f"name {self.node.hex()} {self.name}{' above' if self.is_above else ''}"


@dataclass(frozen=True, slots=True)
class NodeCut:
    """Removes `node`. Only the first `sizes` entries of its logs count, and none of other logs.

    With `after_ms`, it is a *request*, which the inviter of `node` answers with a cut. A cut with a
    `cause` counts only for as long as that ruling does. The parts of one cut are consecutive.
    """

    node: bytes
    sizes: Mapping[bytes, int]
    cause: EntryPlace | None = None
    after_ms: int | None = None
    part: int = 1
    parts: int = 1

    def __str__(self) -> str:
        if self.after_ms is None:
            words = ["cut", self.node.hex(), str(self.cause or "-")]
        else:
            words = ["remove", self.node.hex(), str(self.after_ms)]
        if self.parts > 1:
            words.append(f"{self.part}/{self.parts}")
        words += (str(EntryPlace(log, size)) for log, size in self.sizes.items())
        return " ".join(words)

    def split(self) -> list[NodeCut]:
        """Return the parts that fit in one entry each. Logs beyond the last part are left out."""
        sizes = list(self.sizes.items())[: LOGS_MAX * PARTS_MAX]
        starts = range(0, max(len(sizes), 1), LOGS_MAX)
        pieces = [dict(sizes[start : start + LOGS_MAX]) for start in starts]
        return [
            NodeCut(self.node, piece, self.cause, self.after_ms, number, len(pieces))
            for number, piece in enumerate(pieces, 1)
        ]


@dataclass(frozen=True, slots=True)
class MoveConsent:
    """Allows `node` to move from the inviter `old` to `new`. See `moves.py`.

    `number` counts the node's moves from 1. `sizes` has the size of each of the node's logs, as
    stored by the signer.
    """

    node: bytes
    number: int
    old: bytes
    new: bytes
    sizes: Mapping[bytes, int]

    def __str__(self) -> str:
        words = ["move", self.node.hex(), str(self.number), self.old.hex(), self.new.hex()]
        words += (str(EntryPlace(log, size)) for log, size in self.sizes.items())
        return " ".join(words)


@dataclass(frozen=True, slots=True)
class MoveDone:
    """Says that `node` has followed the signer in its move `number`, and is called `name` there.

    `sizes` has the size of each of the node's logs, without the entries that `node` itself has
    delivered to the signer since the consent.
    """

    node: bytes
    number: int
    name: str
    sizes: Mapping[bytes, int] = field(default_factory=dict)

    def __str__(self) -> str:
        words = ["moved", self.node.hex(), str(self.number), self.name]
        words += (str(EntryPlace(log, size)) for log, size in self.sizes.items())
        return " ".join(words)


@dataclass(frozen=True, slots=True)
class Apply:
    """The signer's word for the rulings of `log` from the index `start` to just before `stop`."""

    log: bytes
    start: int
    stop: int

    def __str__(self) -> str:
        return f"apply {self.log.hex()}:{self.start}-{self.stop}"


type Ruling = EntryErasure | Retirement | Naming | NodeCut | MoveConsent | MoveDone


def parse_ruling(tag: str, text: str) -> Ruling | Apply:
    """Decode a record of an erasure log, or raise JournalError."""
    if tag:
        return Retirement(tag) if text == RETIRED else EntryErasure(EntryPlace.parse(text), tag)
    if found := _NAMING.fullmatch(text):
        return Naming(bytes.fromhex(found[1]), found[2], bool(found[3]))
    if found := _APPLY.fullmatch(text):
        log, start = EntryPlace.parse(found[1])
        stop = int(found[2])
        if not start < stop <= start + APPLIED_MAX:
            raise JournalError(f"an apply must name 1 to {APPLIED_MAX} rulings")
        return Apply(log, start, stop)
    if found := _CUT.fullmatch(text):
        return _cut(found)
    if found := _CONSENT.fullmatch(text):
        node, old, new = map(bytes.fromhex, found.group(1, 3, 4))
        return MoveConsent(node, int(found[2]), old, new, _sizes(found[5]))
    if found := _DONE.fullmatch(text):
        return MoveDone(bytes.fromhex(found[1]), int(found[2]), found[3], _sizes(found[4]))
    return EntryErasure(EntryPlace.parse(text))


def _cut(found: re.Match[str]) -> NodeCut:
    cause = after_ms = None
    if found[1] == "cut":
        cause = None if found[3] == "-" else EntryPlace.parse(found[3])
    elif _TIME.fullmatch(found[3]):
        after_ms = int(found[3])
    else:
        raise JournalError(f"invalid time {found[3]!r} in a request")
    part = int(found[4] or 1)
    parts = int(found[5] or 1)
    if found[4] and not (part <= parts and 1 < parts <= PARTS_MAX):
        raise JournalError(f"invalid part {part}/{parts} of a cut")
    return NodeCut(bytes.fromhex(found[2]), _sizes(found[6]), cause, after_ms, part, parts)


def _sizes(text: str) -> dict[bytes, int]:
    listed = text.split()
    sizes = dict(map(EntryPlace.parse, listed))
    is_in_range = all(0 < size <= SIZE_MAX for size in sizes.values())
    if not (is_in_range and len(sizes) == len(listed) <= LOGS_MAX):
        raise JournalError(
            f"a ruling must list at most {LOGS_MAX} different logs, with valid sizes"
        )
    return sizes
