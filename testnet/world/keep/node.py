"""A simulated node that applies `keep` with its default settings, and whose disk can be full."""

from collections import deque
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from structlog.testing import capture_logs

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.journal.retention import POLL_S, JournalTrimmer
from akshi_mesh.features.node.comparing import PeerComparison
from akshi_mesh.features.node.peer_state import condition_of, explain
from akshi_mesh.transport.base import LinkInfo
from sync.clock import SettledClock
from sync.errors import StoreFull
from sync.support import WriteFailure
from testnet.world.attempt import run_to_end
from testnet.world.network import short
from testnet.world.process import Process
from testnet.world.site import BOSS, READINGS, Site

if TYPE_CHECKING:
    from testnet.world.keep.world import KeepWorld

RETRY_S = 1.0  # between attempts to write to a full disk
OFFLINE_POLL_S = 300.0  # between trims while the whole mesh waits for an hour


async def _no_pause(_pause_s: float) -> None:
    """Return at once, because a whole pass of the trimmer is one simulated event."""


class TrimmingProcess(Process):
    """One run of a node. After a failed write, it behaves like `MessageRouter`.

    That is, it tells its peers, stops the engine's timers, and keeps each link's events in order
    until it can write again.
    """

    world: KeepWorld

    def __init__(self, world: KeepWorld, site: Site, epoch: bytes) -> None:
        self._has_failed = False
        self._written = site.disk.written
        self._waiting: dict[bytes, deque[Callable[[], None]]] = {}
        super().__init__(world, site, epoch)
        wall_ms = self.now().wall_ms
        start_ms = min(wall_ms, world.last_run_ms.get(site, wall_ms))
        self._trimmer = JournalTrimmer(
            self.mesh,
            self.view,
            journals=lambda: [world.configs[site]],
            settled_ms=SettledClock(self.now, start_ms=start_ms).ms,
            is_shared=lambda _journal: True,
            is_read_only=lambda _journal: False,
            on_expiry=lambda: None,
            on_drop=(),
            clock=self.now,
            boot=str(site.losses),  # only a power loss reboots the machine
            sleep=_no_pause,
        )
        self.mesh.journals.sharing.is_trimmed.fill(lambda _journal: True)
        self._comparison = PeerComparison(self.mesh)

    def begin(self) -> None:
        super().begin()
        self._trim()

    def _later(self, pause_s: float, action: Callable[[], None]) -> None:
        self.world.agenda.after(pause_s, partial(self.world.on, self, "", action))

    def _trim(self) -> None:
        self._later(OFFLINE_POLL_S if self.world.is_asleep else POLL_S, self._trim)
        self.world.last_run_ms[self.site] = self.now().wall_ms
        with capture_logs():  # its events would clutter the simulation's output
            try:
                run_to_end(self._trimmer.trim_all())
            except StoreFull:
                self.world.trace.note(self.site.name, "cannot trim")

    def write(self) -> None:
        """Append a reading as the node or as its agent. It is confirmed once it is on disk."""
        site = self.site
        now = self.now()
        author = self.dice.choice((site.me, site.agent_keys[BOSS].public_key))
        with self.mesh.transaction():
            journals = self.mesh.journals
            journals.append(READINGS, author, tag="", text="reading", originator="", now=now)
            self.mesh.after_commit(journals.flush(now))
        site.disk.flush()
        self.world.keep_oracle.note_confirmed(site)

    def says_up_to_date(self, peer: bytes) -> bool:
        """Return whether `peers` would show "up to date" for `peer`, if it knew of no gap."""
        if peer not in self.current:
            return False
        node = cast(NodeContext, SimpleNamespace(mesh=self.mesh, name_of=short))
        link = explain(node, LinkInfo(peer, "up", None, False, 0.0, None, None, 0, 0))
        behind = self.mesh.journals.peers.backlog(peer).entries
        condition = condition_of(link, cause=link.cause, entries_behind=behind)
        return condition == "up_to_date" and self._comparison.result(peer) == "same"

    # --- a full disk ----------------------------------------------------------------------------

    def point(self, where: str) -> None:
        if where == "before the commit":
            has_written = self.site.disk.written != self._written
            self._written = self.site.disk.written
            if has_written and self.site in self.world.full:
                raise StoreFull(self.site.disk.path, "the disk is full")
        super().point(where)

    def note_failure(self) -> None:
        if not self._has_failed:
            self._has_failed = True
            self.world.counts["failed_writes"] += 1
            self._later(RETRY_S, self._retry)
            self.mesh.report_write_failure(WriteFailure.DISK_FULL)

    def _retry(self) -> None:
        if self.site in self.world.full:
            self._later(RETRY_S, self._retry)
            now_s = self.world.agenda.now_s
            if self.reconnect_policy.deadline <= now_s:
                for effect in self.reconnect_policy.wake(now_s):
                    self._perform(effect)
            return
        self._has_failed = False
        self.mesh.report_write_failure(None)
        while self._waiting:
            for event in self._waiting.pop(next(iter(self._waiting))):
                event()
        self.flush_soon()

    def rearm(self) -> None:
        if not self._has_failed:
            super().rearm()

    def _deliver(self, peer: bytes, event: Callable[[], None]) -> None:
        if peer in self._waiting:
            self._waiting[peer].append(event)
            return
        try:
            event()
        except StoreFull:
            self._waiting[peer] = deque([event])
            self.note_failure()

    def take(self, peer: bytes, message_type: int, body: bytes) -> None:
        self._deliver(peer, partial(super().take, peer, message_type, body))

    def link_up(self, peer: bytes) -> None:
        self._deliver(peer, partial(super().link_up, peer))

    def link_room(self, peer: bytes) -> None:
        self._deliver(peer, partial(super().link_room, peer))

    def link_down(self, peer: bytes) -> None:
        self._waiting.pop(peer, None)
        self._deliver(peer, partial(super().link_down, peer))
