"""Check a move before anything changes, and build its records. Spec: docs/spec/trees.md §7."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from itertools import batched, pairwise

from sync.errors import JournalError
from sync.journal.tree.facts import StoredFacts
from sync.journal.tree.nodes import LEVELS_MAX
from sync.journal.tree.rulings import LOGS_MAX, MoveConsent, MoveDone, NameTerms


class MoveObstacle(Enum):
    """Why a node cannot move. `MoveRefused.node` is the node that it concerns."""

    REMOVED = auto()
    NOT_ENTITLED = auto()  # only its inviter, or a node above both inviters, may consent
    ALREADY_THERE = auto()
    HAS_BRANCH = auto()  # it is an invitee of the moving node, and no consent lists its logs
    TOO_DEEP = auto()
    TOO_OLD = auto()  # it has not advertised support for moves
    NO_CONSENT = auto()
    READER = auto()  # it would become a writer


class MoveRefused(JournalError):
    def __init__(self, journal: str, obstacle: MoveObstacle, node: bytes) -> None:
        super().__init__(f"could not move a node in {journal!r}: {obstacle.name.lower()}")
        self.journal = journal
        self.obstacle = obstacle
        self.node = node


@dataclass(frozen=True, slots=True)
class MovePlanner:
    """Checks moves in the journal of `facts`. Its methods raise MoveRefused."""

    facts: StoredFacts

    def is_in_tree(self, node: bytes) -> bool:
        return node == self.facts.me or self.facts.nodes.row(node).is_in_tree

    def has_inviter(self, node: bytes) -> bool:
        return self.facts.nodes.row(node).inviter is not None

    def may_write(self, node: bytes) -> bool:
        """Return whether the latest terms that its inviter signed for `node` allow writing."""
        nodes = self.facts.nodes
        terms = nodes.terms(nodes.inviters(node)[0], node, self.facts.state.standing)
        return terms is NameTerms.WRITER

    def consent(self, node: bytes, new: bytes) -> list[MoveConsent]:
        """Return the records with which this node lets `node` move to `new`."""
        facts = self.facts
        old = facts.nodes.row(node).inviter
        if old is None or not facts.nodes.may_consent(facts.me, node, new):
            raise self._refusal(MoveObstacle.NOT_ENTITLED, node)
        self._check_paths(node, new)
        number = facts.state.moves.next_number(node)
        sizes = {log.id: log.size for log in facts.logs_of(node)}
        return [MoveConsent(node, number, old, new, part) for part in _in_parts(sizes)]

    def completion(self, node: bytes, name: str) -> list[MoveDone]:
        """Return the records that complete a move of `node`, which now follows this node."""
        facts = self.facts
        moves = facts.state.moves
        # A stolen top can sign any consent, even for a move to the node's current inviter.
        if facts.nodes.row(node).inviter == facts.me or not moves.is_allowed(node, facts.me):
            return []
        sizes = {
            log.id: facts.nodes.size_from_others(node, log.id, log.size)
            for log in facts.logs_of(node)
        }
        return [MoveDone(node, moves.next_number(node), name, part) for part in _in_parts(sizes)]

    def check_arrival(self, node: bytes, *, may_write: bool) -> None:
        """Check that `node` may move to this node."""
        facts = self.facts
        self._check_paths(node, facts.me)
        if not facts.state.moves.is_allowed(node, facts.me):
            raise self._refusal(MoveObstacle.NO_CONSENT, node)
        if may_write and not self.may_write(node):
            raise self._refusal(MoveObstacle.READER, node)

    def _check_paths(self, node: bytes, new: bytes) -> None:
        """Check the chains of inviters above `node` and above its new inviter `new`."""
        nodes = self.facts.nodes
        removed = self.facts.state.standing.by_node
        old_path = [node, *nodes.inviters(node)]
        new_path = [new, *nodes.inviters(new)]
        # Check each path up to this node if both lead through it, or else up to where they meet.
        shared = [key for key in old_path if key in new_path]
        top = self.facts.me if self.facts.me in shared else next(iter(shared), None)
        paths = [path[: path.index(top) + 1] if top else path for path in (old_path, new_path)]
        for key in (node, *paths[1]):
            if key in removed:
                raise self._refusal(MoveObstacle.REMOVED, key)
        if new in old_path[:2]:
            raise self._refusal(MoveObstacle.ALREADY_THERE, node)
        if invitees := set(nodes.invitees(node)).difference(removed):
            raise self._refusal(MoveObstacle.HAS_BRANCH, min(invitees))
        if len(new_path) > LEVELS_MAX:
            raise self._refusal(MoveObstacle.TOO_DEEP, new)
        # A node of release 0.12 would neither adopt nor forward the move's records. Distant nodes
        # have no handshake in which to advertise a feature, but only a node that supports moves
        # signs terms when it names a neighbor. So both ends of each link must have signed terms.
        for path in paths:
            for link in pairwise(path):
                for signer, named in (link, link[::-1]):
                    if signer not in removed and nodes.terms(signer, named) is None:
                        raise self._refusal(MoveObstacle.TOO_OLD, signer)

    def _refusal(self, obstacle: MoveObstacle, node: bytes) -> MoveRefused:
        return MoveRefused(self.facts.journal, obstacle, node)


def _in_parts(sizes: Mapping[bytes, int]) -> list[dict[bytes, int]]:
    """Split the nonempty logs into lists that each fit in a record. Return at least one list."""
    listed = [(log, size) for log, size in sizes.items() if size]
    return list(map(dict, batched(listed, LOGS_MAX, strict=False))) or [{}]
