"""A top, two depots and their laptops, with the real trust code and journal engine."""

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from identity.trust import Right, TrustStore
from testnet.world.oracle import PromiseBroken
from testnet.world.site import Site
from testnet.world.splits.layout import SHARED
from testnet.world.splits.node import TrustingProcess
from testnet.world.splits.world import QUIET_S, SETTLE_S, SplitWorld
from testnet.world.trees.moving import LaptopMove
from testnet.world.trees.node import TreeProcess
from testnet.world.trees.oracle import TreeOracle
from testnet.world.trees.private import PrivateJournals
from testnet.world.trees.story import Plot, TreeStory
from testnet.world.world import RunReport

NODES_MIN: Final = 5  # the top, two depots, and a laptop for each
RETRY_S: Final = 2.0  # how long a user waits for a node that is down


def plot_of(seed: int) -> Plot:
    """The seed also chooses one of six plans, so the plots follow at another pace."""
    return list(Plot)[(seed + seed // len(Plot)) % len(Plot)]


def has_move(seed: int) -> bool:
    is_drawn = random.Random(seed).random() > 0.55  # noqa: S311 - runs must be reproducible
    return is_drawn and plot_of(seed) not in (Plot.DEPOT, Plot.TOP)


class TreeWorld(SplitWorld):
    """One tree and one story. Call `run` once.

    Attributes:
        inviters: The node that has invited each node.
        puppet: The machine that a thief invites, if any. It starts after the theft.
        move: The move of the first laptop, if this run has one.
    """

    def __init__(self, seed: int, *, nodes: int = 7) -> None:
        super().__init__(seed, nodes=nodes)
        top, north, south, *laptops = self.sites
        self.inviters = {north: top, south: top, laptops[0]: north, laptops[1]: south}
        for laptop in laptops[2:]:  # some trees have a fourth level
            self.inviters[laptop] = self.dice.choice([north, south, laptops[1]])
        plot = plot_of(seed)
        self.story = TreeStory(self, plot)
        self.puppet: Site | None = None
        if self.story.liar and len(laptops) > 2 and self.dice.random() < 0.5:
            self.puppet = laptops[-1]
            self.inviters[self.puppet] = self.story.liar
        self.layout.links = [(above, site) for site, above in self.inviters.items()]
        if plot not in (Plot.DEPOT, Plot.TOP) and self.dice.random() < 0.5:
            self.layout.links += [(north, south), (south, laptops[0])]  # these are equals
            self.counts["cycles"] = 2
        self.move: LaptopMove | None = None
        if has_move(seed) and self.puppet is None:  # a node with invitees cannot move
            self.move = LaptopMove(self)
            # Whichever inviter answers, only the top's arrivals are sure to count.
            self.story.judges = [top] if plot is Plot.LAPTOP_FROM_TOP else []
        self.tree_oracle = TreeOracle(self)
        self.private = PrivateJournals(self)
        for site in self.sites:
            self.save_trust(site, self._trust_of(site))

    def _trust_of(self, site: Site) -> TrustStore:
        store = TrustStore()
        for other in self.layout.neighbors(site):
            acts = ["journal"]
            if self.inviters.get(site) is other:
                acts.append("upstream")
            elif self.inviters.get(other) is site:
                acts += ["downstream", "eraser"] if other is self.story.cleaner else ["downstream"]
            names = [*SHARED, *self.private.shared_by(site, other)]
            rights = [Right(act, name) for act in acts for name in names]
            is_invited = self.inviters.get(other) is site
            store = store.add(other.me, petname=other.name, rights=rights, is_invited=is_invited)
        return store

    def new_process(self, site: Site, epoch: bytes) -> TreeProcess:
        return TreeProcess(self, site, epoch)

    def run(self) -> RunReport:
        """Raise PromiseBroken if a rule of `TreeOracle` is violated."""
        for site in self.sites:
            if site is not self.puppet:
                self.agenda.at(self.dice.uniform(0.0, 1.0), partial(self.boot, site))
        self.faults.schedule_faults()
        self.story.schedule()
        self.private.schedule()
        if self.move:
            self.move.schedule()
        self._until(self.plan.faults_s)
        self.faults.end()
        for wire in list(self.network.wires):  # a real link cannot have lost only its hello
            self.network.drop(wire)
        self._until(self.agenda.now_s + 2 * QUIET_S)
        self.story.repeat_lost_commands()
        self.private.answer_notification()
        self._settle()
        self.counts[self.story.plot.name.lower()] = 1
        self.counts["forged"] = len(self.tree_oracle.forged)
        return self._report()

    def _settle(self) -> None:
        """Wait until the oracle is content twice in a row. Raises PromiseBroken."""
        limit_s = self.agenda.now_s + SETTLE_S
        was_right = False
        while True:
            problem = self.tree_oracle.problem()
            if was_right and not problem:
                return
            if problem and self.agenda.now_s >= limit_s:
                raise PromiseBroken(f"{self.story.plot.value}: {problem}")
            was_right = not problem
            self._until(self.agenda.now_s + QUIET_S)

    def ancestors(self, site: Site) -> Iterator[Site]:
        while site in self.inviters:
            site = self.inviters[site]
            yield site

    def command(
        self, after_s: float, site: Site, action: Callable[[TrustingProcess], None]
    ) -> None:
        """Run `action` on a node, and again if a crash interrupts it, as its user would."""
        done: list[bool] = []

        def run(process: TrustingProcess) -> None:
            action(process)
            done.append(True)

        def attempt() -> None:
            if site.process is not None:
                self.act(site, "", run)
            if not done:
                self.agenda.after(RETRY_S, attempt)

        self.agenda.after(after_s, attempt)
