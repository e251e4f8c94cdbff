"""Report backups in `doctor`, and take part in the commands that change the device group."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.session import Session
    from akshi_mesh.process.home import Home
    from identity.keys import SigningKey


def stood_down(home: Home) -> tuple[str, str] | None:
    from akshi_mesh.features.backups.generations import notices

    return notices.stood_down(home)


def findings(session: Session) -> list[Finding]:
    from akshi_mesh.features.backups import listing
    from akshi_mesh.features.backups.generations import notices

    return [*notices.findings(session.home), *listing.findings(session)]


def recovery_key_of_copies(session: Session) -> SigningKey | None:
    from akshi_mesh.features.backups import automatic

    return automatic.recovery_key_of_copies(session)


def note_copies(session: Session) -> None:
    from akshi_mesh.features.backups import automatic

    automatic.note_copies(session)


def note_held_copy(session: Session, did: str) -> None:
    from akshi_mesh.features.backups import listing

    listing.note_held_copy(session, did)
