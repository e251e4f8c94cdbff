"""Remove the paired browsers when a backup is restored."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_remove_browsers)


def _remove_browsers(database: Database) -> list[str]:
    from akshi_mesh.features.dashboard.pairings import remove_all

    return [
        f"unpaired the browser {name}; to pair it again: akshi-node dashboard pair"
        for name in remove_all(database)
    ]
