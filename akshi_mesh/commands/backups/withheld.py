"""Keep a backup's keys and secrets off the disk, when it is opened without being restored."""

from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import Final

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups.pieces import BackupPiece, PieceKind
from identity import envelope, keys
from identity.errors import IdentityError, PassphraseNeeded
from identity.files import NODE_KEY, REVOCATION, SECURITY, TRUST

_SECRET_FOLDERS: Final = (SECURITY, "channels")  # a messenger's account has a key of its own
_NOT_SECRET: Final = (TRUST, "copies.cbor", "generations.cbor")  # the checks read these
_OFFSET_MAX: Final = 1 << 20  # far beyond the end of a real key or revocation


class WithheldKey:
    """Removes the secrets from a stream of pieces, and keeps the node's key in memory."""

    def __init__(self) -> None:
        self._files = {NODE_KEY: BytesIO(), REVOCATION: BytesIO()}

    def without_secrets(self, pieces: Iterable[BackupPiece]) -> Iterator[BackupPiece]:
        for piece in pieces:
            folder, _, name = piece.name.partition("/")
            if folder not in _SECRET_FOLDERS or name in _NOT_SECRET:
                yield piece
            elif folder == SECURITY and name in self._files and piece.offset <= _OFFSET_MAX:
                file = self._files[name]
                file.seek(piece.offset)
                if piece.kind is PieceKind.DATA:
                    file.write(piece.data)
                else:  # the file ends here, or was deleted
                    file.truncate()

    def identify(self) -> tuple[keys.Did, bool]:
        """Return the node's DID, and whether its key needs a passphrase. Raises UsageError."""
        try:
            try:
                seed = keys.read_pem(self._files[NODE_KEY].getvalue(), None, path=NODE_KEY)
            except PassphraseNeeded:
                return keys.Did(envelope.peek(self._files[REVOCATION].getvalue()).author), True
        except IdentityError:
            raise UsageError("invalid backup: its key is unreadable", hint="use another") from None
        return keys.SigningKey.from_seed(seed).did, False
