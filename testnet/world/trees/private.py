"""Give each depot's branch a journal that the top never sees, and check what happens to it.

1. No message to a node outside the branch contains the journal's name.
2. Nothing from above hides an entry in it: the branch's honest nodes show all that they wrote.
3. An inviter sends nothing to a key that the top has removed, and no honest key stays suspended.
"""

from typing import TYPE_CHECKING, Final

from testnet.world import stored
from testnet.world.oracle import PromiseBroken
from testnet.world.site import Site
from testnet.world.splits.layout import SHARED
from testnet.world.splits.node import TrustingProcess
from testnet.world.trees.oracle import EntryPromise, still_holds
from testnet.world.trees.story import Plot

if TYPE_CHECKING:
    from testnet.world.trees.world import TreeWorld

WRITES_A_NODE: Final = 3
OWNER_S: Final = 20.0  # between two looks at `status`
SUSPEND_S: Final = 0.01  # a node suspends a key right after the commit that adopts its removal


class PrivateJournals:
    """The workload and the oracle of these journals. `journal_of` has each member's journal."""

    def __init__(self, world: TreeWorld) -> None:
        self._world = world
        self.journal_of = {
            site: f"patients-{depot.name}"
            for depot in world.sites[1:3]
            for site in world.sites
            if depot in (site, *world.ancestors(site))
        }
        self._promises: list[EntryPromise] = []
        self._removed_since_s: dict[TrustingProcess, float] = {}

    def shared_by(self, site: Site, other: Site) -> list[str]:
        journal = self.journal_of.get(site)
        return [journal] if journal and journal == self.journal_of.get(other) else []

    def schedule(self) -> None:
        world = self._world
        for site in list(self.journal_of) * WRITES_A_NODE:
            if site is not world.puppet:
                world.command(world.dice.uniform(3, world.plan.faults_s), site, self._write)

    def _write(self, process: TrustingProcess) -> None:
        site = process.site
        journal = self.journal_of[site]
        engine = process.mesh.journals
        now = process.now()
        before = stored.by_place(site, journal)
        with process.mesh.transaction(fsync=True):
            engine.append_batch(journal, site.me, tag="", texts=["seen"], originator="", now=now)
            process.mesh.after_commit(engine.flush(now))
        written = stored.by_place(site, journal).keys() - before
        self._promises += (EntryPromise(place, site, site.restores) for place in sorted(written))

    def answer_notification(self) -> None:
        """Let the inviter's owner run the command that `status` prints, once it does."""
        world = self._world
        liar = world.story.liar
        if world.story.plot is not Plot.LAPTOP_FROM_TOP or liar is None:
            return

        def remove(process: TrustingProcess) -> None:
            removal = process.manager.store.removals.get(liar.me)
            if removal is None or removal.after_ms is None:
                self.answer_notification()
                return
            engine = process.mesh.journals
            now = process.now()
            journal = self.journal_of[liar]
            plan = engine.trees.plan_removal(journal, liar.me, removal.after_ms, now.wall_ms)
            with process.mesh.transaction(fsync=True):
                process.mesh.after_commit(engine.remove_writer(plan, now)[1])
            process.manager.replace(process.manager.store.remove(liar.me))

        world.command(OWNER_S, world.inviters[liar], remove)

    def check_message(self, process: TrustingProcess, receiver: Site, body: bytes) -> None:
        """Raise PromiseBroken if `process` must not send this."""
        world = self._world
        site = process.site
        journal = self.journal_of.get(site)
        if journal and not self.shared_by(site, receiver) and journal.encode() in body:
            raise PromiseBroken(f"{site.name} told {receiver.name} the name {journal}")
        story = world.story
        if story.plot is not Plot.LAPTOP_FROM_TOP or story.liar is None:
            return
        trees = process.mesh.journals.trees
        # After a move, both depots have invited it, unless the new one already trusted it.
        is_new_depot = site is world.inviters[story.liar] and not world.counts["cycles"]
        is_inviter = site is world.sites[1] or is_new_depot
        if is_inviter and any(trees.is_removed(name, story.liar.me) for name in SHARED):
            since_s = self._removed_since_s.setdefault(process, world.agenda.now_s)
            if receiver is story.liar and world.agenda.now_s > since_s + SUSPEND_S:
                raise PromiseBroken(f"{site.name} sent a message to a key that it must suspend")

    def problem_in(self, group: list[Site]) -> str:
        """Describe a violated rule among honest nodes that are still linked, or return ""."""
        for site in group:
            for other in group:
                if self._world.trust_files[site].is_suspended(other.me):
                    return f"{site.name} still suspends the honest {other.name}"
            journal = self.journal_of.get(site)
            shown = stored.by_place(site, journal) if journal else {}
            for promise in self._promises:
                is_due = promise.holder in group and self.shared_by(site, promise.holder)
                if is_due and promise.place not in shown and still_holds(promise):
                    return f"{site.name} lacks the private entry {promise.place}"
        return ""
