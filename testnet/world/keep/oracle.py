"""Check what `keep` removes and what nodes claim. It reads only the databases."""

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from sync.journal.entry import EntryPlace
from testnet.world.oracle import PromiseBroken
from testnet.world.site import Site

if TYPE_CHECKING:
    from testnet.world.keep.world import KeepWorld

# No node can know of an entry that its peer has only just stored. A dead link is noticed within
# 30 s, and on a live one, digests are about 10 s apart.
NEWS_S = 45.0
ROUNDING_S = 0.01  # the nodes' clocks count whole milliseconds
_STORED = "SELECT key, seq, author FROM journal_entries JOIN journal_logs ON id = log"


class ObservedArrival(NamedTuple):
    at_s: float
    boot: int


class KeepOracle:
    """Follows each entry on each node. Its methods raise PromiseBroken."""

    def __init__(self, world: KeepWorld) -> None:
        self._world = world
        self._stored: dict[Site, set[EntryPlace]] = defaultdict(set)
        self._own: dict[Site, set[EntryPlace]] = defaultdict(set)
        self._confirmed: dict[Site, set[EntryPlace]] = defaultdict(set)
        # Every entry that a node stores or has removed, except those that a power loss took back.
        self._arrivals: dict[Site, dict[EntryPlace, ObservedArrival]] = defaultdict(dict)
        self._written: dict[Site, int] = {}

    def observe(self, site: Site) -> None:
        """Note the entries that have arrived since the last call, and check the removed ones."""
        if self._written.get(site) == site.disk.written:
            return
        self._written[site] = site.disk.written
        now_s = self._world.agenda.now_s
        age_s = self._world.age_s(site)
        for place in sorted(self._read(site)):
            self._world.counts["removed"] += 1
            arrival = self._arrivals[site][place]
            stay_s = now_s - arrival.at_s
            # Across a reboot, only the wall clock can tell an age.
            if arrival.boot == site.losses and stay_s < age_s - ROUNDING_S:
                raise PromiseBroken(f"{site.name} removed {place} after only {stay_s:.1f} s")
            if site.me == site.base:
                self._check_relayed(site, place)
                self._world.counts["relayed"] += stay_s > 2 * age_s and place not in self._own[site]
            if place in self._confirmed[site]:
                self._check_delivered(site, place)
                self._world.counts["held"] += stay_s > 2 * age_s

    def _read(self, site: Site) -> set[EntryPlace]:
        """Read the node's entries, and return those that have disappeared."""
        keys = set(site.keys())
        before = self._stored[site]
        self._stored[site] = set()
        for log, seq, author in site.disk.rows(_STORED):
            place = EntryPlace(log, seq)
            self._stored[site].add(place)
            self._arrivals[site].setdefault(
                place, ObservedArrival(self._world.agenda.now_s, site.losses)
            )
            if author in keys:
                self._own[site].add(place)
        return before - self._stored[site]

    def note_confirmed(self, site: Site) -> None:
        """Record that the node has told its user that all its entries are on disk."""
        self.observe(site)
        self._confirmed[site] |= self._own[site] & self._stored[site]

    def note_restart(self, site: Site) -> None:
        """Forget what a power loss has undone, and check that no entry was lost by it."""
        self._read(site)
        sizes: dict[bytes, int] = dict(site.disk.rows("SELECT key, size FROM journal_logs"))
        arrivals = self._arrivals[site]
        for place in [place for place in arrivals if place.seq >= sizes.get(place.log, 0)]:
            del arrivals[place]
        for writer, confirmed in self._confirmed.items():
            for place in sorted(confirmed - self._stored[writer]):
                self._check_delivered(writer, place)

    def _check_delivered(self, writer: Site, place: EntryPlace) -> None:
        peers = (site for site in self._world.sites if site is not writer)
        if not any(place in self._arrivals[peer] for peer in peers):
            raise PromiseBroken(f"{writer.name} lost {place} before a peer had it")

    def _check_relayed(self, base: Site, place: EntryPlace) -> None:
        """Check that every station has had an entry, because all take all writers from `base`."""
        for station in self._world.sites:
            if place not in self._arrivals[station]:
                raise PromiseBroken(f"{base.name} removed {place}, which {station.name} never got")

    def check_up_to_date(self, site: Site, peer: Site) -> None:
        """Check the claim of `site` that it and `peer` have had each other's entries."""
        self._world.counts["claims"] += 1
        claim = f'{site.name} says "up to date" about {peer.name}'
        if lacking := self._lacking(peer, site):
            raise PromiseBroken(f"{claim}, which lacks {lacking[0]}")
        for place in self._lacking(site, peer):
            known_s = self._world.agenda.now_s - self._arrivals[peer][place].at_s
            if known_s > NEWS_S:
                raise PromiseBroken(f"{claim}, but has lacked {place} for {known_s:.0f} s")

    def _lacking(self, site: Site, holder: Site) -> list[EntryPlace]:
        """Return the entries of `holder` that `site` never had, and that the claim covers.

        The full claim is "up to date (keep trims ...)", which leaves out the part of a log that a
        node has removed. That part can have a gap, whose entries the node then no longer wants.
        """
        lacking = sorted(self._stored[holder] - self._arrivals[site].keys())
        sql = "SELECT removed FROM journal_logs WHERE key = ?"
        return [
            place for place in lacking if place.seq >= (site.disk.value(sql, (place.log,)) or 0)
        ]

    @property
    def readings(self) -> int:
        return sum(map(len, self._confirmed.values()))

    def remaining(self) -> str:
        """Name a node that still stores entries, or return "" if all have expired."""
        names = (f"{site.name} keeps {len(kept)}" for site, kept in self._stored.items() if kept)
        return next(names, "")
