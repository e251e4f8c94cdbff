"""Act as the users of one tree, and as the thief or liar among them."""

from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Final

from sync.journal.engine import JournalEngine
from sync.journal.entry import ERASURES, NONCE_BYTES, Entry, time_at
from sync.journal.messages import Effect
from sync.journal.tree.rulings import EntryErasure, Naming, NodeCut, Retirement, Ruling
from testnet.world import stored
from testnet.world.site import ORDERS
from testnet.world.splits.causes import RECORDS
from testnet.world.splits.layout import SHARED, STOCK
from testnet.world.splits.node import TrustingProcess

if TYPE_CHECKING:
    from testnet.world.trees.world import TreeWorld

WRITES_A_NODE: Final = 5
THIEF_WRITES: Final = 6
CLEANED: Final = RECORDS[0]


class Plot(Enum):
    LAPTOP = "a stolen laptop is removed by its depot"
    LAPTOP_FROM_TOP = "a stolen laptop is removed by the top"
    DEPOT = "a stolen depot is removed by the top"
    TOP = "a stolen top is removed by each depot"
    CLEANUP = "a record is erased"
    WITHDRAWAL = "a laptop lies, and nobody removes it"


class TreeStory:
    """Schedules the workload of one `TreeWorld`.

    Attributes:
        liar: The node that is stolen or runs a changed client, if any.
        judges: The nodes whose arrivals decide what the liar had written in time.
        cleaner: The node that erases the record `CLEANED`, if any.
    """

    def __init__(self, world: TreeWorld, plot: Plot) -> None:
        self._world = world
        self._dice = world.dice
        self.plot = plot
        top, north, south, laptop = world.sites[:4]
        self.liar = {Plot.DEPOT: north, Plot.TOP: top, Plot.CLEANUP: None}.get(plot, laptop)
        judges = {Plot.DEPOT: [top], Plot.TOP: [north, south], Plot.LAPTOP_FROM_TOP: [top, north]}
        self.judges = judges.get(plot, [north])
        self.cleaner = self._dice.choice([top, north]) if plot is Plot.CLEANUP else None
        self._removers = {Plot.LAPTOP_FROM_TOP: [top], Plot.CLEANUP: [], Plot.WITHDRAWAL: []}.get(
            plot, self.judges
        )
        self._stolen_at_ms: int | None = None

    def schedule(self) -> None:
        world = self._world
        for site in world.sites * WRITES_A_NODE:
            if site is not world.puppet:
                world.command(self._dice.uniform(3, world.plan.faults_s), site, self._write)
        if self.cleaner:
            world.command(self._dice.uniform(20, 50), self.cleaner, self._clean_up)
        else:
            world.agenda.at(self._dice.uniform(18, 32), self._turn)

    def repeat_lost_commands(self) -> None:
        """Run a command again if a restore has lost it, before any peer had its ruling."""
        world = self._world
        for site in filter(lambda site: site.restores, world.sites):
            journals = world.process_of(site).mesh.journals
            if site is self.cleaner and not journals.patches.is_retired(ORDERS, CLEANED):
                world.act(site, "", self._clean_up)
                world.counts["repeated"] += 1
            if site not in self._removers or self.liar is None:
                continue
            if not all(journals.trees.is_removed(name, self.liar.me) for name in SHARED):
                world.act(site, "", self._remove)
                world.counts["repeated"] += 1

    # --- honest users -----------------------------------------------------------------------------

    def _write(self, process: TrustingProcess) -> None:
        site = process.site
        is_forged = self._stolen_at_ms is not None and self.plot is not Plot.WITHDRAWAL
        is_forged &= site in (self.liar, self._world.puppet)
        with self._world.tree_oracle.writing(process, is_forged=is_forged):
            # After a restore, dates stand in for arrivals, and a backdated entry may stay.
            if (
                is_forged
                and "backup" not in self._world.plan.crash_kind
                and self._dice.random() < 0.3
            ):
                self._backdate(process)
            else:
                self._world.causes.write(process)

    def _clean_up(self, process: TrustingProcess) -> None:
        self._world.trace.note(process.site.name, f"erases the record {CLEANED}")
        _run(process, lambda engine: engine.erase_record(ORDERS, CLEANED, process.now()))

    def _remove(self, process: TrustingProcess) -> None:
        """Run `trust remove --undo-after`."""
        liar = self.liar
        after_ms = self._stolen_at_ms
        assert liar is not None
        assert after_ms is not None
        self._world.trace.note(process.site.name, f"removes {liar.name}")

        def remove(engine: JournalEngine) -> list[Effect]:
            now = process.now()
            names = [*SHARED, *self._world.private.shared_by(process.site, liar)]
            plans = [
                engine.trees.plan_removal(name, liar.me, after_ms, now.wall_ms) for name in names
            ]
            return [effect for plan in plans for effect in engine.remove_writer(plan, now)[1]]

        # The top can only name a laptop of which it has heard.
        journals = process.mesh.journals
        if self.plot is Plot.LAPTOP_FROM_TOP and not all(
            journals.trees.view.inviter_of(name, liar.me) for name in SHARED
        ):
            self._world.command(2.0, process.site, self._remove)
            return
        trees = journals.trees
        has_left = any(liar.me in trees.state(name).departed for name in SHARED)
        if has_left and process.site is not self._world.sites[0]:
            self._removers = [self._world.sites[0]]  # as the old depot's refusal advises
            self._world.command(2.0, self._removers[0], self._remove)
            return
        _run(process, remove)
        if process.manager.store.get(liar.me):
            process.manager.replace(process.manager.store.remove(liar.me))

    # --- the liar ---------------------------------------------------------------------------------

    def _turn(self) -> None:
        """Let the liar's node be stolen, or start to lie."""
        world = self._world
        liar = self.liar
        assert liar is not None
        self._stolen_at_ms = world.agenda.moment().wall_ms
        world.trace.note(liar.name, "turns")
        world.tree_oracle.note_turn()
        uniform = self._dice.uniform
        if world.puppet:
            world.agenda.after(0.01, partial(world.boot, world.puppet))
        for site in filter(None, (liar, world.puppet)):
            for _ in range(THIEF_WRITES):
                world.command(uniform(0.01, 25), site, self._write)
            world.command(uniform(0.01, 15), site, self._vandalize)
        for site in self._removers:
            world.command(uniform(8, 30), site, self._remove)

    def _backdate(self, process: TrustingProcess) -> None:
        assert self._stolen_at_ms is not None
        entry = self._entry(time_at(self._stolen_at_ms - 10_000), "", "backdated")
        _run(process, partial(_sign, process, STOCK, [entry]))

    def _vandalize(self, process: TrustingProcess) -> None:
        """Erase all entries and records, and claim and remove every node that is not a neighbor."""
        world = self._world
        site = process.site
        world.trace.note(site.name, "signs all that it can")
        assert self._stolen_at_ms is not None
        # Removing a neighbor would close the link over which these rulings must travel.
        near = [site, *world.layout.neighbors(site)]
        others = [other.me for other in world.sites if other not in near]
        for journal in SHARED:
            places = sorted(stored.by_place(site, journal))
            rulings: list[Ruling] = [Naming(key, "claimed") for key in others]
            rulings += map(EntryErasure, self._dice.sample(places, len(places) * 2 // 3))
            for place in places if journal == ORDERS else ():
                rulings.append(EntryErasure(place, world.tree_oracle.record_at(place) or CLEANED))
            rulings += map(Retirement, RECORDS)
            rulings += (NodeCut(key, {}, after_ms=self._dice.choice((None, 0))) for key in others)
            time = process.mesh.journals.clock.tick(process.now().wall_ms)
            entries = [self._entry(time, getattr(it, "record", ""), str(it)) for it in rulings]
            _run(process, partial(_sign, process, journal + ERASURES, entries))

    def _entry(self, time: int, tag: str, text: str) -> Entry:
        return Entry(time, self._dice.randbytes(NONCE_BYTES), "", tag, text)


def _sign(
    process: TrustingProcess, journal: str, entries: Iterable[Entry], engine: JournalEngine
) -> list[Effect]:
    for entry in entries:
        engine.store.pending.append(journal, process.site.me, entry)
    engine.may_have_unsealed = True
    return engine.flush(process.now())


def _run(process: TrustingProcess, call: Callable[[JournalEngine], list[Effect]]) -> None:
    with process.mesh.transaction(fsync=True):
        process.mesh.after_commit(call(process.mesh.journals))
