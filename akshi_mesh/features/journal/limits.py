"""Warn the owner before a quota stops journals from syncing."""

from collections.abc import Callable, Iterator
from typing import Final

from akshi_mesh.features.journal.notes import SHOWN_MAX
from sync.journal.quota import RAISE_QUOTA, describe_quota
from sync.journal.tables.lookups import fullest_quotas
from sync.journal.tables.writes import entry_bytes_by_client
from sync.storage.database import Database

QUOTA_WARNED: Final = 0.8


def quota_warnings(
    database: Database, quota_mb: int, name_of: Callable[[bytes], str]
) -> Iterator[str]:
    """Yield a warning for each node or API client whose entries have nearly filled its quota."""
    for node, count in fullest_quotas(database, QUOTA_WARNED * (quota_mb << 20), SHOWN_MAX):
        yield (
            f"{describe_quota(node, name_of)} take {count / (quota_mb << 20):.0%} of its"
            f" {quota_mb} MiB here; set keep in [[journals]], or {RAISE_QUOTA}"
        )
    for client, count in client_usage(database).items():
        if count >= QUOTA_WARNED * (quota_mb << 20):
            yield (
                f"the journal entries of client {client} take {count / (quota_mb << 20):.0%} of its"
                f" {quota_mb} MiB; {RAISE_QUOTA}"
            )


def client_usage(database: Database) -> dict[str, int]:
    """Return the bytes of each API client's entries, except those that were trimmed."""
    return dict(entry_bytes_by_client(database))
