"""Split a mesh under faults, check the reports, and let the owners end the differences."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import permutations

from akshi_mesh.features.trust.service import TABLES as TRUST_SCHEMA
from identity.trust import TrustStore
from sync.journal.terms import JournalNode
from sync.records.schema import RECORDS_SCHEMA
from testnet.world.faults import Plan
from testnet.world.oracle import PromiseBroken
from testnet.world.site import Site
from testnet.world.splits.causes import SplitCauses
from testnet.world.splits.layout import MeshLayout
from testnet.world.splits.node import TrustingProcess
from testnet.world.splits.oracle import ShownByAuthor, SplitOracle
from testnet.world.splits.owners import SimulatedOwners
from testnet.world.world import POLL_S, RunReport, World

QUIET_S = 30.0  # A mesh is quiet once no entry has moved for this long: three periodic digests.
SETTLE_S = 400.0  # By then, every node has redialed, and has asked for a tally several times.
STATUS_POLL_S = 1.1  # A node repeats a request for a command at most once a second.
STATUS_POLLS = 4
ROUNDS_MAX = 20  # A command on one node can reveal a difference on the next link.


class SplitWorld(World):
    """A mesh without tasks, whose nodes revoke, remove and downgrade writers. Call `run` once.

    Attributes:
        counts: How many links, differences and commands of each kind the run had.
    """

    def __init__(self, seed: int, *, nodes: int = 6) -> None:
        # An agent that was attested by a clock that is ahead is refused until that time, so such a
        # mesh would not be quiet for an hour.
        plan = replace(Plan.of(seed), wrong_clocks=False, distrusts=False, read_only=False)
        plan = replace(plan, works=0, notes=0, crashes=8, partitions=1, drops=4, faults_s=60.0)
        super().__init__(seed, nodes=nodes, plan=plan)
        self.counts: Counter[str] = Counter()
        self.layout = MeshLayout(self.sites, self.dice)
        self.causes = SplitCauses(self)
        self.split_oracle = SplitOracle(self)
        self.owners = SimulatedOwners(self)
        self.trust_files: dict[Site, TrustStore] = {}
        for site in self.sites:
            site.disk.create([*RECORDS_SCHEMA, *TRUST_SCHEMA])
            site.disk.settle()
            self.save_trust(site, self.layout.draw_trust(site))

    def run(self) -> RunReport:
        """Raise PromiseBroken if a rule of `SplitOracle` is violated."""
        self.split()
        self.settle()
        seen = self._differences()
        self.counts["links"] = len(self.open_links())
        self.counts["split_links"] = len({(site, peer) for site, peer, _ in seen})
        self.owners.run_commands()
        if self.causes.thief is not None:  # an owner's permit must not cover these entries
            self.act(self.causes.thief, "", self.causes.write)
        for _ in range(ROUNDS_MAX):
            self.settle()
            seen |= self._differences()
            if not self.owners.run_commands():
                break
        else:
            raise PromiseBroken(f"commands are still printed after {ROUNDS_MAX} rounds")
        self.owners.acknowledge()
        remaining = self._differences()
        self.counts.update(ended=len(seen - remaining), acknowledged=len(remaining))
        return self._report()

    def split(self) -> None:
        """Run the workload under faults, and then end the faults."""
        for site in self.sites:
            self.agenda.at(self.dice.uniform(0.0, 1.0), partial(self.boot, site))
        self.faults.schedule_faults()
        self.causes.schedule()
        self._until(self.plan.faults_s)
        self.faults.end()
        self._until(self.agenda.now_s + QUIET_S)
        # A real link starts with the hello, so it cannot have lost only that message.
        for wire in list(self.network.wires):
            for process in (wire.dialler, wire.other):
                if wire.far(process).site.me not in self.process_of(process.site).greeted_by:
                    self.network.drop(wire)

    def settle(self) -> None:
        """Wait until the mesh is quiet and all reports are true. Raises PromiseBroken."""
        limit_s = self.agenda.now_s + SETTLE_S
        shown: list[ShownByAuthor] = []
        quiet_at_s = 0.0
        problem = "entries keep moving"
        while self.agenda.now_s < limit_s:
            self._until(self.agenda.now_s + POLL_S)
            previous = shown
            shown = list(map(self.split_oracle.shown, self.sites))
            if shown != previous or not self._is_connected():
                quiet_at_s = self.agenda.now_s + QUIET_S
            elif self.agenda.now_s >= quiet_at_s:
                problem = self.split_oracle.wrong_verdict()
                if not problem:
                    self._run_status()
                    self.split_oracle.check_reports()
                    self.split_oracle.check_records()
                    return
        raise PromiseBroken(problem)

    def _run_status(self) -> None:
        """Ask for the details, as `status` does. Otherwise a node may refresh them only hourly."""
        waiting = [end for link in self.open_links() for end in permutations(link)]
        ends = list(waiting)
        for _ in range(STATUS_POLLS):
            for site, peer in waiting:
                self.act(site, "", partial(TrustingProcess.ask_tally, peer=peer.me))
            self._until(self.agenda.now_s + STATUS_POLL_S)
            waiting = [
                (site, peer)
                for site, peer in ends
                if not self.process_of(site).mesh.journals.tallies.is_settled(peer.me)
            ]
            if not waiting:
                return

    def _is_connected(self) -> bool:
        return all(
            site.process is not None and peer.me in site.process.current
            for link in self.open_links()
            for site, peer in permutations(link)
        )

    def _differences(self) -> set[tuple[Site, Site, JournalNode]]:
        return {
            (site, peer, author)
            for site, peer in self.honest_ends()
            if site.index < peer.index
            for author in self.split_oracle.differing(site, peer)
        }

    # --- nodes and links ------------------------------------------------------------------------

    def new_process(self, site: Site, epoch: bytes) -> TrustingProcess:
        return TrustingProcess(self, site, epoch)

    def process_of(self, site: Site) -> TrustingProcess:
        assert isinstance(site.process, TrustingProcess), "the node must be running"
        return site.process

    def act(self, site: Site, what: str, action: Callable[[TrustingProcess], None]) -> None:
        """Run a user's `action` on a running node."""
        process = self.process_of(site)
        self.on(process, what, partial(action, process))

    def save_trust(self, site: Site, store: TrustStore) -> None:
        self.trust_files[site] = store
        keys = (peer.me for peer in self.layout.neighbors(site))
        site.trusted = {key: None for key in keys if store.get(key) and not store.is_suspended(key)}
        if store.revoked:
            self.split_oracle.learned(site, self.process_of(site).sender)

    def open_links(self) -> list[tuple[Site, Site]]:
        """Return the links whose ends trust each other."""
        return [
            (first, second)
            for first, second in self.layout.links
            if first.me in second.trusted and second.me in first.trusted
        ]

    def honest_ends(self) -> list[tuple[Site, Site]]:
        """Return both directions of the open links that do not lead to the thief."""
        links = (link for link in self.open_links() if self.causes.thief not in link)
        return [(site, peer) for link in links for site, peer in permutations(link)]
