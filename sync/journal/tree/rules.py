"""Decide whose word counts for a ruling, and when a hidden entry is destroyed.

These functions only see what their arguments tell them. Spec: docs/spec/trees.md §3 and §6.
"""

from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple, Protocol

from sync.journal.entry import EntryPlace
from sync.journal.tree.links import Role
from sync.journal.tree.rulings import (
    EntryErasure,
    MoveConsent,
    MoveDone,
    Naming,
    NodeCut,
    Retirement,
    Ruling,
)


class ClaimOutcome(StrEnum):
    ADOPTED = "adopted"
    REFUSED = "refused"  # both nodes warn
    WAITING = "waiting"  # for the entry or node that the ruling names
    IGNORED = "ignored"  # an honest neighbor may send it, so nobody is warned


class ClaimVerdict(NamedTuple):
    """An outcome, and the node or entry whose arrival could change it."""

    outcome: ClaimOutcome
    awaits: bytes | EntryPlace | None = None


ADOPTED: Final = ClaimVerdict(ClaimOutcome.ADOPTED)
REFUSED: Final = ClaimVerdict(ClaimOutcome.REFUSED)
IGNORED: Final = ClaimVerdict(ClaimOutcome.IGNORED)


@dataclass(frozen=True, slots=True)
class PeerWord:
    """A statement by `peer` that it has signed or adopted the ruling of `signer` at `place`."""

    peer: bytes
    role: Role
    signer: bytes
    place: EntryPlace
    may_write: bool
    is_eraser: bool


@dataclass(frozen=True, slots=True)
class Target:
    """An entry that has arrived. `is_known` is false if this node has no copy of its content.

    Attributes:
        record: The ID that it changes, if it is a patch.
        is_delete: It is the patch that deletes a record, which a cleanup leaves in place.
    """

    author: bytes
    node: bytes
    is_known: bool
    record: str | None = None
    is_delete: bool = False


class Facts(Protocol):
    """What this node knows about one journal, whatever a neighbor claims."""

    @property
    def me(self) -> bytes: ...

    def is_behind(self, node: bytes, peer: bytes) -> bool:
        """Return whether `peer` is `node`, or was the first to deliver its entries or name it."""

    def has_brought(self, peer: bytes, subject: EntryPlace | NodeCut) -> bool:
        """Return whether `peer` brought an orphan's entry, or all entries that a cut of it covers.

        An *orphan* is a node whose inviter was removed, and that has joined another branch.
        This is also true if the node has moved out of the branch of `peer`: for each entry that
        the node wrote in that branch, and for any cut of the node.
        """

    def precedes_move(self, word: PeerWord, subject: EntryPlace | NodeCut) -> bool:
        """Return whether `subject` affects entries from before their node moved to this branch.

        The branch is that of `word.peer`, which has no authority over such entries.
        """

    def may_move(self, consent: MoveConsent, signer: bytes) -> bool:
        """Return whether `consent` is for the node's next move, and `signer` may give it."""

    def has_room_for_move(self, signer: bytes, peer: bytes) -> bool: ...

    def knows(self, node: bytes) -> bool:
        """Return whether `node` is a peer, or has a name or a log here."""

    def may_name(self, signer: bytes, node: bytes, peer: bytes) -> bool:
        """Return whether `peer` may claim that `signer` has invited `node`."""

    def has_room_for(self, cut: NodeCut, signer: bytes, peer: bytes) -> bool: ...

    def target(self, place: EntryPlace) -> Target | None: ...

    def has_obeyed(self, signer: bytes, place: EntryPlace) -> bool:
        """Return whether an equal's erasure has taken effect under the rules between equals."""


def judge(ruling: Ruling, word: PeerWord, facts: Facts) -> ClaimVerdict:
    """Return whether this node adopts `ruling` on `word`."""
    if isinstance(ruling, NodeCut) and ruling.node == facts.me:
        return REFUSED if word.role is Role.DOWNSTREAM else IGNORED
    if word.role in (Role.SELF, Role.UPSTREAM):
        return ADOPTED
    if word.role is Role.DOWNSTREAM:
        return _from_below(ruling, word, facts)
    if word.role is Role.EQUAL:
        return _from_equal(ruling, word, facts)
    return IGNORED


def _from_equal(ruling: Ruling, word: PeerWord, facts: Facts) -> ClaimVerdict:
    """Pass on to the tree what an equal's own rights have already achieved on this node."""
    if isinstance(ruling, EntryErasure):
        is_obeyed = facts.has_obeyed(word.signer, ruling.target)
        return ADOPTED if is_obeyed else ClaimVerdict(ClaimOutcome.WAITING, ruling.target)
    return ADOPTED if isinstance(ruling, Retirement) and word.is_eraser else IGNORED


def _from_below(ruling: Ruling, word: PeerWord, facts: Facts) -> ClaimVerdict:
    if isinstance(ruling, Naming):
        return _name_from_below(ruling, word, facts)
    if isinstance(ruling, MoveConsent | MoveDone):
        return _move_from_below(ruling, word, facts)
    if not word.may_write:
        # A removal covers all journals of a link, including those that it may only read.
        return IGNORED if isinstance(ruling, NodeCut) else REFUSED
    if not (facts.is_behind(word.signer, word.peer) or facts.has_brought(word.peer, word.place)):
        return ClaimVerdict(ClaimOutcome.REFUSED, word.signer)
    if isinstance(ruling, Retirement):
        return ADOPTED if word.is_eraser else REFUSED
    if isinstance(ruling, EntryErasure):
        return _erasure_from_below(ruling, word, facts)
    return _cut_from_below(ruling, word, facts)


def _name_from_below(naming: Naming, word: PeerWord, facts: Facts) -> ClaimVerdict:
    if naming.is_above:
        return IGNORED
    if not facts.is_behind(word.signer, word.peer):
        return ClaimVerdict(ClaimOutcome.IGNORED, word.signer)
    is_valid = facts.may_name(word.signer, naming.node, word.peer)
    return ADOPTED if is_valid else ClaimVerdict(ClaimOutcome.IGNORED, naming.node)


def _move_from_below(move: MoveConsent | MoveDone, word: PeerWord, facts: Facts) -> ClaimVerdict:
    if not facts.is_behind(word.signer, word.peer):
        return ClaimVerdict(ClaimOutcome.IGNORED, word.signer)
    if not facts.has_room_for_move(word.signer, word.peer):
        return REFUSED
    # A `MoveDone` has no effect until a consent names its signer.
    is_valid = isinstance(move, MoveDone) or facts.may_move(move, word.signer)
    return ADOPTED if is_valid else ClaimVerdict(ClaimOutcome.IGNORED, move.node)


def _cut_from_below(cut: NodeCut, word: PeerWord, facts: Facts) -> ClaimVerdict:
    # A downstream that could cut itself would withdraw its own patches that way.
    if cut.node == word.peer or not facts.has_room_for(cut, word.signer, word.peer):
        return REFUSED
    has_say = facts.is_behind(cut.node, word.peer) or facts.has_brought(word.peer, cut)
    if has_say and not facts.precedes_move(word, cut):
        return ADOPTED
    return ClaimVerdict(
        ClaimOutcome.REFUSED if facts.knows(cut.node) else ClaimOutcome.WAITING, cut.node
    )


def _erasure_from_below(erasure: EntryErasure, word: PeerWord, facts: Facts) -> ClaimVerdict:
    target = facts.target(erasure.target)
    if target is None:
        return ClaimVerdict(ClaimOutcome.WAITING, erasure.target)
    if erasure.record and word.is_eraser:
        is_its_patch = target.record == erasure.record and not target.is_delete
        if is_its_patch or not target.is_known:
            return ADOPTED
    if word.peer in (target.author, target.node) and target.record is not None:
        return REFUSED
    is_own_plain_entry = word.signer == target.node and target.record is None
    is_in_branch = facts.is_behind(target.node, word.peer) and (
        is_own_plain_entry or not facts.precedes_move(word, erasure.target)
    )
    if is_in_branch or facts.has_brought(word.peer, erasure.target):
        return ADOPTED
    return ClaimVerdict(ClaimOutcome.REFUSED, target.node)


class Fate(Enum):
    """When the bin's copy of an entry is destroyed."""

    BY_OWNER = auto()  # only once this node's owner erases it too, or `keep` removes it
    AFTER_UNDO = auto()
    AFTER_UNDO_WITHIN_LIMIT = auto()  # like BY_OWNER once the signer exceeds its daily limit


@dataclass(frozen=True, slots=True)
class Sides:
    """Where the signer of an erasure and the author of its entry are.

    The signer's place decides, and not the neighbor that gave its word. A restored node adopts
    rulings again on its own word, which must not give them more power than they had.

    Attributes:
        is_signer_below: The signer is behind a downstream.
        is_same_branch: The author is behind that same downstream.
        is_author_above: The entry is neither from this node, nor from below, nor from an equal.
        has_consent: The upstream has `eraser:NAME`, from `--allow-erase`.
        has_limited_consent: The upstream has `destroyer:NAME`, and the signer is that node, one
            of its inviters, or an inviter that this node has moved away from. Other signers are
            excluded, because an upstream can vouch for any number of keys, and each key would get
            its own daily limit.
    """

    signer: bytes
    me: bytes
    upstream: bytes | None
    is_signer_below: bool
    is_same_branch: bool
    is_author_above: bool
    has_consent: bool
    has_limited_consent: bool


def fate_of(sides: Sides) -> Fate:
    if sides.is_signer_below:
        return Fate.AFTER_UNDO if sides.is_same_branch else Fate.BY_OWNER
    if sides.signer == sides.me or sides.is_author_above or sides.has_consent:
        return Fate.AFTER_UNDO
    return Fate.AFTER_UNDO_WITHIN_LIMIT if sides.has_limited_consent else Fate.BY_OWNER


def is_destroyed_at_once(sides: Sides, target: Target) -> bool:
    """Return whether an erasure skips the bin, if its signer is within the daily limit."""
    is_own_plain_entry = sides.signer == target.node and target.record is None
    return is_own_plain_entry or (sides.has_consent and sides.signer == sides.upstream)
