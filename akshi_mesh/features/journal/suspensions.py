"""Suspend an invitee that a node above has removed, and ask the owner about its other journals.

Suppose that the headquarters removes a depot's stolen laptop. That removal only applies to the
journals that the headquarters shares, so the thief could go on writing to the depot's private
journals. But the removal tells the depot that the key is stolen. The depot records it in one of
three states (`RemovalState`), and notifies its owner of the first two:

- SUSPENDED: the key was only trusted as an invitee in that tree, so it loses all access here.
- REPORTED: the key is trusted for another reason, such as being an own device, and keeps access.
- DECIDED: the owner has removed or reinstated the key.

The state is in the trust file, so that it applies before any link opens, and on a stopped node.
It is deleted when the removal stops counting, as when its signer turns out to be stolen too.

Spec: docs/spec/trees.md §5.1.
"""

import datetime
import shlex
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.shapes import PeerRemoval
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.tree_names import name_in_trees
from identity.trust import Right
from identity.trust_entries import RemovalState, UpstreamRemoval
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.entry import EntryPlace
from sync.journal.tree.from_above import RemovalFromAbove, is_adopted

if TYPE_CHECKING:
    from sync.journal.engine import JournalEngine

log = structlog.get_logger()

RETRY_S: Final = 1.0  # while the trust file cannot be written


@dataclass(eq=False, repr=False)
class Suspensions:
    """Copies the removals from the trees into the trust file.

    `announce` notifies the owner. It takes the peer's name and a sentence.
    """

    engine: JournalEngine
    trust: TrustedNodes
    announce: Callable[[str, str], None]
    is_in_device_group: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._database = self.engine.store.database
        self.changed = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Call `update` after each change of the trees.

        This is a separate task because `changed` is signaled inside the engine's transaction,
        which may still roll back.
        """
        task_status.started()
        while True:
            await self.changed.wait()
            if not self.update():
                await trio.sleep(RETRY_S)

    def update(self) -> bool:
        """Record the removals that count, and forget the others. Return False if that failed."""
        store = self.trust.store
        found: defaultdict[bytes, list[RemovalFromAbove]] = defaultdict(list)
        for ruling in self.engine.trees.from_above():
            found[ruling.node].append(ruling)
        removals = {
            key: removal
            for key, removal in store.removals.items()
            if self._is_peer(key) and self._is_lost(removal)
        }
        for key in filter(self._is_peer, found):
            removals[key] = self._removal_of(key, found[key])
        try:
            self.trust.replace(store.with_removals(removals))
        except StorageUnavailable as error:
            log.error("store.trouble", why=str(error), hint=error.hint)
            self.changed.notify()
            return False
        for key, removal in removals.items():
            before = store.removals.get(key)
            if removal.is_open and not (before and before.state is removal.state):
                sentence = f"{self._describe(key, removal)}; to decide: akshi-node status"
                self.announce(self.trust.name_of(key), sentence)
        return True

    def _is_lost(self, removal: UpstreamRemoval) -> bool:
        """Return whether the ruling of `removal` is gone, although no cut has invalidated it.

        A ruling can be lost in a power failure, or be deleted with its journal. Neither may
        readmit a thief, so `update` keeps such a removal.
        """
        place = EntryPlace.parse(removal.ruling)
        standings = (self.engine.trees.state(journal).standing for journal in removal.journals)
        may_count = any(standing.counts(removal.by, place) for standing in standings)
        return may_count and not is_adopted(self._database, place)

    def _is_peer(self, key: bytes) -> bool:
        return self.trust.store.get(key) is not None or self._is_member(key)

    def _is_member(self, key: bytes) -> bool:
        return bool(self.trust.store.fleets and self.trust.members.last_of(key))

    def _removal_of(self, key: bytes, rulings: Sequence[RemovalFromAbove]) -> UpstreamRemoval:
        latest = max(rulings, key=lambda ruling: (ruling.time, ruling.place))
        before = self.trust.store.removals.get(key)
        # One command signs a ruling in each journal, and these may arrive days apart. The owner
        # should decide only once, so a decision covers all rulings with the same signer and time.
        is_same = before and (before.by, before.after_ms) == (latest.signer, latest.after_ms)
        if before and is_same and before.state is RemovalState.DECIDED:
            state = RemovalState.DECIDED
        elif self.trust.store.is_suspended(key) or any(map(self._suspends, rulings)):
            state = RemovalState.SUSPENDED
        else:
            state = RemovalState.REPORTED
        journals = tuple(sorted({ruling.journal for ruling in rulings}))
        return UpstreamRemoval(latest.signer, latest.after_ms, str(latest.place), journals, state)

    def _suspends(self, ruling: RemovalFromAbove) -> bool:
        """Return whether the removed key is only trusted as an invitee in the ruling's journal."""
        entry = self.trust.store.get(ruling.node)
        if entry is None or entry.approves or self._is_member(ruling.node):
            return False
        if self.is_in_device_group(ruling.node):  # only a full device has `approves`
            return False
        is_below = ruling.was_neighbor and Right("downstream", ruling.journal) in entry.rights
        return entry.is_invited and is_below

    def _describe(self, key: bytes, removal: UpstreamRemoval) -> str:
        by = name_in_trees(self._database, self.trust.name_of(removal.by), removal.by)
        is_suspended = removal.state is RemovalState.SUSPENDED
        outcome = "so it is suspended here" if is_suspended else "but it is still trusted here"
        return f"{by} has removed {self.trust.name_of(key)}, {outcome}"

    def open_removal(self, key: bytes) -> PeerRemoval | None:
        """Describe the removal of `key`, unless there is none or the owner has decided."""
        removal = self.trust.store.removals.get(key)
        if removal is None or not removal.is_open:
            return None
        name = shlex.quote(self.trust.name_of(key))
        remove = f"to remove it here too: akshi-node trust remove {name}"
        if others := sorted(set(self.engine.trees.journals_of(key)) - set(removal.journals)):
            time = _time_text(removal.after_ms, self.trust.now_ms())
            remove = (
                f"to undo its later edits in {', '.join(map(repr, others))}: "
                f"akshi-node trust remove {name} --undo-after {time}"
            )
        keep = f"if it was not stolen: akshi-node trust add {name} --reinstate"
        return {"why": self._describe(key, removal), "hint": f"{remove}; {keep}"}

    def warnings(self) -> Iterator[str]:
        for key in sorted(self.trust.store.removals):
            if removal := self.open_removal(key):
                yield f"{removal['why']}; {removal['hint']}"


def _time_text(time_ms: int | None, now_ms: int) -> str:
    """Format the exact time for `--undo-after`. Return "TIME" if it is missing or in the future."""
    if time_ms is None or time_ms > now_ms:
        return "TIME"
    point = datetime.datetime.fromtimestamp(time_ms // 1000, datetime.UTC).astimezone()
    point += datetime.timedelta(milliseconds=time_ms % 1000)
    return point.isoformat(timespec="milliseconds" if time_ms % 1000 else "seconds")
