"""Unpack a sealed copy and check whose it is, and look for an earlier one that has no faults."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.node_process import ended_by_signals
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups.choosing import ChosenCopy
from akshi_mesh.commands.backups.withheld import WithheldKey
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.backups import sealed
from akshi_mesh.features.backups.damage import find_damage
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.process.home import Home, did_of
from identity.errors import IdentityError
from identity.keys import Did, SigningKey

# Deletes a folder once its standard input closes, which also happens if this process is killed.
_CLEANER: Final = ("/bin/sh", "-c", 'read -r line; command -p rm -rf -- "$0"')


@contextmanager
def temporary_home(session: Session) -> Iterator[Home]:
    """Yield a folder for decrypted files, which is deleted however this process ends."""
    # /tmp is often in memory, and too small for a large home.
    parent = session.home.cache_path if session.home.cache_path.is_dir() else None
    with (
        ended_by_signals(),
        TemporaryDirectory(dir=parent, prefix="backup-", ignore_cleanup_errors=True) as folder,
        subprocess.Popen((*_CLEANER, folder), stdin=subprocess.PIPE, start_new_session=True),
    ):
        yield Home(Path(folder))


def ask_for_code(copy: ChosenCopy) -> SigningKey:
    """Ask for the recovery code that `copy` is sealed to, and return its key."""
    return read_recovery_key(str(Did(copy.parts[0].recovery)))


def open_copy(
    copy: ChosenCopy, recovery: SigningKey, staged: Home, key: WithheldKey | None = None
) -> str:
    """Unpack `copy` into `staged`, check that it is the owner's, and return its device's name.

    With `key`, the copy's key goes there, and no secret is written.

    Raises:
        UsageError: The copy is corrupt, or `recovery` has not permitted its signer.
        Refused: The files do not fit on the disk.
    """
    with output.progress("opening the copy"):
        for part in copy.parts:
            sealed.unpack_part(part, recovery, staged.path, key.without_secrets if key else iter)
    try:
        settings = CopySettings.load(staged)
        inner = key.identify()[0] if key else did_of(staged)
    except IdentityError, OSError:
        raise sealed.InvalidCopy(copy.path, "its key or its permit is unreadable") from None
    permit = settings.permit if settings else None
    if not permit or (permit.recovery, permit.device) != (recovery.public_key, copy.device):
        raise sealed.InvalidCopy(copy.path, "your recovery code has not permitted its signer")
    if inner.public_key != copy.device:
        raise sealed.InvalidCopy(copy.path, "the key in it is not the key that signed it")
    return permit.name


def first_faulty(session: Session, copy: ChosenCopy, recovery: SigningKey) -> ChosenCopy:
    """Go back from the damaged or incomplete `copy`, and return the one after the last good copy.

    Each candidate is opened, because release 0.8 copied damage and did not label its copies.
    """
    with suppress(Refused):  # without room to open them, the labels have to do
        for earlier in copy.better_copies():
            with suppress(UsageError), temporary_home(session) as home:
                open_copy(earlier, recovery, home, WithheldKey())
                if not Inventory.of(home).missing and not find_damage(home):
                    break
            copy = earlier
    return copy
