"""Tell a journal's readers about entries that a peer shows, and this node does not.

The tallies store each such difference, so reads can report it while the peer is away, and on a
stopped node. A notice only names the difference. `status` has the command that ends it, because
only the owner can decide that, and a reader may be an API client.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.cut_off import cut_off_notices
from akshi_mesh.features.journal.notes import MORE_AUTHORS, SHOWN_MAX, STATUS, author_subject
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.presentation.human import plural
from identity.trust import TrustStore
from sync.journal.differences import Difference, Holding
from sync.journal.tables.differences import DifferenceTable, has_difference_tables
from sync.journal.tables.lookups import size_of_logs
from sync.journal.terms import CUT_OFF_MARKS, JournalNode
from sync.storage.database import Database

if TYPE_CHECKING:
    from sync.engine import SyncEngine
    from sync.journal.engine import JournalEngine

STOPPED_MAX: Final = 1_024  # differences that a read of a stopped node examines, as on any other


def running_notices(
    engine: JournalEngine, journal: str, name_of: Callable[[bytes], str]
) -> list[Note]:
    """Return the notices for a read of `journal` on a running node."""
    table = engine.store.differences
    upstream = engine.trees.links(journal).upstream
    partial = cut_off_notices(table, journal, upstream, name_of)
    if upstream and journal in table.own_writers_only():
        partial.append(_partial_notice(journal))
    if not table.in_journal(journal, 1):
        return partial  # the usual case costs one index lookup
    differences = [
        found
        for found in engine.tallies.in_journal(journal)
        if not (found.lacking and engine.remedies.is_reader(found.author))
    ]
    return partial + _notices(_unacknowledged(table, differences), name_of)


def stopped_notices(
    database: Database,
    trust: Callable[[], TrustedNodes],
    journal: str,
    name_of: Callable[[bytes], str],
) -> list[Note]:
    """Return the same notices on a stopped node, which has no engine to consult."""
    if not has_difference_tables(database):
        return []  # an older release ran last

    def may_write(node: bytes) -> bool:
        is_for_devices = journal in trust().store.shared_with_devices()
        is_device = is_for_devices and trust().is_own_device(node)
        return is_device or trust().covers(node, "journal", journal)

    def is_reader(node: bytes) -> bool:
        return trust().covers(node, "reader", journal) and not may_write(node)

    def is_current(found: Difference) -> bool:
        if found.here.stored < found.there.stored <= size_of_logs(database, *found.author):
            return False  # another peer has supplied the entries
        if found.lacking and is_reader(found.author.node):
            return False
        peer = found.peer
        return may_write(peer) or is_reader(peer) or trust().covers(peer, "keeper", journal)

    table = DifferenceTable(database)
    differences = _unacknowledged(table, table.in_journal(journal, STOPPED_MAX))
    notices = _notices(list(filter(is_current, differences)), name_of)
    if journal in table.own_writers_only() and trust().store.upstream_of(journal):
        notices.insert(0, _partial_notice(journal))
    if table.peers_marking(journal, CUT_OFF_MARKS):  # avoids reading the trust file in most cases
        notices[:0] = cut_off_notices(table, journal, trust().store.upstream_of(journal), name_of)
    return notices


def removal_notices(database: Database, store: TrustStore, journal: str) -> list[Note]:
    """Name the writers of `journal` that a node above has removed from other journals."""
    writers = [
        key
        for key, removal in sorted(store.removals.items())
        if removal.is_open
        and journal not in removal.journals
        and size_of_logs(database, journal, key)
    ]
    if not writers:
        return []
    names = ", ".join(map(store.name_of, writers[:SHOWN_MAX]))
    if rest := writers[SHOWN_MAX:]:
        names += f" and {len(rest)} more"
    text = f"{journal!r} may show a thief's edits: a node above this one has removed {names}"
    return [{"text": text, "hint": STATUS, "subject": "removed-writers"}]


def _partial_notice(journal: str) -> Note:
    return {
        "text": f"this node leaves out the other writers of {journal!r}, so its totals are partial",
        "hint": f"to get them: akshi-node journal accept {journal} --all-writers",
        "subject": "own-writers",
    }


def _unacknowledged(table: DifferenceTable, differences: Sequence[Difference]) -> list[Difference]:
    # The tallies omit strangers after `--other-writers`, but only from the next comparison on.
    without_strangers = table.own_writers_only() if differences else frozenset()

    def is_left_out(found: Difference) -> bool:
        is_stranger = not found.here.stored and found.author.node != found.peer
        return is_stranger and found.author.journal in without_strangers

    return [
        found for found in differences if not (is_left_out(found) or table.is_acknowledged(found))
    ]


def _notices(differences: Sequence[Difference], name_of: Callable[[bytes], str]) -> list[Note]:
    """Describe each author once, with the peer that shows the most of its entries."""
    largest = {found.author: found for found in sorted(differences, key=_count)}
    authors = sorted(largest)  # not by count, so that growing counts do not change the subjects
    notices: list[Note] = []
    for author in authors[:SHOWN_MAX]:
        found = largest[author]
        entries = plural(_count(found), "entry") if _count(found) else "entries"
        text = (
            f"{name_of(found.peer)} shows {entries} by {name_of(author.node)} "
            f"in {author.journal!r} that this node does not"
        )
        notices.append({"text": text, "hint": STATUS, "subject": author_subject(author.node)})
    if rest := authors[SHOWN_MAX:]:
        text = (
            f"peers show entries by {plural(len(rest), 'more author')} "
            f"in {rest[0].journal!r} that this node does not"
        )
        notices.append({"text": text, "hint": STATUS, "subject": MORE_AUTHORS})
    return notices


def _count(found: Difference) -> int:
    """Return how many more entries the peer shows, or 0 if each side hides different ones."""
    return max(found.lacking, found.there.shown - found.here.shown)


class RefusedAuthors:
    """The authors whose logs connected peers offer in one journal, and this node refuses.

    Unlike a difference, a refusal is also known with a peer that sends no tally.
    """

    def __init__(self, mesh: SyncEngine, journal: str) -> None:
        self._engine = mesh.journals
        self._journal = journal

    def to_report(self) -> dict[bytes, bytes]:
        """Map each author that reads should mention to its node."""
        refused = self._engine.peers.rejected_authors(self._journal)
        if not refused:
            return {}
        table = self._engine.store.differences
        leaves_out_strangers = self._journal in table.own_writers_only()
        differing = {found.author.node for found in self._engine.tallies.in_journal(self._journal)}
        former = self.former(refused)

        def is_reported(node: bytes) -> bool:
            if table.is_acknowledged(self._lack_of(node)):
                return False
            if self._engine.remedies.is_reader(JournalNode(self._journal, node)):
                return True
            if leaves_out_strangers and not self._engine.store.has_log_from(self._journal, node):
                return False
            # A former writer's log is refused even if this node has all of it.
            return node not in former or node in differing

        return {author: node for author, node in refused.items() if is_reported(node)}

    def former(self, refused: Mapping[bytes, bytes]) -> set[bytes]:
        """Return the nodes in `refused` that are blocked or revoked, or may no longer write.

        `trust remove` leaves no record, so only a stored log tells a removed node from a stranger.
        """
        engine = self._engine
        journal = self._journal
        policy = engine.remedies.policy
        return {
            node
            for author, node in refused.items()
            if policy.is_barred(journal, node)
            or policy.is_barred(journal, author)
            or (
                engine.store.has_log_from(journal, node)
                and not engine.peers.may_write(node, journal)
            )
        }

    def has_former(self) -> bool:
        """Return whether `--all-writers` could bring back a writer that the owner has removed."""
        return self._engine.remedies.has_former_writer(self._journal)

    def acknowledge(self) -> None:
        """End the present notes, even those for which no tally has shown a difference."""
        nodes = set(self.to_report().values())
        with self._engine.store.database.transaction():
            for node in nodes:
                self._engine.store.differences.acknowledge(self._lack_of(node))

    def _lack_of(self, node: bytes) -> Difference:
        """Return a difference that matches any of `node`'s missing entries, with any peer."""
        return Difference(b"", JournalNode(self._journal, node), Holding(), Holding(1), lacking=1)
