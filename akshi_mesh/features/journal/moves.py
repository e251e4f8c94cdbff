"""Move a node to another inviter: the consent, the new inviter's checks, and the node's own part.

The engine decides what is allowed in one journal (`sync/journal/tree/move_plans.py`). This module
finds the nodes and their journals, turns refusals into errors, and edits the moving node's trust
file. Each of the three commands of a move runs on a different node:

    trust move      the old inviter, or a node above both     `allow`
    invite --move   the new inviter                           `wait_for_consent`, `check_arrival`
    join --move     the moving node                           `check_departure`, `depart`
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, assert_never

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.journal.operations import AllowedMove
from akshi_mesh.features.journal.tree_names import find_in_trees, name_in_trees
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.machine_clock import now
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.journal.tree.move_plans import MoveObstacle, MoveRefused
from sync.journal.tree.nodes import LEVELS_MAX

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

CONSENT_WAIT_S: Final = 5.0  # a script runs `invite --move` right after `trust move`
POLL_S: Final = 0.05


@dataclass(eq=False, repr=False)
class NodeMover:
    """Implements `MoveProvider` and `trust move` on a running node."""

    journals: JournalService

    def __post_init__(self) -> None:
        self._mesh = self.journals.sharing.mesh
        self._trust = self.journals.sharing.trust
        self._trees = self._mesh.journals.trees

    def find(self, who: str) -> bytes:
        return self._mesh.me if who == "self" else find_in_trees(self.journals, who)

    def allow(self, who: str, to: str) -> AllowedMove:
        """Sign a consent in each journal whose tree has both nodes. One refusal prevents all."""
        node = self.find(who)
        new = self.find(to)
        planners = {
            journal: planner
            for journal in self._trees.journals_of(node)
            if (planner := self._trees.move_planner(journal)).has_inviter(node)
            and planner.is_in_tree(new)
        }
        if not planners:
            why = f"could not move {who[:80]}: it follows no node in a tree that has {to[:80]}"
            raise Denied(why, hint="akshi-node journal writers JOURNAL")
        # A journal that only the new inviter shares with the node needs no move.
        inviter_of = self._trees.view.inviter_of
        moving = [name for name in planners if inviter_of(name, node) != new] or list(planners)
        with self._explained(node, new):
            consents = {journal: planners[journal].consent(node, new) for journal in moving}
        with self._mesh.transaction(fsync=True):
            for journal, records in consents.items():
                self._mesh.after_commit(self._mesh.journals.allow_move(journal, records, now()))
        read_only = tuple(name for name in moving if not planners[name].may_write(node))
        names = (self._name_of(node), self._name_of(new))
        return AllowedMove(str(Did(node)), *names, tuple(moving), read_only)

    async def wait_for_consent(self, who: str, journals: Sequence[str]) -> None:
        node = self.find(who)
        me = self._mesh.me
        moving = self._led_by_others(node, journals)

        def has_arrived() -> bool:
            return all(self._trees.state(name).moves.is_allowed(node, me) for name in moving)

        with trio.move_on_after(CONSENT_WAIT_S):
            while not has_arrived():  # noqa: ASYNC110 - an adoption has no event
                await trio.sleep(POLL_S)

    def check_arrival(self, node: bytes, may_write: Mapping[str, bool]) -> list[str]:
        me = self._mesh.me
        moving = self._led_by_others(node, may_write)
        with self._explained(node, me):
            for journal in moving:
                self._trees.move_planner(journal).check_arrival(node, may_write=may_write[journal])
        return moving

    def _led_by_others(self, node: bytes, journals: Iterable[str]) -> list[str]:
        """Return the `journals` in which `node` has an inviter other than this node."""
        inviter_of = self._trees.view.inviter_of
        return [name for name in journals if inviter_of(name, node) not in (None, self._mesh.me)]

    def check_departure(self, new: bytes, journals: Sequence[str]) -> None:
        for journal in journals:
            # The new inviter must already be in the journal's tree. Otherwise it could name a
            # private journal in its invitation, and receive that journal's entries.
            if not self._trees.move_planner(journal).is_in_tree(new):
                raise Denied(
                    f"could not move: this node does not know {Did(new)} in {journal!r}",
                    hint="sync with the present upstream, and repeat: akshi-node join --move",
                )
            if self._trees.links(journal).downstreams:
                raise Denied(f"could not move: other nodes follow this one in {journal!r}")

    def depart(self, new: bytes, journals: Sequence[str]) -> list[str]:
        store = self._trust.store
        left = {self._trees.view.inviter_of(journal, self._mesh.me) for journal in journals}
        for journal in journals:
            if (old := store.upstream_of(journal)) not in (None, new):
                left.add(old)
                self.journals.sharing.unshare(journal, str(Did(old or b"")))
        return [
            self._left_behind(journal, old)
            for journal in self._trees.journals_of(self._mesh.me)
            if journal not in journals
            and (old := self._trees.view.inviter_of(journal, self._mesh.me))
            and old in left - {new}
        ]

    def _left_behind(self, journal: str, old: bytes) -> str:
        unsent = self._mesh.journals.retention.unsynced.count(journal)
        name = self._name_of(old)
        note = f"{journal!r} stays with {name}, and has {plural(unsent, 'unsent entry')}"
        if self._trust.store.upstream_of(journal) != old:
            return f"{note}; it no longer syncs"
        return f"{note}; it syncs until: akshi-node trust remove {shlex.quote(name)}"

    @contextmanager
    def _explained(self, node: bytes, new: bytes) -> Iterator[None]:
        try:
            yield
        except MoveRefused as refusal:
            why, hint = self._wording(refusal, node, new)
            failure = f"could not move {self._name_of(node)} in {refusal.journal!r}"
            raise Denied(f"{failure}: {why}", hint=hint) from refusal

    def _wording(self, refusal: MoveRefused, node: bytes, new: bytes) -> tuple[str, str]:
        name = self._name_of(refusal.node)
        old = self._name_of(self._trees.view.inviter_of(refusal.journal, node) or node)
        consent = f"{run_on(old)} akshi-node trust move {Did(node)} --to {Did(new)}"
        match refusal.obstacle:
            case MoveObstacle.REMOVED:
                return f"{name} was removed with --undo-after", ""
            case MoveObstacle.NOT_ENTITLED:
                return f"only {old}, or a node above both inviters, can consent", consent
            case MoveObstacle.NO_CONSENT:
                return f"no consent has arrived from {old}, or from a node above both", consent
            case MoveObstacle.ALREADY_THERE:
                return "the new inviter must be another node than it and its present one", ""
            case MoveObstacle.HAS_BRANCH:
                first = f"akshi-node trust move {shlex.quote(name)} --to {Did(new)}"
                hint = f"first remove that node with --undo-after, or move it: {first}"
                return f"it has invited {name}, and a whole branch cannot move", hint
            case MoveObstacle.TOO_DEEP:
                return f"a tree has at most {LEVELS_MAX} levels", ""
            case MoveObstacle.TOO_OLD:
                why = f"{name} runs release 0.12, or has not synced since its upgrade"
                return why, f"upgrade {name}, and let it sync"
            case MoveObstacle.READER:
                why = f"it may only read this journal at {old}, and a move gives no new right"
                return why, f"pass --read-only {shlex.quote(refusal.journal)}"
            case _:
                assert_never(refusal.obstacle)

    def _name_of(self, node: bytes) -> str:
        if node == self._mesh.me:
            return "self"
        return name_in_trees(self.journals.database, self._trust.name_of(node), node)
