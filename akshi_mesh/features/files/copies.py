"""Find the second copies of a home's files, whether or not its node runs. Everything here blocks.

`sync/journal/file_copies.py` has the rule.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import IdentityError
from identity.files import load_trust
from sync.clock import DAY_MS
from sync.journal.file_copies import FileCopies
from sync.journal.tables.file_holders import has_holders, lasting_holders
from sync.journal.tables.files import IS_SHOWN, FileRow, FileTable
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config

ABSENT_DAYS: Final = 30  # longer than a vacation, after which a machine may be gone for good
NAMED_MAX: Final = 10  # absent peers

Holders = Mapping[FileRow, Sequence[bytes]]


class StoredCopies:
    """Only the files that have a holder are in a result. Without a trust file, none has."""

    def __init__(self, hooks: HomeHooks, home: Home, config: Config, database: Database) -> None:
        self._hooks = hooks
        self._home = home
        self._config = config
        self._db = database

    def for_fetching(self) -> Holders:
        """Return the peers from which this node can fetch each missing file."""
        return self._holders("sponsor IS NULL")

    def of_held_files(self) -> Holders:
        """Return the peers from which this node could fetch each file that it holds again.

        These must also be in the trust list, and keep all files of the journal for good.
        """
        if not (holders := self._holders(f"sponsor IS NOT NULL AND {IS_SHOWN}")):
            return {}
        trust = load_trust(self._home.path)
        lasting = {row for row in lasting_holders(self._db) if trust.lookup(row[0], wall_ms())}
        found = {
            row: [peer for peer in peers if (peer, row.journal) in lasting]
            for row, peers in holders.items()
        }
        return {row: peers for row, peers in found.items() if peers}

    def _holders(self, condition: str) -> Holders:
        if not has_holders(self._db):
            return {}
        with suppress(IdentityError):
            policy = self._hooks.trust.stored_policy(self._home, self._config, self._db)
            copies = FileCopies(self._db, policy.may_sync)
            found = copies.holders(FileTable(self._db).select(condition))
            return {row: peers for row, peers in found if peers}
        return {}

    def absent(self, holders: Holders) -> list[str]:
        """Describe the `holders` that have not linked to this node for a long time."""
        if not (holders and self._db.has_table("directory_sightings")):
            return []
        # A peer's row is written when it links, and deleted after a year of absence.
        sql = "SELECT peer FROM directory_sightings WHERE seen_ms > ?"
        recent = {peer for (peer,) in self._db.rows(sql, (wall_ms() - ABSENT_DAYS * DAY_MS,))}
        absent = {peer for peers in holders.values() for peer in peers} - recent
        names = sorted(map(load_trust(self._home.path).name_of, absent))
        return [
            f"{name} has not linked for over {ABSENT_DAYS} days, but counts as a copy of files"
            for name in names[:NAMED_MAX]
        ]
