"""Remember when each node last had a link to this one."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NoReturn

import trio

from akshi_mesh.features.directory.operations import Machine
from akshi_mesh.process.machine_clock import settled
from identity.keys import Did
from sandbox.pacing.signal import Signal
from sync.clock import DAY_MS
from sync.errors import StoreError
from sync.storage.database import Database

SIGHTINGS: Final = """
CREATE TABLE IF NOT EXISTS directory_sightings (
    peer BLOB PRIMARY KEY,
    seen_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID
"""
STORE_S: Final = 60.0  # after a crash, a stored time can be this much too early
GATHER_S: Final = 1.0  # peers that return together share a transaction
KEPT_MS: Final = 366 * DAY_MS


@dataclass(eq=False, repr=False)
class Sightings:
    """Tracks when each peer was last connected.

    `release_of` returns the software version that a peer runs, or None if it is unknown.
    """

    database: Database
    release_of: Callable[[bytes], str | None]  # returns a peer's software version, if it is known
    now_ms: Callable[[], int]
    _linked: set[bytes] = field(default_factory=set)
    _unstored: dict[bytes, int] = field(default_factory=dict)
    _has_returned: Signal = field(default_factory=Signal)

    def added_to(self, machine: Machine) -> Machine:
        """Return a copy of `machine` with its software version and last-seen time filled in."""
        key = Did.parse(machine.did).public_key
        return replace(machine, release=self.release_of(key) or "", seen_ms=self.seen_ms(key))

    def seen_ms(self, key: bytes) -> int | None:
        """Return when a node was last connected, or None if it never was."""
        seen_ms = self.now_ms() if key in self._linked else self._unstored.get(key)
        sql = "SELECT seen_ms FROM directory_sightings WHERE peer = ?"
        return seen_ms or self.database.value(sql, (key,))

    def link_up(self, peer: bytes) -> None:
        # `backup` and `fsck` read the table, and must not report a linked peer as long absent.
        if self.now_ms() - (self.seen_ms(peer) or 0) > DAY_MS:
            self._has_returned.notify()
        self._linked.add(peer)

    def link_room(self, peer: bytes) -> None:
        """Do nothing when a link has send capacity again, as this observer sends no messages."""

    def link_down(self, peer: bytes) -> None:
        self._linked.discard(peer)
        self._unstored[peer] = self.now_ms()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Flush the last-seen times periodically, and on shutdown."""
        task_status.started()
        try:
            while True:
                with trio.move_on_after(STORE_S):
                    await self._has_returned.wait()
                self._store()
                await trio.sleep(GATHER_S)
        finally:
            self._store()

    def _store(self) -> None:
        now_ms = self.now_ms()
        if not (seen := self._unstored | dict.fromkeys(self._linked, now_ms)):
            return
        with suppress(StoreError):  # a full disk is reported elsewhere; retry on the next flush
            with self.database.transaction():
                for row in seen.items():
                    self.database.execute("REPLACE INTO directory_sightings VALUES (?, ?)", row)
                sql = "DELETE FROM directory_sightings WHERE seen_ms < ?"
                self.database.execute(sql, (settled(now_ms) - KEPT_MS,))
            self._unstored.clear()
