"""`restore --data-only`: add a copy's facts, reminders and notes to this node's assistant."""

from akshi_mesh.cli.session import Session
from akshi_mesh.features.backups.contents import BackupContents
from akshi_mesh.process.home import Home


def add_data(
    session: Session, copy: Home, contents: BackupContents, device: bytes, name: str, *, yes: bool
) -> None:
    """Show what the unpacked `copy` of `device` would add, and add it once the owner agrees."""
    raise NotImplementedError
