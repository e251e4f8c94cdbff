"""End the right to deploy with the trust in its peer, and show a deployment for `agents deploy`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.hooks import HomeHooks
    from akshi_mesh.process.disk_reserve import DiskReserve
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    """Offer the functions below."""
    hooks.on_untrust.append(_end_right)
    hooks.on_loss.append(_end_all_rights)


def fill_commands(hooks: CommandHooks) -> None:
    hooks.follow_deployment.fill(_follow)


def _end_right(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    from akshi_mesh.features.deploy.store import end_right

    end_right(database, peer, reserve)


def _end_all_rights(database: Database, tables: frozenset[str]) -> str:
    """Let a person decide on each deployment if the owner's denials may be lost."""
    if "agent_records" not in tables or not database.value("SELECT 1 FROM deploy_rights"):
        return ""
    database.execute("DELETE FROM deploy_rights")
    return "denials may be lost, so nobody may deploy unasked until you allow it again"


def _follow(session: Session, agent: str, wait_s: float) -> None:
    from akshi_mesh.features.deploy.commands import follow

    follow(session, agent, wait_s)
