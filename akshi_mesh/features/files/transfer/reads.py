"""Fetch a missing file that someone has opened, here or on a peer.

A read cannot rely on the known holders, because this node may never have asked about the file. So
it tries every linked peer, the likely holders first. Each wanted file has one task, `_pursue`, with
a queue of attempts, however many readers wait for the file.

If no peer has the file, each is asked again to *forward* the request: it fetches the file from its
own peers, and announces it. That reaches a file behind a hub that only fetches on demand. A node
never forwards for another node, so a request travels at most two links and cannot loop.

An attempt that the peer has answered is over. It is only made again if that peer announces a change
or its link is renewed (`ask_again`). An attempt that fails is retried after a pause. One that is
still running after its turn goes to the end of the queue, and the turns double, so that a stalled
peer cannot block the others. The next attempt continues the partial file.

A file stays wanted for `LINGER_S` after a local reader last asked, and for as long as a peer that
asked for it shares the journal on its link.
"""

import math
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

import trio

from akshi_mesh.features.files.transfer.fetcher import TURN_S, FetchKind, FileFetch, FileFetcher
from akshi_mesh.features.files.transfer.holders import FileHolders
from akshi_mesh.features.files.transfer.peers import (
    FAILURES,
    RETRY,
    FileLink,
    FilePeers,
    FileRanges,
)
from akshi_mesh.features.files.transfer.protocol import NUMBER_MAX, FileMode, number_of
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.journal.tables.files import FileRow

WANTED_MAX: Final = 256  # files per asking node; beyond that, its oldest request is dropped
LINGER_S: Final = 600.0  # a reader that has timed out usually tries again
RENEW_S: Final = 60.0  # within the time for which a read keeps a keeper's link open


class _FileAttempt(NamedTuple):
    link: FileLink
    kind: FetchKind


@dataclass(eq=False)
class _Wanted:
    row: FileRow
    askers: dict[bytes, float] = field(default_factory=dict)  # and when each loses interest
    attempts: list[_FileAttempt] = field(default_factory=list)
    due: Signal = field(default_factory=Signal)
    ended: trio.Event = field(default_factory=trio.Event)


class FileReads:
    """Asks each peer for a wanted file once, and again when that peer announces a change."""

    def __init__(self, peers: FilePeers, holders: FileHolders, fetcher: FileFetcher) -> None:
        self._peers = peers
        self._holders = holders
        self._fetcher = fetcher
        self._me = peers.node.me
        self._wanted: dict[int, _Wanted] = {}
        self._add_new, self._new = trio.open_memory_channel[_Wanted](math.inf)  # see WANTED_MAX

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for wanted in self._new:
                nursery.start_soon(self._pursue, wanted)

    async def fetch(self, row: FileRow) -> None:
        """Wait for a file. The fetch outlives a cancellation. Raises FilesFull."""
        self._peers.store.check_room(row)
        while number_of(row) <= NUMBER_MAX:
            ended = self.want(row, self._me)
            with trio.move_on_after(RENEW_S):
                return await ended.wait()

    def want(self, row: FileRow, asker: bytes) -> trio.Event:
        """Start fetching a file for the node `asker`. Return an event for the end."""
        wanted = self._wanted.get(row.id)
        if wanted is None:
            wanted = self._wanted[row.id] = _Wanted(row)
            self._add_new.send_nowait(wanted)
        is_new = asker not in wanted.askers
        earlier = [other for other in self._wanted.values() if asker in other.askers]
        wanted.askers[asker] = trio.current_time() + LINGER_S if asker == self._me else math.inf
        if is_new and len(earlier) >= WANTED_MAX:
            del earlier[0].askers[asker]
            earlier[0].due.notify()
        if is_new:
            for link in sorted(self._peers.links.values(), key=partial(self._rank, row)):
                self._add(wanted, link)
        return wanted.ended

    def _rank(self, row: FileRow, link: FileLink) -> tuple[bool, bool]:
        is_on_demand = FileMode.FETCHES_ALL not in self._holders.mode_of(link.peer, row.journal)
        return not self._holders.holds(link.peer, row.id), is_on_demand

    def ask_again(self, link: FileLink, changed: FileRanges | None = None) -> None:
        """Ask a peer for the wanted files in the `changed` ranges, or for all of them."""
        for wanted in self._wanted.values():
            row = wanted.row
            first, last = (0, NUMBER_MAX) if changed is None else changed.get(row.log, (1, 0))
            if first <= number_of(row) <= last:
                self._add(wanted, link)

    def note_change(self, row: FileRow) -> None:
        if wanted := self._wanted.get(row.id):
            wanted.due.notify()

    def _add(self, wanted: _Wanted, link: FileLink) -> None:
        if wanted.askers.keys() == {link.peer}:  # only that peer needs the file
            wanted.due.notify()
            return
        attempts = [_FileAttempt(link, FetchKind.READ)]
        if self._me in wanted.askers:
            attempts.append(_FileAttempt(link, FetchKind.FORWARDED_READ))
        wanted.attempts += [attempt for attempt in attempts if attempt not in wanted.attempts]
        wanted.attempts.sort(key=lambda attempt: attempt.kind is FetchKind.FORWARDED_READ)
        wanted.due.notify()

    def _is_wanted(self, wanted: _Wanted) -> bool:
        return self._peers.is_missing(wanted.row) and (
            trio.current_time() < wanted.askers.get(self._me, -math.inf)
            or any(self._peers.shares(peer, wanted.row.journal) for peer in wanted.askers)
        )

    async def _pursue(self, wanted: _Wanted) -> None:
        failures = 0
        try:
            with contained("files.not_fetched"):
                while self._is_wanted(wanted):
                    wanted.due.clear()
                    await self._peers.node.journal.fetch_from_keepers(wanted.row.journal)
                    failed = await self._try_peers(wanted)
                    failures += bool(failed)
                    with trio.move_on_after(RETRY.pause_s(failures) if failed else RENEW_S):
                        await wanted.due.wait()
                    wanted.attempts += set(failed).difference(wanted.attempts)
        finally:
            del self._wanted[wanted.row.id]
            wanted.ended.set()

    async def _try_peers(self, wanted: _Wanted) -> list[_FileAttempt]:
        """Make the attempts, and return those that failed. A slow peer has to take turns."""
        failed = []
        turn_s = TURN_S
        self._fetcher.reserved.add(wanted.row.id)
        try:
            while wanted.attempts and self._is_wanted(wanted):
                attempt = wanted.attempts.pop(0)
                is_answered = False
                try:
                    with trio.move_on_after(turn_s):
                        is_answered = await self._ask(wanted.row, *attempt)
                        if not is_answered:  # a bad partial file was discarded
                            is_answered = await self._ask(wanted.row, *attempt)
                except FAILURES:
                    failed.append(attempt)
                    continue
                if not is_answered:
                    turn_s *= 2
                    wanted.attempts.append(attempt)
        finally:
            self._fetcher.reserved.remove(wanted.row.id)
        return failed

    async def _ask(self, row: FileRow, link: FileLink, kind: FetchKind) -> bool:
        """Request a file from one peer, and return whether the attempt is over."""
        peers = self._peers
        async with link.reads:
            if claim := self._fetcher.claims.get(row.id):
                await claim.interrupt()
            is_usable = peers.links.get(link.peer) is link and peers.shares(link.peer, row.journal)
            if not is_usable or (link.peer, row.id) in peers.wrong or not peers.is_missing(row):
                return True
            return await self._fetcher.download(FileFetch(link, [row], kind))
