"""Fleet hooks for `join`, `doctor`, `restore`, and the commands that take a tag."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    """Register a hook that closes all open fleet invitations when a backup is restored."""
    hooks.on_restore.append(_end_open_lines)


def try_join(session: Session, line: str, name: str | None, *, accept: bool, starts: bool) -> bool:
    from akshi_mesh.features.fleet.commands import join
    from akshi_mesh.features.fleet.operations import LINE_PREFIX
    from identity.pasted import bare_code

    if is_of_fleet := bare_code(line).startswith(LINE_PREFIX):
        join(session, line, name, accept, starts)
    return is_of_fleet


def note_unused_tag(session: Session, tag: str, *, did: str) -> None:
    from akshi_mesh.features.fleet import commands

    commands.note_unused_tag(session, tag, did)


def findings(session: Session) -> list[Finding]:
    from akshi_mesh.features.fleet import operations
    from identity.files import load_trust

    return session.call(operations.findings) if load_trust(session.home.path).fleets else []


def _end_open_lines(database: Database) -> None:
    from akshi_mesh.features.fleet.member_list import close_open_invitations
    from akshi_mesh.process.machine_clock import wall_ms

    close_open_invitations(database, wall_ms())
