"""Invalidate invitations after a removal or a restore."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.process.disk_reserve import DiskReserve
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_untrust.append(_forget_peer)
    hooks.on_restore.append(_withdraw_open)


def _forget_peer(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    from akshi_mesh.features.invite.service import forget_peer

    forget_peer(database, peer, reserve)


def _withdraw_open(database: Database) -> None:
    from akshi_mesh.features.invite.service import withdraw_open

    withdraw_open(database)
