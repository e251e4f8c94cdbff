"""The part of a `Names` message that peers with the `journal-tallies` feature exchange.

`LinkTerms` says how one side of a link treats the shared journals. Each side needs the terms of
both, because two tallies can only be equal if they cover the same authors in the same way.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import IntFlag
from typing import Final, NamedTuple, Self

from sync.journal.messages import PAIRS_MAX, Names


class JournalNode(NamedTuple):
    """A node and its agents, as authors in one journal."""

    journal: str
    node: bytes


class Mark(IntFlag):
    """The bits of a journal's byte in `Names.marks`."""

    READ_ONLY = 1
    TRIMMED = 2
    OWN_WRITERS_ONLY = 4
    FULL = 8
    UPSTREAM = 16  # the receiver is the sender's upstream
    DOWNSTREAM = 32  # the receiver is, or may become, a downstream of the sender
    ERASER = 64  # that downstream may erase whole records
    REFUSED = 128  # the sender has refused a ruling from that downstream
    # These two are only stored locally, and are not part of the byte in `Names.marks`.
    ENDED = 256  # the upstream no longer lists the journal
    CUT_OFF = 512  # the sender lists it in `Names.cut_off`


TREE_MARKS: Final = Mark.UPSTREAM | Mark.DOWNSTREAM | Mark.ERASER | Mark.REFUSED
CUT_OFF_MARKS: Final = Mark.ENDED | Mark.CUT_OFF


@dataclass(frozen=True, slots=True)
class LinkTerms:
    """What a node has told one peer about the journals that it offers.

    Attributes:
        read_only: The journals that the peer may only read.
        trimmed: The journals from which the node removes old entries, because of `keep`.
        own_writers_only: The journals in which the node leaves out strangers on purpose.
        permits: The authors whose logs the peer may supply, although the node does not admit them.
        writers: The authors that are not strangers in `own_writers_only`, because the node stores
            their logs. The two ends of the link are never strangers, and are not listed.
        full: The journals in which the peer's own entries do not fit in its quota on the node.
        tree_marks: The `TREE_MARKS` of each journal that has any.
        cut_off: The journals in which the node's branch, with the peer, is cut off from the top.
    """

    read_only: frozenset[str] = frozenset()
    trimmed: frozenset[str] = frozenset()
    own_writers_only: frozenset[str] = frozenset()
    permits: frozenset[JournalNode] = frozenset()
    writers: frozenset[JournalNode] = frozenset()
    full: frozenset[str] = frozenset()
    tree_marks: frozenset[tuple[str, Mark]] = frozenset()
    cut_off: frozenset[str] = frozenset()

    @classmethod
    def of(cls, message: Names) -> Self:
        def marked(mark: Mark) -> frozenset[str]:
            pairs = zip(message.names, message.marks, strict=False)  # `marks` may be absent
            return frozenset(name for name, bits in pairs if bits & mark)

        return cls(
            marked(Mark.READ_ONLY),
            marked(Mark.TRIMMED),
            marked(Mark.OWN_WRITERS_ONLY),
            _unpacked(message.permits, message.names),
            _unpacked(message.writers, message.names),
            marked(Mark.FULL),
            frozenset(
                (name, TREE_MARKS & bits)
                for name, bits in zip(message.names, message.marks, strict=False)
                if TREE_MARKS & bits
            ),
            frozenset(message.cut_off),
        )

    def added_to(self, message: Names) -> Names:
        """Return `message` with these terms, which may only name the journals that it lists."""
        marks = bytes(map(self.marks_of, message.names))
        return replace(
            message,
            marks=marks if any(marks) else b"",
            permits=_packed(self.permits, message.names),
            writers=_packed(self.writers, message.names),
            cut_off=tuple(sorted(self.cut_off)),
        )

    def marks_of(self, journal: str) -> Mark:
        marks = next((bits for name, bits in self.tree_marks if name == journal), Mark(0))
        if journal in self.read_only:
            marks |= Mark.READ_ONLY
        if journal in self.trimmed:
            marks |= Mark.TRIMMED
        if journal in self.own_writers_only:
            marks |= Mark.OWN_WRITERS_ONLY
        if journal in self.full:
            marks |= Mark.FULL
        return marks

    def is_stranger(self, author: JournalNode) -> bool:
        """Return whether the node leaves out `author` on purpose."""
        return author.journal in self.own_writers_only and author not in self.writers


NO_TERMS: Final = LinkTerms()


def first_pairs(authors: Iterable[JournalNode]) -> frozenset[JournalNode]:
    """Return as many of `authors` as fit in one field of `Names`."""
    return frozenset(sorted(authors)[:PAIRS_MAX])


def _packed(authors: Iterable[JournalNode], names: Sequence[str]) -> tuple[bytes, ...]:
    return tuple(sorted(bytes([names.index(journal)]) + node for journal, node in authors))


def _unpacked(pairs: Iterable[bytes], names: Sequence[str]) -> frozenset[JournalNode]:
    return frozenset(JournalNode(names[pair[0]], pair[1:]) for pair in pairs)
