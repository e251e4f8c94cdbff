"""Compare what the nodes report with what their databases show, without using any tally code.

1. On a quiet link, both nodes report exactly the authors whose entries differ.
2. The printed commands end each difference, unless an owner's own decision explains it.
3. A node that knows of a revocation gets that key's entries only from its informant, or as many as
   its owner has asked for.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from typing import TYPE_CHECKING

from sync.journal.entry import EntryPlace
from sync.journal.link import TallyVerdict
from sync.journal.terms import JournalNode
from sync.records.index import RecordIndex, finish
from testnet.world.oracle import PromiseBroken
from testnet.world.site import ORDERS, Site
from testnet.world.splits.causes import RECORDS
from testnet.world.splits.layout import SHARED

if TYPE_CHECKING:
    from testnet.world.splits.world import SplitWorld

ShownByAuthor = defaultdict[JournalNode, set[EntryPlace]]


class SplitOracle:
    """Observes a `SplitWorld`, and raises `PromiseBroken` when one of the rules is violated."""

    def __init__(self, world: SplitWorld) -> None:
        self._world = world
        self._check = world.oracle.check
        self._nodes = {key: site.me for site in world.sites for key in site.keys()}  # noqa: SIM118
        # For each node that knows of the theft: since when, and the peer that told it, if any.
        self._informed: dict[Site, tuple[float, bytes | None]] = {}
        self._refetched: Counter[tuple[Site, bytes, JournalNode]] = Counter()  # entries still due

    def shown(self, site: Site) -> ShownByAuthor:
        """Return the places of the entries that `site` shows. Without forks, they suffice."""
        rows = site.disk.rows(
            "SELECT n.name, l.author, l.key, e.seq FROM journal_entries e"
            " JOIN journal_logs l ON l.id = e.log JOIN journal_names n ON n.id = l.journal"
            " WHERE e.seq < l.visible"
        )
        shown: ShownByAuthor = defaultdict(set)
        for journal, author, log, seq in rows:
            if journal in SHARED:
                shown[JournalNode(journal, self._nodes[author])].add(EntryPlace(log, seq))
        return shown

    def differing(self, first: Site, second: Site) -> set[JournalNode]:
        """Return the authors that the link tallies, and whose entries differ between its ends."""
        here = self.shown(first)
        there = self.shown(second)
        return {
            author
            for author in {*here, *there}
            if here[author] != there[author]
            and not self._leaves_out(first, second, author)
            and not self._leaves_out(second, first, author)
        }

    def _leaves_out(self, site: Site, peer: Site, author: JournalNode) -> bool:
        """Return whether `author` is a stranger that the owner of `site` has chosen to ignore."""
        sql = "SELECT 1 FROM own_writers_only WHERE journal = ?"
        if author.node in (site.me, peer.me) or not site.disk.value(sql, (author.journal,)):
            return False
        keys = site.disk.rows(
            "SELECT author FROM journal_logs l JOIN journal_names n ON n.id = l.journal"
            " WHERE name = ?",
            (author.journal,),
        )
        return all(self._nodes[key] != author.node for (key,) in keys)

    def describe(self, site: Site, peer: Site, author: JournalNode) -> str:
        writer = self._world.site_of(author.node)
        return f"{site.name} with {peer.name} about {writer.name} in {author.journal}"

    # --- rule 1 ---------------------------------------------------------------------------------

    def wrong_verdict(self) -> str:
        """Name a node that is wrong about whether it differs from a peer, or return ""."""
        for link in self._world.open_links():
            truth = TallyVerdict.DIFFERENT if self.differing(*link) else TallyVerdict.SAME
            for site, peer in permutations(link):
                verdict = self._world.process_of(site).mesh.journals.tallies.verdict(peer.me)
                if verdict is not truth:
                    return f"{site.name} says {verdict.name}, not {truth.name}, of {peer.name}"
        return ""

    def check_reports(self) -> None:
        """Check that both ends of each link name exactly the authors that differ."""
        for link in self._world.open_links():
            differing = self.differing(*link)
            for site, peer in permutations(link):
                tallies = self._world.process_of(site).mesh.journals.tallies
                reported = {found.author for found in tallies.with_peer(peer.me)}
                for author in sorted(differing ^ reported):
                    kind = "a false alarm" if author in reported else "a silent difference"
                    raise PromiseBroken(f"{kind}: {self.describe(site, peer, author)}")

    def check_records(self) -> None:
        """Check that linked nodes with the same patches show the same records."""
        for first, second in self._world.open_links():
            if all(author.journal != ORDERS for author in self.differing(first, second)):
                is_same = _records(first) == _records(second)
                self._check(is_same, f"{first.name} and {second.name} show different records")

    # --- rule 2 ---------------------------------------------------------------------------------

    def check_remainder(self, site: Site, peer: Site) -> None:
        """Check that `site` lacks only what it has erased, and what its readers wrote."""
        here = self.shown(site)
        there = self.shown(peer)
        erased = site.disk.rows(
            "SELECT log, seq FROM erasures WHERE eraser = x'' UNION SELECT key, seq"
            " FROM journal_tombstones JOIN journal_logs ON id = log WHERE is_erased"
        )
        for author in sorted(self.differing(site, peer)):
            entry = self._world.trust_files[site].get(author.node)
            is_reader = entry is not None and not entry.covers("journal", author.journal)
            lacking = there[author].difference(here[author], erased)
            what = self.describe(site, peer, author)
            self._check(is_reader or not lacking, f"no command brings {len(lacking)}: {what}")

    # --- rule 3 ---------------------------------------------------------------------------------

    def learned(self, site: Site, informant: bytes | None) -> None:
        """Record that `site` knows of the theft. Only the first call for each site counts."""
        self._informed.setdefault(site, (self._world.agenda.now_s, informant))

    def refetched(self, site: Site, peer: bytes, author: JournalNode, count: int) -> None:
        self._refetched[site, peer, author] = count

    @contextmanager
    def watching(self, site: Site, peer: bytes) -> Iterator[None]:
        """Check the entries that a message from `peer` adds, even if `site` then crashes."""
        thief = self._world.causes.thief
        if thief is None or site not in self._informed:
            yield
            return
        before = self.shown(site)
        written = site.disk.written
        try:
            yield
        finally:
            if site.disk.written != written:
                for author, places in self.shown(site).items():
                    if author.node == thief.me and (arrived := places - before[author]):
                        self._check_arrival(site, peer, author, arrived)

    def _check_arrival(
        self, site: Site, peer: bytes, author: JournalNode, arrived: set[EntryPlace]
    ) -> None:
        since_s, informant = self._informed[site]
        what = self.describe(site, self._world.site_of(peer), author)
        if self._refetched[site, peer, author] >= len(arrived):
            self._refetched[site, peer, author] -= len(arrived)
            return
        self._check(peer == informant, f"a revoked key's entries were accepted: {what}")
        self._world.counts["from_informants"] += len(arrived)
        # This is why an informant is safe: it stopped accepting the key before it told the node.
        forged = self._world.causes.forged
        is_late = any(forged.get(place, 0.0) > since_s for place in arrived)
        self._check(not is_late or bool(self._refetched), f"a late entry was accepted: {what}")


def _records(site: Site) -> list[object]:
    index = RecordIndex(site.disk, ORDERS)
    with site.disk.transaction():
        finish(index.refresh(RECORDS))
        merged = [index.merged(record_id) for record_id in RECORDS]
    return [(record.winners(), record.conflicts()) for record in merged]
