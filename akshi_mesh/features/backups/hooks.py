"""Report backups in `doctor`, and take part in the commands that change the device group."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.hooks import CommandHooks
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.process.home import Home
    from identity.keys import SigningKey


def fill(hooks: HomeHooks) -> None:
    """Provide the check that keeps a node from running after another machine has replaced it."""
    hooks.stood_down.fill(_stood_down)


def fill_commands(hooks: CommandHooks) -> None:
    """Provide the hooks that other features' commands call. Each imports its code on first use."""
    hooks.backup_findings.fill(_findings)
    hooks.recovery_key_of_copies.fill(_recovery_key_of_copies)
    hooks.note_copies.fill(_note_copies)
    hooks.note_held_copy.fill(_note_held_copy)


def _stood_down(home: Home) -> tuple[str, str] | None:
    from akshi_mesh.features.backups.generations.notices import stood_down

    return stood_down(home)


def _findings(session: Session) -> list[Finding]:
    from akshi_mesh.features.backups import listing
    from akshi_mesh.features.backups.generations import notices

    return [*notices.findings(session.home), *listing.findings(session)]


def _recovery_key_of_copies(session: Session) -> SigningKey | None:
    from akshi_mesh.features.backups.automatic import recovery_key_of_copies

    return recovery_key_of_copies(session)


def _note_copies(session: Session) -> None:
    from akshi_mesh.features.backups.automatic import note_copies

    note_copies(session)


def _note_held_copy(session: Session, did: str) -> None:
    from akshi_mesh.features.backups.listing import note_held_copy

    note_held_copy(session, did)
