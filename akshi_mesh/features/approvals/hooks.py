"""Check the stored approvals for `fsck`, and withdraw those of a restored backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(_withdraw_open)


def _withdraw_open(database: Database) -> None:
    from akshi_mesh.features.approvals.restore import withdraw_open

    withdraw_open(database)


def check(database: Database) -> list[str]:
    from akshi_mesh.features.approvals.store import ApprovalStore

    return ApprovalStore(database).check()
