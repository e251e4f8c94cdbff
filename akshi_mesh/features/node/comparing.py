"""Compare journals with the connected peers for a command, so that it shows the present state.

Nodes compare about every 10 s anyway. A command asks only the peers whose report could change, and
waits briefly for all of them at once. Two limits keep that cheap:

- Some links never settle, for example while a quota is full. A peer that has let one wait run out
  is still asked, but does not delay the next commands.
- A program may poll, so a metered link is asked for its tally about once a minute.
"""

from contextlib import suppress
from typing import Final

import trio

from akshi_mesh.api.shapes import ComparisonResult
from akshi_mesh.process.machine_clock import now
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable
from sync.journal.engine import ASK_AGAIN_S
from sync.journal.link import TallyVerdict
from sync.journal.tallies import ASK_S

CONFIRM_S: Final = 0.3  # how long a command waits for the peers to respond
POLL_S: Final = 0.03
UNSETTLED_S: Final = 60.0  # how long a peer that did not settle in time is not waited for
_RESULTS: Final[dict[TallyVerdict, ComparisonResult]] = {
    TallyVerdict.SAME: "same",
    TallyVerdict.DIFFERENT: "different",
    TallyVerdict.PENDING: "pending",
}


class PeerComparison:
    """Asks peers to confirm their entries and to explain their tallies."""

    def __init__(self, mesh: SyncEngine) -> None:
        self._mesh = mesh
        self._tallies = mesh.journals.tallies
        self._unsettled_until: dict[bytes, float] = {}
        self._metered_until: dict[bytes, float] = {}

    def result(self, peer: bytes) -> ComparisonResult | None:
        """Return the result of the last comparison, or None if `peer` syncs no journal."""
        if not self._mesh.journals.peers.shared_with(peer):
            return None
        return _RESULTS[self._tallies.verdict(peer)]

    async def run(self) -> None:
        """Ask the peers that are behind or may differ, and wait briefly for their responses."""
        self._forget_expired()
        asked: dict[bytes, int | None] = {}  # the time of each one's previous comparison
        deferred = []
        for peer in self._mesh.journals.peers.announced():
            is_settled = self._tallies.is_settled(peer)
            if is_settled:
                self._unsettled_until.pop(peer, None)
            # The peer may have ended a known difference since its last digest.
            may_differ = not is_settled or self._tallies.verdict(peer) is TallyVerdict.DIFFERENT
            wants_tally = may_differ and self._may_ask_tally(peer)
            backlog = self._mesh.journals.peers.backlog(peer)
            if wants_tally or backlog.entries:
                if self._ask(peer, wants_tally=wants_tally):
                    asked[peer] = backlog.compared_ms
                elif wants_tally and self._awaits_tally(peer):
                    deferred.append(peer)
            await trio.lowlevel.checkpoint()  # each request scans all logs shared with the peer
        await self._ask_later(deferred, asked)
        await self._wait(asked)
        for peer in filter(self._awaits_tally, {*asked, *deferred}):
            self._unsettled_until[peer] = trio.current_time() + UNSETTLED_S

    def _forget_expired(self) -> None:
        now_s = trio.current_time()
        for deadlines in (self._unsettled_until, self._metered_until):
            for peer in [peer for peer in deadlines if deadlines[peer] <= now_s]:
                del deadlines[peer]

    def _may_ask_tally(self, peer: bytes) -> bool:
        if peer not in self._metered_until:
            return True
        # A report without any rows tells the owner to run `peers`, which must then ask.
        is_different = self._tallies.verdict(peer) is TallyVerdict.DIFFERENT
        return is_different and not self._tallies.with_peer(peer)

    def _ask(self, peer: bytes, *, wants_tally: bool) -> bool:
        """Send a digest to `peer`, and return False if the engine declines to."""
        engine = self._mesh.journals
        ask = engine.ask_tally if wants_tally else engine.ask_progress
        with suppress(StorageUnavailable), self._mesh.transaction():
            if effects := ask(peer, now()):
                self._mesh.after_commit(effects)
                if wants_tally and self._tallies.is_quiet(peer):
                    self._metered_until[peer] = trio.current_time() + ASK_S
                return True
        return False

    async def _ask_later(self, peers: list[bytes], asked: dict[bytes, int | None]) -> None:
        """Ask the `peers` that were asked just before, as soon as the engine allows it."""
        with trio.move_on_after(ASK_AGAIN_S + POLL_S):
            while peers:
                await trio.sleep(POLL_S)
                while peers:
                    peer = peers[-1]
                    if self._awaits_tally(peer):
                        compared_ms = self._mesh.journals.peers.backlog(peer).compared_ms
                        if not self._ask(peer, wants_tally=True):
                            break
                        asked[peer] = compared_ms
                    peers.pop()
                    await trio.lowlevel.checkpoint()

    async def _wait(self, asked: dict[bytes, int | None]) -> None:
        with trio.move_on_after(CONFIRM_S):
            for peer, compared_ms in asked.items():
                while self._awaits_response(peer, compared_ms):  # noqa: ASYNC110 - it has no event
                    await trio.sleep(POLL_S)
                await trio.lowlevel.checkpoint()

    def _awaits_tally(self, peer: bytes) -> bool:
        return peer not in self._unsettled_until and not self._tallies.is_settled(peer)

    def _awaits_response(self, peer: bytes, compared_ms: int | None) -> bool:
        if peer not in self._mesh.journals.sharing.links:
            return False
        if self._awaits_tally(peer):
            return True
        backlog = self._mesh.journals.peers.backlog(peer)
        if self._tallies.verdict(peer) is TallyVerdict.DIFFERENT:
            # The peer may never confirm the rest, so any response ends the wait.
            return backlog.compared_ms == compared_ms
        return bool(backlog.entries)
