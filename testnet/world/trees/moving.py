"""Move a laptop from the first depot to the second, before, during or after its theft.

Each of the three commands waits, as its user would, until its node has what it needs. The oracles
then hold the laptop to the same rules as any other, and `problem_in` checks its new path.
"""

from typing import TYPE_CHECKING

from identity.trust import Right
from sync.journal.messages import Effect
from sync.journal.tree.move_plans import MoveObstacle, MoveRefused
from testnet.world.site import Site
from testnet.world.splits.layout import SHARED
from testnet.world.splits.node import TrustingProcess

if TYPE_CHECKING:
    from collections.abc import Callable

    from testnet.world.trees.world import TreeWorld


class LaptopMove:
    """The commands of one move. `has_joined` is set once the laptop follows its new depot."""

    def __init__(self, world: TreeWorld) -> None:
        self._world = world
        top, self._old, self._new, self._laptop = world.sites[:4]
        self._signer = world.dice.choice([top, self._old])
        self.has_joined = False

    def schedule(self) -> None:
        self._world.command(self._world.dice.uniform(4, 35), self._signer, self._consent)

    def _consent(self, process: TrustingProcess) -> None:
        """Run `trust move`."""
        engine = process.mesh.journals
        try:
            consents = {
                name: engine.trees.move_planner(name).consent(self._laptop.me, self._new.me)
                for name in SHARED
            }
        except MoveRefused as refusal:
            self._retry(refusal, process.site, self._consent)
            return
        self._world.trace.note(process.site.name, f"lets {self._laptop.name} move")
        with process.mesh.transaction(fsync=True):
            effects: list[Effect] = []
            for name, records in consents.items():
                effects += engine.allow_move(name, records, process.now())
            process.mesh.after_commit(effects)
        self._world.command(self._world.dice.uniform(0.1, 5), self._new, self._invite)

    def _invite(self, process: TrustingProcess) -> None:
        """Run `invite --move`, and admit the laptop."""
        world = self._world
        laptop = self._laptop
        try:
            for name in SHARED:
                planner = process.mesh.journals.trees.move_planner(name)
                planner.check_arrival(laptop.me, may_write=True)
        except MoveRefused as refusal:
            self._retry(refusal, process.site, self._invite)
            return
        if laptop not in world.layout.neighbors(self._new):
            world.layout.links.append((self._new, laptop))
        rights = [Right(act, name) for act in ("journal", "downstream") for name in SHARED]
        store = process.manager.store
        process.manager.replace(
            store.add(laptop.me, petname=laptop.name, rights=rights, is_invited=True)
        )
        process.trust(laptop.me)
        world.command(0.1, laptop, self._join)

    def _join(self, process: TrustingProcess) -> None:
        """Run `join --move`. The branch's private journal stays behind."""
        rights = [Right(act, name) for act in ("journal", "upstream") for name in SHARED]
        store = process.manager.store
        if store.upstream_of(SHARED[0]) == self._old.me:
            for right in rights:
                store = store.without_right(self._old.me, right)
            process.manager.replace(store.add(self._new.me, petname=self._new.name, rights=rights))
        process.trust(self._new.me)
        self._world.trace.note(process.site.name, f"follows {self._new.name}")
        self._world.inviters[self._laptop] = self._new
        self._world.counts["moves"] = 1
        self.has_joined = True

    def _retry(
        self, refusal: MoveRefused, site: Site, command: Callable[[TrustingProcess], None]
    ) -> None:
        world = self._world
        if (
            refusal.obstacle is not MoveObstacle.REMOVED
            and world.agenda.now_s < world.plan.faults_s
        ):
            world.command(2.0, site, command)

    def problem_in(self, group: list[Site]) -> str:
        """Describe a node that does not know where an honest laptop has moved, or return ""."""
        for site in group if self.has_joined and self._laptop in group else ():
            view = self._world.process_of(site).mesh.journals.trees.view
            if any(view.inviter_of(name, self._laptop.me) != self._new.me for name in SHARED):
                return f"{site.name} does not know that {self._laptop.name} has moved"
        return ""
