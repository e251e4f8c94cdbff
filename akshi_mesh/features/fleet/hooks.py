"""Close the open fleet invitations when a backup is restored."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_end_open_lines)


def _end_open_lines(database: Database) -> None:
    from akshi_mesh.features.fleet.member_list import close_open_invitations
    from akshi_mesh.process.machine_clock import wall_ms

    close_open_invitations(database, wall_ms())
