"""Write and open a backup file, which is encrypted with a passphrase. All functions block.

    akshi backup 2 ⏎ ‖ salt (16) ‖ encrypted pieces

Format 1 has a tar archive in place of the pieces, and no folders. Format 3 is format 2 with the
files of entries.
"""

import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final

from nacl.pwhash import argon2id

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups import encryption, pieces

MAGIC: Final = b"akshi backup 2\n"
MAGIC_WITH_FILES: Final = b"akshi backup 3\n"
SALT_BYTES: Final = 16
# The Argon2id parameters are not stored in the file, so changing them needs a new format.
KDF_PASSES: Final = 3
KDF_MEMORY_BYTES: Final = 256 << 20
_READERS: Final = {
    b"akshi backup 1\n": pieces.read_tar,
    MAGIC: pieces.read_pieces,
    MAGIC_WITH_FILES: pieces.read_pieces,
}


def write_backup(
    target: IO[bytes],
    content: Iterable[pieces.BackupPiece],
    passphrase: str,
    *,
    has_files: bool = False,
) -> None:
    """Write a backup of `content` to `target`."""
    salt = secrets.token_bytes(SALT_BYTES)
    target.write((MAGIC_WITH_FILES if has_files else MAGIC) + salt)
    with encryption.encrypting(target.write, _key(passphrase, salt)) as encrypted:
        pieces.write_pieces(encrypted, content)


@contextmanager
def open_backup(
    file: Path, get_passphrase: Callable[[], str]
) -> Iterator[Iterator[pieces.BackupPiece]]:
    """Check the passphrase, and yield the backup's pieces, which are decrypted as they are read.

    `get_passphrase` is only called if the file is in a known format.

    Raises:
        UsageError: The file is not a valid backup, or the passphrase is wrong.
    """
    with file.open("rb") as source:
        read = _READERS.get(source.read(len(MAGIC)))
        if read is None:
            raise UsageError(f"{file}: not a backup that this release can read")
        salt = source.read(SALT_BYTES).ljust(SALT_BYTES)  # a truncated file fails to decrypt below
        key = _key(get_passphrase(), salt)
        why = "wrong passphrase, or the backup is corrupt"
        with encryption.decrypting(source.read, key, name=str(file), if_unreadable=why) as content:
            yield read(content, str(file))


def _key(passphrase: str, salt: bytes) -> bytes:
    """Derive a backup's encryption key. This takes about 0.4 s."""
    secret = passphrase.encode("utf-8", "surrogateescape")
    key: bytes = argon2id.kdf(
        encryption.KEY_BYTES, secret, salt, opslimit=KDF_PASSES, memlimit=KDF_MEMORY_BYTES
    )
    return key
