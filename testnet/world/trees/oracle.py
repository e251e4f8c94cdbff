"""Check what the honest nodes of a tree show, from their entries alone.

1. Honest nodes that are still linked show the same entries, and their tallies say so.
2. None shows an entry that was written after the theft, or a patch of the erased record.
3. None lacks an entry that an honest node of its part of the tree wrote, or that had reached a
   judge when the liar turned. A restore of that writer or judge voids the promise. So does the
   right of an author to destroy its own plain entries, which a thief has too.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from sync.journal.entry import Entry, EntryPlace
from sync.journal.link import TallyVerdict
from testnet.world import stored
from testnet.world.site import ORDERS, Site
from testnet.world.splits.layout import SHARED
from testnet.world.splits.node import TrustingProcess
from testnet.world.trees.story import CLEANED, Plot

if TYPE_CHECKING:
    from testnet.world.trees.world import TreeWorld


class WrittenEntry(NamedTuple):
    site: Site
    record: str | None


class EntryPromise(NamedTuple):
    """`holder` had the entry at `place`, and had been restored `restores` times by then."""

    place: EntryPlace
    holder: Site
    restores: int


class TreeOracle:
    """Observes a `TreeWorld`. `forged` has the entries that were written after the theft."""

    def __init__(self, world: TreeWorld) -> None:
        self._world = world
        self._written: dict[EntryPlace, WrittenEntry] = {}
        self._promises: list[EntryPromise] = []
        self.forged: set[EntryPlace] = set()

    def record_at(self, place: EntryPlace) -> str | None:
        return self._written[place].record if place in self._written else None

    @contextmanager
    def writing(self, process: TrustingProcess, *, is_forged: bool) -> Iterator[None]:
        """Note the entries that a node writes, even if it crashes right after the commit."""
        site = process.site
        before = _shown(site)
        try:
            yield
        finally:
            orders = stored.by_place(site, ORDERS)
            for place in _shown(site) - before:
                record = Entry.tag_of(orders[place]) if place in orders else None
                self._written[place] = WrittenEntry(site, record)
                self._promises.append(EntryPromise(place, site, site.restores))
                if is_forged:
                    self.forged.add(place)

    def note_turn(self) -> None:
        story = self._world.story
        for judge in story.judges:
            judge.disk.settle()
            for place in _shown(judge) & self._written.keys():
                site, record = self._written[place]
                if site is not story.liar or record is not None:
                    self._promises.append(EntryPromise(place, judge, judge.restores))

    def problem(self) -> str:
        """Describe a violated rule, or return ""."""
        return next(filter(None, map(self._problem_in, self._groups())), "")

    def _groups(self) -> list[list[Site]]:
        """Return the parts of the tree that stay linked. The liar's branch is cut off with it."""
        world = self._world
        story = world.story
        honest = [site for site in world.sites if site is not story.liar]
        if story.plot is not Plot.TOP:
            return [
                [site for site in honest if all(above in honest for above in world.ancestors(site))]
            ]
        return [
            [site for site in honest if depot in (site, *world.ancestors(site))]
            for depot in story.judges
        ]

    def _problem_in(self, group: list[Site]) -> str:
        world = self._world
        first = group[0]
        shown = _shown(first)
        for site in group:
            here = _shown(site)
            if forged := here & self.forged:
                return f"{site.name} shows the forged entry {self._describe(min(forged))}"
            if differing := here ^ shown:
                return f"{site.name} and {first.name} differ in {self._describe(min(differing))}"
        is_cleaned = world.story.cleaner is not None
        if is_cleaned and any(self.record_at(place) == CLEANED for place in shown):
            return f"{first.name} shows the erased record"
        for promise in self._promises:
            if promise.place in shown or promise.holder not in group:
                continue
            if still_holds(promise) and not (
                is_cleaned and self.record_at(promise.place) == CLEANED
            ):
                return f"{first.name} has lost the honest entry {self._describe(promise.place)}"
        for site in group:
            above = world.inviters.get(site)
            verdict = above and world.process_of(site).mesh.journals.tallies.verdict(above.me)
            if above in group and verdict is not TallyVerdict.SAME:
                return f"{site.name} does not say that it shows the same as its upstream"
        if world.move and (problem := world.move.problem_in(group)):
            return problem
        return world.private.problem_in(group)

    def _describe(self, place: EntryPlace) -> str:
        return f"{place} of {self._written[place].site.name}"


def _shown(site: Site) -> set[EntryPlace]:
    return {place for journal in SHARED for place in stored.by_place(site, journal)}


def still_holds(promise: EntryPromise) -> bool:
    """Return False if a restore, or a power cut before the fsync, has taken the entry."""
    sql = "SELECT 1 FROM journal_logs WHERE key = ? AND size > ?"
    holder = promise.holder
    return holder.restores == promise.restores and bool(holder.disk.value(sql, promise.place))
