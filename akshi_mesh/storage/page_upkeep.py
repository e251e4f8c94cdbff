"""Background work on the pages of node.db that no query would touch."""

from contextlib import closing, suppress
from typing import Final, NoReturn

import trio

from akshi_mesh.process.containment import contained
from akshi_mesh.storage.erasure import PAUSE_S, Erasure
from akshi_mesh.storage.upgrade_copies import upgrade_copies
from sync.errors import DatabaseDamaged, StoreStopped
from sync.storage import scrub
from sync.storage.database import Database

FIRST_CHECK_S: Final = 5.0  # leaves the disk to the work that has waited for the node's start
CHECK_PERIOD_S: Final = 86_400.0
REST_FACTOR: Final = 10  # peers can request scrubs, so they get at most a tenth of the time
REST_S_MAX: Final = 600.0  # a scrub may only have waited for a backup
RETRY_S: Final = 60.0


async def check_pages(database: Database) -> NoReturn:
    """Read all pages soon after the start, and then daily. Raises DatabaseDamaged."""
    await trio.sleep(FIRST_CHECK_S)
    while True:
        with contained("store.unchecked"):
            await trio.to_thread.run_sync(_check, database)
        await trio.sleep(CHECK_PERIOD_S)


def _check(database: Database) -> None:
    with closing(database.reader()) as reader, suppress(StoreStopped):
        reader.stop_when(_is_cancelled)
        verdict = reader.value("PRAGMA quick_check(1)")
        if verdict != "ok" and not _is_cancelled():
            raise DatabaseDamaged(database.path, verdict.splitlines()[-1])


def _is_cancelled() -> bool:
    try:
        trio.from_thread.check_cancelled()
    except trio.Cancelled:
        return True
    return False


async def scrub_after_erasures(database: Database, erasure: Erasure) -> NoReturn:
    """Remove the stale copies of erased rows from the unused parts of pages."""
    # Earlier releases have left theirs. A command may have migrated the database, or the node was
    # killed during this scrub, so each start repeats it until the copy from the upgrade is gone.
    if upgrade_copies(database):
        await _scrub(database)
    while True:
        async with erasure.last_step():
            began_s = trio.current_time()
            await _scrub(database)
        await trio.sleep(min(REST_FACTOR * (trio.current_time() - began_s), REST_S_MAX))


async def _scrub(database: Database) -> None:
    first = 2  # page 1 has only the schema
    while first <= database.value("PRAGMA page_count") < scrub.PAGES_MAX:
        is_done = False
        with contained("conversation.kept"):
            await _scrub_from(database, first)
            is_done = True
        if is_done:
            first += scrub.SCAN_PAGES
        else:
            await trio.sleep(RETRY_S)


async def _scrub_from(database: Database, first: int) -> None:
    pages = await trio.to_thread.run_sync(scrub.dirty_pages, database, first)
    for start in range(0, len(pages), scrub.WRITE_PAGES):
        batch = pages[start : start + scrub.WRITE_PAGES]
        await trio.to_thread.run_sync(scrub.zero_gaps, database, batch)
    while not await trio.to_thread.run_sync(database.empty_log):  # noqa: ASYNC110
        await trio.sleep(PAUSE_S)
