"""Check the integrity of the agents' databases in a backup.

These files are untrusted, so SQLite only opens them in a jailed process. That process recovers the
WAL, which changes the files, so it gets a temporary copy of each.
"""

from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from akshi_mesh.features.backups.live_databases import copy_database
from akshi_mesh.features.backups.pieces import BackupEntry
from identity.log_counter import read_counter, write_counter
from sandbox.agents.databases import Databases
from sandbox.errors import ActFailed, JailMissing
from sandbox.runtimes.scan import Level, scan
from sandbox.runtimes.wasm.zygote import Zygote


def damaged_databases(
    paths: Sequence[Path], scratch: Path, minimum: Level, reserve_bytes: int = 0
) -> list[str]:
    """Return the agents whose databases at `paths` fail their check, or lost their WAL.

    Raises:
        JailMissing: This machine cannot sandbox the check at the level `minimum`.
        OSError: A database is unreadable, or less than `reserve_bytes` would stay free.
    """
    if not paths:
        return []
    scan().require(minimum)
    try:
        return trio.run(_check_all, paths, scratch, minimum, reserve_bytes)
    except* (OSError, JailMissing) as failures:
        raise failures.exceptions[0] from None


async def _check_all(
    paths: Sequence[Path], scratch: Path, minimum: Level, reserve_bytes: int
) -> list[str]:
    damaged = []
    async with trio.open_nursery() as nursery:
        zygote = Zygote(jail_required=minimum == "jail")
        await nursery.start(zygote.run)
        for path in paths:
            with TemporaryDirectory(dir=scratch) as folder:
                database = BackupEntry(path.name, path)
                group = [database, database.sibling("-wal")]
                # The counter is read first, since a running agent raises it.
                write_counter(str(Path(folder, path.name)), read_counter(str(path)))
                is_copied = await trio.to_thread.run_sync(
                    copy_database, group, Path(folder), reserve_bytes
                )
                if is_copied and not await _is_sound(Databases(Path(folder), zygote), path.stem):
                    damaged.append(path.stem)
        nursery.cancel_scope.cancel()
    return damaged


async def _is_sound(databases: Databases, agent: str) -> bool:
    try:
        return not await databases.check(agent)
    except ActFailed:
        return False
    finally:
        databases.close()
