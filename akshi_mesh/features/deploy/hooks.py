"""Revoke deploy permissions when trust ends."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.process.disk_reserve import DiskReserve
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_untrust.append(_end_right)
    hooks.on_loss.append(_end_all_rights)


def _end_right(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    from akshi_mesh.features.deploy.store import delete_deploy_permission

    delete_deploy_permission(database, peer, reserve)


def _end_all_rights(database: Database, tables: frozenset[str]) -> str:
    """Revoke all deploy permissions if a database repair affected the `agent_records` table.

    That table lists the permissions that the owner revoked from agents, which a deployment could
    otherwise grant again. Return a message for the owner, or "" if nothing changed.
    """
    if "agent_records" not in tables or not database.value("SELECT 1 FROM deploy_rights"):
        return ""
    database.execute("DELETE FROM deploy_rights")
    return (
        "your denials may have been lost, so deployments need approval until you run `deploy "
        "allow` again"
    )
