"""Act as owners who run the command that `Remedies.advise` chooses for each difference."""

from functools import partial
from typing import TYPE_CHECKING

from identity.trust import Right
from sync.journal.entry import EntryPlace
from sync.journal.remedies import Advice, Remedy
from testnet.world.site import Site
from testnet.world.splits.node import TrustingProcess

if TYPE_CHECKING:
    from testnet.world.splits.world import SplitWorld

# For these, a node prints only `journal acknowledge`, or refers to the peer. No log forks here.
NO_COMMAND = frozenset(
    {
        Remedy.PEER_LACKS,
        Remedy.READER_WROTE,
        Remedy.ERASED_HERE,
        Remedy.ERASED_THERE,
        Remedy.FORK,
        Remedy.UNEXPLAINED,
    }
)


class SimulatedOwners:
    """The owners of all nodes except the stolen one."""

    def __init__(self, world: SplitWorld) -> None:
        self._world = world
        self._oracle = world.split_oracle
        self._followed: set[tuple[Site, Advice]] = set()
        # Careful owners erase what the thief wrote before they fetch that key's other entries.
        self._are_careful = world.dice.random() < 0.5

    def advice(self, site: Site, peer: Site) -> list[Advice]:
        journals = self._world.process_of(site).mesh.journals
        return journals.remedies.advise(journals.tallies.with_peer(peer.me))

    def run_commands(self) -> bool:
        """Run each command that is printed now, and return whether there was any."""
        printed = [
            (site, advice)
            for site, peer in self._world.honest_ends()
            for advice in self.advice(site, peer)
            if self._has_command(site, peer, advice)
        ]
        for site, advice in printed:
            found = advice.difference
            where = self._oracle.describe(site, self._world.site_of(found.peer), found.author)
            what = f"{advice.remedy.name}: {where}, {found.here} and {found.there}"
            self._world.oracle.check((site, advice) not in self._followed, f"no effect of {what}")
            self._followed.add((site, advice))
            self._world.counts[advice.remedy.name.lower()] += 1
            self._world.act(site, f"follows {what}", partial(self._follow, advice))
        return bool(printed)

    def _has_command(self, site: Site, peer: Site, advice: Advice) -> bool:
        if advice.remedy is Remedy.OWN_ENTRIES_REFUSED:
            return not self._world.process_of(peer).manager.covers(
                site.me, "journal", advice.difference.author.journal
            )
        return advice.remedy not in NO_COMMAND

    def _follow(self, advice: Advice, process: TrustingProcess) -> None:
        found = advice.difference
        journal = found.author.journal
        mesh = process.mesh
        match advice.remedy:
            case Remedy.ACCEPT_ALL_WRITERS:
                rights = [Right("writers", journal)]
                process.manager.replace(process.manager.store.add(found.peer, rights=rights))
            case Remedy.REFETCH:
                self._refetch(advice, process)
            case Remedy.OWN_ENTRIES_REFUSED:
                self._resolve_refusal(advice, process)
            case Remedy.HOLES:
                with mesh.transaction():
                    mesh.after_commit(mesh.journals.ask_for_holes(journal, after=0))
            case _:
                self._apply_erasures(advice, process)

    def _apply_erasures(self, advice: Advice, process: TrustingProcess) -> None:
        assert advice.signer is not None, f"{advice.remedy} applies no erasures"
        journals = process.mesh.journals
        is_own = advice.remedy is Remedy.APPLY_ERASURES
        release = journals.release_erasures if is_own else journals.release_erasures_of_others
        count = 1
        while count:
            with process.mesh.transaction():
                count, effects = release(advice.difference.author.journal, advice.signer)
                process.mesh.after_commit(effects)

    def _refetch(self, advice: Advice, process: TrustingProcess) -> None:
        found = advice.difference
        peer = self._world.site_of(found.peer)
        forged = self._oracle.shown(peer)[found.author].intersection(self._world.causes.forged)
        if forged and self._are_careful:
            erase = partial(_erase_everywhere, found.author.journal, sorted(forged))
            self._world.act(peer, f"erases {len(forged)} entries of the thief", erase)
            self._followed.discard((process.site, advice))
            return
        self._oracle.refetched(process.site, found.peer, found.author, found.lacking)
        mesh = process.mesh
        with mesh.transaction():
            effects = mesh.journals.permit(found.peer, found.author, found.lacking, process.now())
            mesh.after_commit(effects)

    def _resolve_refusal(self, advice: Advice, process: TrustingProcess) -> None:
        """Erase the refused entries if nobody else has them, or let their author write."""
        site = process.site
        author = advice.difference.author
        peer = self._world.site_of(advice.difference.peer)
        shown = self._oracle.shown
        refused = shown(site)[author] - shown(peer)[author]
        others = (other for other in self._world.sites if other is not site)
        if self._are_careful and all(refused.isdisjoint(shown(other)[author]) for other in others):
            with process.mesh.transaction():
                effects = process.mesh.journals.erase(
                    author.journal, sorted(refused), process.now()
                )
                process.mesh.after_commit(effects)
        else:
            share = partial(_share, author.journal, site)
            self._world.act(peer, f"shares {author.journal} with {site.name}", share)

    def acknowledge(self) -> None:
        """Run `journal acknowledge` wherever a difference remains, and check that it covers all."""
        for site, peer in self._world.honest_ends():
            self._oracle.check_remainder(site, peer)
            process = self._world.process_of(site)
            journals = process.mesh.journals
            theirs = {item.difference.author: item.remedy for item in self.advice(peer, site)}
            for advice in self.advice(site, peer):
                author = advice.difference.author
                what = self._oracle.describe(site, peer, author)
                is_loop = advice.remedy is Remedy.PEER_LACKS is theirs[author]
                self._world.oracle.check(not is_loop, f"each node refers to the other: {what}")
                with process.mesh.transaction():
                    journals.tallies.acknowledge(author.journal)
                is_silenced = journals.store.differences.is_acknowledged(advice.difference)
                self._world.oracle.check(is_silenced, f"no effect of acknowledging: {what}")
                self._world.counts[f"acknowledged_{advice.remedy.name.lower()}"] += 1


def _erase_everywhere(journal: str, places: list[EntryPlace], process: TrustingProcess) -> None:
    mesh = process.mesh
    with mesh.transaction():
        mesh.after_commit(mesh.journals.erase_everywhere(journal, places, process.now()))


def _share(journal: str, reader: Site, process: TrustingProcess) -> None:
    store = process.manager.store.without_right(reader.me, Right("reader", journal))
    process.manager.replace(store.add(reader.me, rights=[Right("journal", journal)]))
