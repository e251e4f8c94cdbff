"""Automatically join the journals that one of the owner's devices shares with all the others.

Spec: docs/spec/journal.md §9.
"""

from collections.abc import Callable, Collection
from itertools import islice
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.context.trusted_nodes import TrustedNodes
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.engine import JournalEngine

log = structlog.get_logger()

# A link carries 128 journal names. Use at most half, so that a stolen device cannot crowd out the
# other shares.
JOINED_MAX: Final = 64
RETRY_S: Final = 10.0  # after the trust file could not be written


class DeviceShares:
    """Announces the journals that all of the owner's devices share, and joins announced journals.

    `may_join` returns whether a journal is unused here, so that sharing it exposes nothing.
    """

    def __init__(
        self, trust: TrustedNodes, engine: JournalEngine, may_join: Callable[[str], bool]
    ) -> None:
        self._trust = trust
        self._engine = engine
        self._may_join = may_join
        self.changed = Signal()  # notify this when an announcement or the trust file changes

    def announced_to(self, peer: bytes) -> Collection[str]:
        """Return the journals to announce to `peer`. Only the owner's devices get any."""
        return self._trust.store.shared_with_devices() if self._trust.is_own_device(peer) else ()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Join new journals whenever an announcement or the trust file changes, until cancelled."""
        task_status.started()
        while True:
            await self.changed.wait()
            try:
                self.join()
            except StorageUnavailable as error:
                log.warning("journal.not_joined", why=str(error))
                await trio.sleep(RETRY_S)
                self.changed.notify()

    def join(self) -> None:
        """Join each announced journal, unless it is in use here or the owner has unshared it.

        The informants of lost devices get their permits in the joined journals. An informant is
        forgotten once its own announcement is handled, since it has nothing in later journals.

        Raises StorageUnavailable if the trust file or the database cannot be written.
        """
        database = self._engine.store.database
        permits = self._engine.store.permits
        informants = permits.remembered()
        for peer, names in self._engine.peers.offered_to_devices().items():
            if not self._trust.is_own_device(peer):
                continue
            store = self._trust.store
            capacity = max(0, JOINED_MAX - len(store.shared_with_devices()))
            # `device_journals` also lists the journals that the owner has unshared.
            unknown = sorted(names.difference(store.device_journals))
            joined = list(islice(filter(self._may_join, unknown), capacity))
            for name in joined:
                store = store.with_device_journal(name, is_shared=True)
            if joined and informants:  # first, so that the journals are announced with the permits
                with database.transaction():
                    for name in joined:
                        permits.inform_remembered(name, self._trust.now_ms())
            self._trust.replace(store)
            if names and peer in informants:
                with database.transaction():
                    permits.forget(peer)
            for name in joined:
                log.info("journal.joined", journal=name, by=self._trust.name_of(peer))
