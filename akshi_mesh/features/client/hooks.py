"""Suspend the API clients' tokens when a backup is restored."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sync.storage.database import Database


def suspend_tokens(database: Database) -> None:
    if database.has_table("clients"):
        with database.transaction():
            database.execute("UPDATE clients SET is_suspended = 1")
