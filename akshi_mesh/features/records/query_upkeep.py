"""Do the work that queries leave behind, and keep a connection open for the next query.

That work is to build the indexes for which a query did not wait, and to delete unused ones.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

import trio

from akshi_mesh.api.errors import Denied
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.records.schema import has_dropped_indexes, has_field_indexes
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

SWEEP_S: Final = 3_600.0
BUILD_DELAY_S: Final = 0.05  # lets the query's answer leave before the build competes for the loop


class IndexBuild(NamedTuple):
    """Running `advance` brings the indexes that `names` identify up to date."""

    names: frozenset[Hashable]
    advance: Callable[[], Awaitable[None]]


@dataclass(eq=False, repr=False)
class QueryUpkeep:
    """The background work of queries. It loads nothing on a node that has no index."""

    journals: JournalService
    _wake: Signal = field(default_factory=Signal, init=False)
    _spare: Database | None = field(default=None, init=False)
    _is_running: bool = field(default=False, init=False)
    # No index is in two builds, so the limit on indexes also limits this queue.
    _builds: deque[IndexBuild] = field(default_factory=deque, init=False)
    _postponed: set[Hashable] = field(default_factory=set, init=False)  # until their build ends

    def may_postpone(self, build: IndexBuild) -> bool:
        return self._is_running and self._postponed.isdisjoint(build.names)

    @contextmanager
    def postponing(self, build: IndexBuild) -> Iterator[None]:
        """Run `build` in the background after the block, even if that fails or is cancelled."""
        self._postponed |= build.names
        try:
            yield
        finally:
            self._builds.append(build)
            self._wake.notify()

    async def _run_next_build(self) -> None:
        build = self._builds.popleft()
        try:
            await trio.sleep(BUILD_DELAY_S)
            self.drop_obsolete()  # otherwise the build would store keys with a new secret
            await build.advance()
        finally:
            self._postponed -= build.names

    def drop_obsolete(self) -> None:
        """Take the unused indexes out of use, and those that were built with other secrets."""
        from sync.records.key_store import drop_obsolete

        journals = self.journals
        current = {journals.owner_redaction(), journals.redaction_for_others()}
        fingerprints = {redaction.fingerprint for redaction in current}
        with journals.database.transaction():
            drop_obsolete(journals.database, journals.clock().wall_ms, fingerprints)

    def wake_if_dropped(self) -> None:
        if has_dropped_indexes(self.journals.database):
            self._wake.notify()

    async def sweep(self) -> None:
        database = self.journals.database
        if not has_field_indexes(database):
            return
        from sync.records.key_store import delete_dropped

        self.drop_obsolete()
        has_more = True
        while has_more:
            with database.transaction():
                has_more = delete_dropped(database)
            await trio.lowlevel.checkpoint()

    async def in_snapshot[AnswerT](self, ask: Callable[[Database], AnswerT]) -> AnswerT:
        """Run `ask` in a thread, with a read-only connection on which nothing changes meanwhile.

        Opening a connection parses the whole schema, which takes longer than a page of records.
        """
        main = self.journals.database
        spare = main.reader() if main.in_memory else self._spare  # that copy needs this thread
        self._spare = None

        def answer() -> tuple[Database, AnswerT]:
            database = spare or main.reader()
            try:
                database.execute("BEGIN")
                result = ask(database)
                database.execute("COMMIT")
            except BaseException:
                database.close()
                raise
            return database, result

        try:
            database, result = await trio.to_thread.run_sync(answer)
        except trio.Cancelled:  # the thread never started
            if spare:
                spare.close()
            raise
        if self._is_running and self._spare is None and not main.in_memory:
            self._spare = database
        else:
            database.close()
        return result

    def _close_spare(self) -> None:
        if self._spare:
            self._spare.close()
            self._spare = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        self._is_running = True
        task_status.started()
        try:
            while True:
                wake = self._wake.watch()
                with suppress(StorageUnavailable):  # the next sweep continues
                    await self.sweep()
                if self._builds:
                    # After a failure, the next query of these indexes continues.
                    with suppress(StorageUnavailable, Denied):
                        await self._run_next_build()
                    continue
                with trio.move_on_after(SWEEP_S):
                    await wake.wait()
                self._close_spare()  # which frees its page cache
        finally:
            self._is_running = False
            self._close_spare()
