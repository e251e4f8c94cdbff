"""Complete the removal of journal entries in the rounds of `storage/erasure.py`."""

import math
from dataclasses import dataclass, field

import trio

from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.storage.erasure import ROUND_S, Erasure


@dataclass(eq=False, repr=False)
class JournalErasure:
    """Erases removed entries from the search index."""

    erasure: Erasure
    search: JournalSearch
    _requested_at: float = field(default=-math.inf, init=False)

    async def erase(self) -> None:
        if not await self.search.erase():
            self.erasure.finish_soon()

    def note_expiry(self) -> None:
        """Request a round, at most once an hour. The hourly round covers the expiries in between.

        A busy journal expires entries every few seconds, and each round rewrites its keyword index.
        """
        self.search.wake()
        if trio.current_time() - self._requested_at >= ROUND_S:
            self._requested_at = trio.current_time()
            self.erasure.finish_soon()
