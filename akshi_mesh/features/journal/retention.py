"""Remove journal entries according to `[[journals]] keep` and `journal remove`.

`journal refetch` undoes a removal, as far as peers still have the entries.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import cache, partial
from typing import Final, NamedTuple, NoReturn

import structlog
import trio

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.process.machine_clock import boot_id, now, now_with_sleep
from sandbox.pacing.ticks import wait_tick
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable
from sync.journal.arrival_times import ArrivalTimes
from sync.journal.retention import LOGS_MAX
from sync.journal.tables.lookups import last_hole_id, logs_with_holes
from sync.journal.tables.rows import Log
from sync.journal.view import JournalView
from sync.record_tables import forget_removed

log = structlog.get_logger()

POLL_S: Final = 5.0
PAUSE_S: Final = 0.001  # between batches, to let other work run
CONFIRM_S: Final = 5.0  # how long `keep` waits for a connected peer to confirm what is due
STALLED_S: Final = 3.0  # `refetch` stops waiting after this long without a new entry
REFETCH_S: Final = 60.0  # and after this long in any case
CHECK_S: Final = 0.25  # the polling interval of these waits


class Removals(NamedTuple):
    """A row of `journal_removals`."""

    lost: int = 0
    lost_ms: int = 0
    is_dropped: bool = False


@dataclass(eq=False, repr=False)
class JournalTrimmer:
    """Removes old journal entries in small batches, so as not to block the event loop.

    Attributes:
        holding: The journals that exceed their limit, and have own entries that wait for a peer.
    """

    mesh: SyncEngine
    view: JournalView
    _: KW_ONLY
    journals: Callable[[], Sequence[JournalConfig]]
    settled_ms: Callable[[], int]  # a clock that ignores short jumps into the future
    is_shared: Callable[[str], bool]
    is_read_only: Callable[[str], bool]
    on_expiry: Callable[[], None]
    on_drop: Sequence[Callable[[str], None]]
    clock: Callable[[], Moment] = now_with_sleep
    boot: str = field(default_factory=boot_id)
    sleep: Callable[[float], Awaitable[None]] = trio.sleep  # between the batches of `trim_all`
    holding: set[str] = field(default_factory=set, init=False)
    _compared_ms: dict[str, list[int | None]] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._db = self.mesh.journals.store.database
        self._times = ArrivalTimes(
            self._db, clock=self.clock, boot=self.boot, age_ms_of=self._age_ms_of
        )
        self.mesh.journals.store.arrivals.note_time.fill(self._times.note)
        self.mesh.journals.retention.on_too_old.fill(self._count_late)
        self.mesh.journals.retention.is_shared.fill(self.is_shared)

    def _age_ms_of(self, journal: str) -> int:
        keep = next((config.keep for config in self.journals() if config.name == journal), None)
        return keep.age_ms if keep else 0

    def _count_late(self, trimmed: Log, end: int, count_max: int) -> None:
        if count := self._times.count_late(trimmed, end, count_max):
            self._db.execute(
                "INSERT INTO journal_late VALUES (?1, ?2, ?3)"
                " ON CONFLICT DO UPDATE SET entries = entries + ?2, at_ms = ?3",
                (trimmed.name.journal, count, self.clock().wall_ms),
            )

    def removals(self, journal: str) -> Removals:
        sql = "SELECT lost, lost_ms, is_dropped FROM journal_removals WHERE journal = ?"
        return Removals(*self._db.row(sql, (journal,)) or ())

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Keep deleting entries that exceed each journal's retention limit, until cancelled."""
        task_status.started()
        while True:
            try:
                await self.trim_all()
                self._sweep_marks()
            except StorageUnavailable as error:
                log.error("store.trouble", why=str(error), hint=error.hint)
            await wait_tick(POLL_S)

    def _sweep_marks(self) -> None:
        marks = self.mesh.journals.store.marks
        now_ms = self.settled_ms()
        if log_id := marks.next_expired(now_ms):
            with self.mesh.transaction():
                marks.expire(log_id, now_ms)

    async def trim_all(self) -> None:
        """Apply each journal's limit once. Raises StorageUnavailable."""
        self._times.update(self.view.journals())
        for name in self.view.journals():  # `keep` may be set later
            await self._store_confirmations(name)
        for journal in self.journals():
            await self._trim(journal)

    def _holds_unsynced(self, journal: JournalConfig) -> bool:
        """Return whether this node's entries stay, even over the limit, until a peer has them.

        By default, they only stay if a peer can be expected to take them. Otherwise, an unshared
        journal, or one that this node may only read, would grow without a bound.
        """
        if journal.keep_unsynced is not None:
            return journal.keep_unsynced
        return self.is_shared(journal.name) and not self.is_read_only(journal.name)

    def _last_expired(self, journal: JournalConfig) -> int | None:
        """Return the argument `last_expired` of `JournalRetention.trim`.

        An age counts from arrival by default, so that a delayed entry gets its whole period. A size
        goes by date, so that a late backlog of old entries does not displace the newest ones.
        """
        assert journal.keep is not None
        age_ms = journal.keep.age_ms
        if (journal.keep_from or ("arrival" if age_ms else "timestamp")) == "timestamp":
            return None
        return self._times.last_expired(journal.name, age_ms, settled_ms=self.settled_ms())

    async def _trim(self, journal: JournalConfig) -> None:
        engine = self.mesh.journals
        name = journal.name
        if journal.keep is None:
            engine.retention.spared.discard(name)
            return
        for _ in engine.retention.relay.advance(name):
            await self.sleep(PAUSE_S)
        now_ms = self.settled_ms()
        last = self._last_expired(journal)
        trim = partial(
            engine.retention.trim,
            name,
            journal.keep,
            now_ms=now_ms,
            last_expired=last,
            spare_relayed=journal.keep_unsynced is not False,
        )
        is_over = partial(
            engine.retention.is_over, name, journal.keep, now_ms=now_ms, last_expired=last
        )
        holds = self._holds_unsynced(journal)
        if holds or engine.peers.accepting(name):
            await self._repeat(journal, partial(trim, spare_unsynced=True))
            if not (engine.retention.unsynced.count(name) and is_over()):
                self.holding.discard(name)
                return
            if holds:
                self.holding.add(name)
                return
            await self._await_confirmation(name)
        self.holding.discard(name)
        is_shared = cache(partial(self.is_shared, name))

        def count_loss(count: int) -> None:
            if is_shared():
                self._db.execute(
                    "INSERT INTO journal_removals VALUES (?1, ?2, ?3, 0)"
                    " ON CONFLICT DO UPDATE SET lost = lost + ?2, lost_ms = ?3",
                    (name, count, now_ms),
                )

        await self._repeat(journal, partial(trim, on_loss=count_loss))

    async def _repeat(self, journal: JournalConfig, trim: Callable[[], int]) -> None:
        total = 0
        # Recheck the configuration for each batch, so that a reload can stop a mistaken limit.
        while journal in self.journals() and (count := self._step(trim)):
            total += count
            await self.sleep(PAUSE_S)
        if total:
            log.debug("journal.trimmed", journal=journal.name, entries=total)
            self.on_expiry()

    async def _store_confirmations(self, journal: str) -> None:
        """Store all that peers have confirmed. The engine stores only one batch for each digest."""
        peers = self.mesh.journals.peers.progress_in(journal)
        compared_ms = [peer.compared_ms for peer in peers]
        if not peers or compared_ms == self._compared_ms.get(journal):
            return
        after = 0 if self.mesh.journals.retention.unsynced.count(journal) else None
        while after is not None:
            with self.mesh.transaction():
                after = self.mesh.journals.retention.unsynced.confirm(
                    [journal], lambda key: max(peer.size_of(key) for peer in peers), after=after
                )
            await self.sleep(PAUSE_S)
        self._compared_ms[journal] = compared_ms

    async def _await_confirmation(self, journal: str) -> None:
        """Wait briefly, so that entries which a peer has just received do not count as lost."""
        engine = self.mesh.journals
        with trio.move_on_after(CONFIRM_S):
            while engine.retention.unsynced.count(journal):
                for peer in engine.peers.accepting(journal):
                    with self.mesh.transaction():
                        self.mesh.after_commit(engine.ask_progress(peer, now()))
                    await trio.lowlevel.checkpoint()
                await trio.sleep(CHECK_S)
                await self._store_confirmations(journal)

    async def refetch(self, journal: str) -> tuple[int, int]:
        """Request the entries that `journal` lacks, and wait while they arrive.

        Return how many have arrived, and how many are still missing.
        """
        engine = self.mesh.journals
        wanted = sum(self.view.absent(journal))
        last_hole = last_hole_id(self._db)
        # Peers are likeliest to still have the newest logs, so those are requested first.
        keys = logs_with_holes(self._db, journal)
        for start in range(0, len(keys), LOGS_MAX):
            with self.mesh.transaction():
                for (key,) in keys[start : start + LOGS_MAX]:
                    self._db.execute("DELETE FROM journal_known_gaps WHERE key = ?", (key,))
                    if found := engine.store.log(key):
                        engine.store.want_again(found)
            await trio.sleep(PAUSE_S)
        with self.mesh.transaction():
            self._set_dropped(journal, is_dropped=False)
            self.mesh.after_commit(engine.ask_for_holes(journal, after=last_hole))
        missing = wanted
        with trio.move_on_after(REFETCH_S), trio.move_on_after(STALLED_S) as stall:
            while missing:
                await trio.sleep(CHECK_S)
                left = sum(self.view.absent(journal))
                if left < missing:
                    stall.deadline = trio.current_time() + STALLED_S
                missing = left
        return max(0, wanted - missing), missing

    def _set_dropped(self, journal: str, *, is_dropped: bool) -> None:
        self._db.execute(
            "INSERT INTO journal_removals VALUES (?1, 0, 0, ?2)"
            " ON CONFLICT DO UPDATE SET is_dropped = ?2",
            (journal, is_dropped),
        )

    async def drop(self, journal: str) -> int:
        """Remove all current entries of `journal`, and return how many there were."""
        sizes: dict[bytes, int] = {}
        while page := self.view.sizes(journal, after=next(reversed(sizes), b"")):
            sizes |= page
            await trio.lowlevel.checkpoint()
        total = 0
        has_copies = has_records = True

        def drop_batch() -> int:
            nonlocal has_copies, has_records
            self._set_dropped(journal, is_dropped=True)
            count = self.mesh.journals.retention.drop(journal, sizes)
            has_copies = self.mesh.journals.consumers.aside.erase_journal(journal)
            if not sizes:
                has_records = forget_removed(self._db, journal, self.clock().wall_ms)
            for listener in self.on_drop:
                listener(journal)
            return count

        while sizes or has_copies or has_records:
            total += self._step(drop_batch)
            await trio.sleep(PAUSE_S)
        log.info("journal.dropped", journal=journal, entries=total)
        return total

    def _step(self, remove: Callable[[], int]) -> int:
        with self.mesh.transaction():
            count = remove()
        if count:
            self.mesh.journals.note_room()
        return count
