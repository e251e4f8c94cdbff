"""Open the sealed files of a copy whose parts have been unpacked."""

import hashlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

from akshi_mesh.cli import output
from akshi_mesh.context.home_hooks import StoredFile
from akshi_mesh.features.backups import pieces
from akshi_mesh.features.backups.disk_space import keep_reserve
from akshi_mesh.features.backups.pieces import BackupPiece, PieceKind
from akshi_mesh.features.backups.sealed_files.segments import SealedFile
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore
from akshi_mesh.features.backups.settings import CopySettings, sealing_key
from akshi_mesh.features.files.hooks import to_back_up
from akshi_mesh.presentation import human
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import SigningKey
from sync.errors import DatabaseDamaged
from sync.storage.database import Database


def open_files(copy: Path, recovery: SigningKey, staged: Home, *, writes: bool) -> int:
    """Verify the files of the `copy` that is unpacked in `staged`, and count the missing ones.

    With `writes`, the sound ones go into `staged`, as far as the disk has room.
    """
    settings = CopySettings.load(staged)
    assert settings is not None, "`open_copy` has checked the permit"
    held = SealedFileStore(copy.parent)
    box = SealedBox(sealing_key(recovery))
    files = _stored_files(staged)
    missing = 0
    with output.progress("opening the files"):
        for file in files:
            sealed = SealedFile.of(file, settings.permit)
            name = f"{staged.files_path.name}/{file.name}"
            content = _verified_pieces(name, held.path_of(sealed.id), sealed, box, file.sha256)
            is_sound = _write(content, file, staged) if writes else _ends_well(content)
            if not is_sound:
                missing += 1
    if missing:
        output.note(
            f"{missing:,} of the node's {human.plural(len(files), 'file')} cannot be restored "
            f"from {held.root}: absent, damaged, or too large for this disk"
        )
    return missing


def _stored_files(staged: Home) -> list[StoredFile]:
    if not staged.database_path.exists():
        return []
    try:
        with closing(Database.read_only(str(staged.database_path), as_found=True)) as database:
            return to_back_up(staged, database)
    except DatabaseDamaged:  # the caller reports the damage
        output.note("the copy's files cannot be restored, because its database is damaged")
        return []


def _verified_pieces(
    name: str, path: Path, sealed: SealedFile, box: SealedBox[PrivateKey], sha256: str
) -> Iterator[BackupPiece]:
    """Yield the pieces of a file. The last one deletes it again, unless it has the right hash."""
    digest = hashlib.sha256()
    offset = 0
    try:
        with path.open("rb") as source:
            for data in sealed.unseal(source, box):
                digest.update(data)
                yield BackupPiece(PieceKind.DATA, name, offset, data=data)
                offset += len(data)
    except OSError, CryptoError:
        is_sound = False
    else:
        is_sound = digest.hexdigest() == sha256
    end = BackupPiece.end(name, offset, wall_ms() * 1_000_000)
    yield end if is_sound else BackupPiece(PieceKind.DELETED, name)


def _ends_well(content: Iterator[BackupPiece]) -> bool:
    return all(piece.kind is not PieceKind.DELETED for piece in content)


def _write(content: Iterator[BackupPiece], file: StoredFile, staged: Home) -> bool:
    """Write a file if it is sound and fits. `pieces.unpack` refuses a forged name."""
    try:
        keep_reserve(staged.path, file.size_bytes)
    except OSError:
        return False
    pieces.unpack(content, staged.path, "the copy")
    return (staged.files_path / file.name).is_file()
