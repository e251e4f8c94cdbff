"""With `Plan.erasures`, each node writes to `SECRETS`, and erases its own and others' entries."""

from functools import partial
from typing import TYPE_CHECKING

from sync.journal.entry import ERASURES, Entry, EntryPlace
from testnet.world.site import BOSS, SECRETS, Site
from testnet.world.stored import by_place

if TYPE_CHECKING:
    from testnet.world.process import Process

PAUSE_S = 5.0  # Maximum time between actions. It keeps a node below the daily limit.


class SimulatedErasures:
    """Acts as the owners of all nodes, and checks the outcome."""

    def __init__(self, sites: list[Site]) -> None:
        self._sites = sites
        # Each action has its node's number of restores, because a later restore may undo it.
        self._written: list[tuple[Site, int, EntryPlace]] = []
        self._erased: list[tuple[Site, int, EntryPlace]] = []

    def act(self, process: Process) -> None:
        """Write a batch or erase an entry, and schedule the next action."""
        world = process.world
        if world.agenda.now_s >= world.plan.faults_s:
            return
        site = process.site
        journals = process.mesh.journals
        now = process.now()
        before = by_place(site, SECRETS)
        places = [world.dice.choice(sorted(before))] if before and world.dice.random() < 0.6 else []
        with process.mesh.transaction():
            if not places:
                author = world.dice.choice((site.me, site.agent_keys[BOSS].public_key))
                texts = ["secret"] * world.dice.randint(1, 5)
                journals.append_batch(SECRETS, author, tag="", texts=texts, originator="", now=now)
            process.mesh.after_commit(journals.erase(SECRETS, places, now))
        site.disk.flush()
        written = by_place(site, SECRETS).keys() - before
        self._written += [(site, site.restores, place) for place in written]
        self._erased += [(site, site.restores, place) for place in places]
        again = partial(world.on, process, "", partial(self.act, process))
        world.agenda.after(world.dice.uniform(0.0, PAUSE_S), again)

    def divergence(self) -> str:
        """Name a node that has an erased entry, or lacks another one."""
        records = (
            data for site in self._sites for data in by_place(site, SECRETS + ERASURES).values()
        )
        everywhere = {EntryPlace.parse(Entry.parse(data).text) for data in records}
        erased = [(site, place) for site, count, place in self._erased if count == site.restores]
        writers = {place: site for site, _, place in self._written}
        everywhere |= {place for site, place in erased if writers.get(place) is site}
        known = {place for site, count, place in self._written if count == site.restores}
        known.update(*(by_place(site, SECRETS) for site in self._sites))
        for site in self._sites:
            held = by_place(site, SECRETS).keys()
            gone = everywhere | {place for eraser, place in erased if eraser is site}
            if kept := held & gone:
                return f"{site.name} still has the erased entry {min(kept)}"
            local = site.disk.rows("SELECT log, seq FROM erasures WHERE eraser = x''")
            if lost := known.difference(held, gone, local):
                return f"{site.name} lacks the entry {min(lost)}"
        return ""
