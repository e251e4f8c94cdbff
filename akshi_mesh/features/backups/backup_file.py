"""Back up a node to one file that is encrypted with a passphrase, and restore a node from it.

    akshi backup 2 ⏎ ‖ salt (16) ‖ encrypted pieces

Format 1 has a tar archive in place of the pieces, and no folders.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from nacl.pwhash import argon2id

from akshi_mesh.cli import output
from akshi_mesh.cli.passphrase import ask_backup, ask_new
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.backups import encryption, installing, packing, pieces
from akshi_mesh.features.backups.health import manual_backup_path
from akshi_mesh.features.backups.installing import Restored, RestoreOptions
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import Home
from identity.files import make_private_directory, replacing

MAGIC: Final = b"akshi backup 2\n"
SALT_BYTES: Final = 16
_READERS: Final = {b"akshi backup 1\n": pieces.read_tar, MAGIC: pieces.read_pieces}


def write_backup(session: Session, file: Path) -> int:
    """Back up the session's node to `file`, and return the backup's size in bytes.

    Raises:
        Refused: The backup was written, but a busy agent's database is missing from it.
    """
    config = session.last_config()
    passphrase = ask_new()
    salt = secrets.token_bytes(SALT_BYTES)
    with (
        replacing(file) as target,
        output.progress("copying the node"),
        packing.take_snapshot(session.home, config) as snapshot,
    ):
        target.write(MAGIC + salt)
        with encryption.encrypting(target.write, _key(passphrase, salt)) as content:
            for entry in snapshot.entries:
                pieces.write_pieces(content, pieces.pieces_of(entry))
    # Record the time for `doctor`. The backup has succeeded even if the home's disk is failing.
    with suppress(OSError):
        make_private_directory(session.home.copies_path)
        manual_backup_path(session.home).touch(mode=0o600)
    for note in (*snapshot.notes, *snapshot.left_out):
        output.note(escape_text(note))
    if busy := snapshot.without_database:
        raise Refused(
            f"wrote {file} without the database of {', '.join(busy)}, which kept changing",
            hint=f"stop the agent during the next backup: akshi-node agents stop {busy[0]}",
        )
    return file.stat().st_size


def read_backup(home: Home, file: Path, options: RestoreOptions) -> Restored:
    """Restore the backup in `file` into `home`.

    Raises:
        Refused: `home` already contains a node, the original node is running on this machine, or
            the disk is too small.
        UsageError: The file is not a valid backup, or the passphrase is wrong.
    """
    installing.refuse_node(home)
    # The home is only created once the passphrase is known to be right.
    with _reading(file) as content, installing.staging(home) as staged:
        with output.progress("restoring the node"):
            pieces.unpack(content, staged.path, str(file))
        return installing.install(home, staged, options)


def unpack_backup(file: Path, folder: Path) -> None:
    """Unpack the backup in `file` into the empty `folder`. Raises UsageError or Refused."""
    with _reading(file) as content, output.progress("opening the backup"):
        pieces.unpack(content, folder, str(file))


@contextmanager
def _reading(file: Path) -> Iterator[Iterator[pieces.BackupPiece]]:
    """Ask for the passphrase, check it, and yield the backup's pieces."""
    with file.open("rb") as source:
        read = _READERS.get(source.read(len(MAGIC)))
        if read is None:
            raise UsageError(f"{file}: not a backup that this release can read")
        salt = source.read(SALT_BYTES).ljust(SALT_BYTES)  # a truncated file fails to decrypt below
        key = _key(ask_backup(), salt)
        why = "wrong passphrase, or the backup is corrupt"
        with encryption.decrypting(source.read, key, name=str(file), if_unreadable=why) as content:
            yield read(content, str(file))


def _key(passphrase: str, salt: bytes) -> bytes:
    """Derive a backup's encryption key. This takes 0.4 s and 256 MiB."""
    key: bytes = argon2id.kdf(
        encryption.KEY_BYTES,
        passphrase.encode("utf-8", "surrogateescape"),
        salt,
        opslimit=argon2id.OPSLIMIT_MODERATE,
        memlimit=argon2id.MEMLIMIT_MODERATE,
    )
    return key
