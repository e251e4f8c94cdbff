"""Act as the users whose ordinary work and decisions split a mesh, and as a thief."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from identity.attestation import seal_revocation
from identity.trust import Right
from sync.errors import RecordRefused
from sync.journal.content import PATCH_MARK
from sync.journal.entry import EntryPlace
from sync.records.index import RecordIndex, finish
from sync.records.patch import FieldValue
from sync.records.writing import ChangeRequest, plan_writes
from testnet.world import stored
from testnet.world.process import NONCE_BYTES
from testnet.world.site import BOSS, NETWORK, ORDERS, Site
from testnet.world.splits.layout import SHARED, STOCK
from testnet.world.splits.node import TrustingProcess

if TYPE_CHECKING:
    from testnet.world.splits.world import SplitWorld

Act = Callable[[TrustingProcess], None]
RECORDS = ("order-0", "order-1", "order-2")  # so few that edits collide
WRITES_A_NODE = 6
THIEF_WRITES = 10
RETRY_S = 2.0  # how long a user waits for a node that is down


class SplitCauses:
    """Schedules the workload of one `SplitWorld`.

    Attributes:
        thief: The stolen machine, if any. It keeps running, and writes with its owner's keys.
        forged: The entries that were written there after the theft, and when.
    """

    def __init__(self, world: SplitWorld) -> None:
        self._world = world
        self._dice = world.dice
        self.thief: Site | None = None
        self.forged: dict[EntryPlace, float] = {}
        self._stolen_at_s = 0.0

    def schedule(self) -> None:
        """Draw how often each cause occurs. Some meshes get none, so that not every link splits."""
        sites = self._world.sites
        dice = self._dice
        for site in sites * WRITES_A_NODE:
            self._after(0.0, site, self.write)
        for act in (self._remove, self._downgrade, self._erase_own, self._erase_here):
            for _ in range(dice.choice((0, 0, 1, 2))):
                self._after(10.0, dice.choice(sites), act)
        if dice.random() < 0.25:
            self._after(10.0, sites[0], self._erase_record)
        if self._world.layout.is_star and dice.random() < 0.5:
            for site in sites[1:]:
                self._after(0.0, site, self._leave_out_strangers)
        if dice.random() < 0.8:
            self._schedule_theft(dice.choice(sites[len(sites) // 2 :]))

    def _schedule_theft(self, thief: Site) -> None:
        self.thief = thief
        self._stolen_at_s = self._world.plan.faults_s * self._dice.uniform(0.2, 0.5)
        for _ in range(THIEF_WRITES):
            self._after(self._stolen_at_s, thief, self.write)
        depot = self._dice.choice(self._world.layout.neighbors(thief))
        if self._dice.random() < 0.7:
            self._world.agenda.at(self._stolen_at_s - 10.0, partial(self._cut_off, thief, depot))
        files = self._world.trust_files
        trusting = [site for site in self._world.sites if files[site].get(thief.me)]
        for site in self._dice.choices([depot, *trusting], k=self._dice.choice((1, 1, 2))):
            self._after(self._stolen_at_s, site, partial(self._revoke, thief))

    def _cut_off(self, *sites: Site) -> None:
        """Partition the network, so that only one side has the stolen key's last entries."""
        network = self._world.network
        network.map.island = {site.index: 1 for site in sites}
        self._world.trace.note("world", f"splits {network.map.island}")
        network.partitioned()

    def _after(self, earliest_s: float, site: Site, act: Act) -> None:
        world = self._world

        def attempt() -> None:
            if site.process is None:
                world.agenda.after(RETRY_S, attempt)
            else:
                world.act(site, "", act)

        world.agenda.at(self._dice.uniform(earliest_s, world.plan.faults_s), attempt)

    # --- entries --------------------------------------------------------------------------------

    def write(self, process: TrustingProcess) -> None:
        """Append some entries or edit a record, as the node or as its agent."""
        site = process.site
        author = self._dice.choice((site.me, site.me, site.agent_keys[BOSS].public_key))
        journal = self._dice.choice(SHARED)
        journals = process.mesh.journals
        now = process.now()
        now_s = self._world.agenda.now_s
        before = stored.by_place(site, journal)
        with process.mesh.transaction():
            if journal == STOCK:
                texts = ["counted"] * self._dice.randint(1, 3)
                journals.append_batch(STOCK, author, tag="", texts=texts, originator="", now=now)
            else:
                self._edit_record(process, author)
            process.mesh.after_commit(journals.flush(now))
            written = stored.by_place(site, journal).keys() - before
            if site is self.thief and now_s >= self._stolen_at_s:
                self.forged.update(dict.fromkeys(written, now_s))
        self._world.trace.note(site.name, f"writes {len(written)} to {journal}")

    def _edit_record(self, process: TrustingProcess, author: bytes) -> None:
        journals = process.mesh.journals
        now = process.now()
        record_id = self._dice.choice(RECORDS)
        if journals.patches.is_retired(ORDERS, record_id):
            return
        values = {"stock": FieldValue.of(self._world.trace.steps)}
        requests = [ChangeRequest(record_id, values, force=True)]
        index = RecordIndex(process.site.disk, ORDERS)
        with suppress(RecordRefused):
            (plan,) = finish(plan_writes(index, requests, now_ms=now.wall_ms))
            texts = list(map(str, plan.patches))
            journals.append_batch(
                ORDERS, author, tag=record_id, texts=texts, originator=PATCH_MARK, now=now
            )

    def _erase_own(self, process: TrustingProcess) -> None:
        self._erase(process, is_own=True)

    def _erase_here(self, process: TrustingProcess) -> None:
        self._erase(process, is_own=False)

    def _erase(self, process: TrustingProcess, *, is_own: bool) -> None:
        """Erase one entry. The engine signs the erasure only if the entry is the node's own."""
        site = process.site
        journal = self._dice.choice(SHARED)
        entries = self._world.split_oracle.shown(site)
        places = sorted(
            place
            for author, shown in entries.items()
            for place in shown
            if author.journal == journal and (author.node == site.me) == is_own
        )
        if places:
            place = self._dice.choice(places)
            self._world.trace.note(site.name, f"erases {place} in {journal}, {is_own=}")
            with process.mesh.transaction():
                effects = process.mesh.journals.erase(journal, [place], process.now())
                process.mesh.after_commit(effects)

    def _erase_record(self, process: TrustingProcess) -> None:
        self._world.trace.note(process.site.name, f"erases the record {RECORDS[0]}")
        with process.mesh.transaction():
            effects = process.mesh.journals.erase_record(ORDERS, RECORDS[0], process.now())
            process.mesh.after_commit(effects)

    # --- trust ----------------------------------------------------------------------------------

    def _revoke(self, thief: Site, process: TrustingProcess) -> None:
        revocation = seal_revocation(
            thief.key,
            network=NETWORK,
            nonce=self._dice.randbytes(NONCE_BYTES),
            issued_ms=process.now().wall_ms,
        )
        self._world.trace.note(process.site.name, f"revokes {thief.name}")
        process.revoked(thief.me, revocation)

    def _remove(self, process: TrustingProcess) -> None:
        if writer := self._random_writer(process):
            self._world.trace.note(process.site.name, f"removes {writer.name}")
            process.manager.replace(process.manager.store.remove(writer.me))

    def _downgrade(self, process: TrustingProcess) -> None:
        journal = self._dice.choice(SHARED)
        store = process.manager.store
        writer = self._random_writer(process)
        if writer and process.manager.covers(writer.me, "journal", journal):
            self._world.trace.note(process.site.name, f"makes {writer.name} a reader of {journal}")
            store = store.without_right(writer.me, Right("journal", journal))
            process.manager.replace(store.add(writer.me, rights=[Right("reader", journal)]))

    def _random_writer(self, process: TrustingProcess) -> Site | None:
        writers = [site for site in self._world.sites if process.manager.store.get(site.me)]
        return self._dice.choice(writers) if writers else None

    def _leave_out_strangers(self, process: TrustingProcess) -> None:
        """Run `journal acknowledge --other-writers`."""
        journals = process.mesh.journals
        with process.mesh.transaction():
            journals.store.differences.set_own_writers_only(STOCK, is_set=True)
            process.mesh.after_commit(journals.update_terms())
