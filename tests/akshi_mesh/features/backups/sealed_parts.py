"""Make the parts of copies without a node."""

import itertools
import os

from akshi_mesh.features.backups import pieces, sealed, store
from akshi_mesh.features.backups.settings import CopyPermit
from identity.keys import SigningKey

RECOVERY = SigningKey.from_seed(b"r" * 32)
DEVICE = SigningKey.from_seed(b"d" * 32)
THIEF = SigningKey.from_seed(b"t" * 32)


def file_pieces(name, data):
    return [
        pieces.BackupPiece(pieces.PieceKind.DATA, name, data=data),
        pieces.BackupPiece(pieces.PieceKind.END, name, len(data)),
    ]


def make_part(path, content, *, base=sealed.NO_BASE, key=DEVICE, recovery=RECOVERY, made_ms=1):
    """Write and sign a part, and return its verified description."""
    path.parent.mkdir(parents=True, exist_ok=True)
    permit = CopyPermit.sign(recovery, key.public_key, "server")
    sealed.sign_part(
        path, sealed.write_part(path, content, permit, made_ms=made_ms, base=base), key
    )
    return sealed.verify_part(path)


def part_maker(folder):
    """Return a function that makes a part with `size` random bytes in `folder`."""
    numbers = itertools.count()

    def make(size=100, **options):
        return make_part(folder / str(next(numbers)), file_pieces("a", os.urandom(size)), **options)

    return make


def flip_bit(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def offers_of(parts):
    return [store.PartOffer(part.id, part.size_bytes) for part in parts]


def deliver(root, parts, now_ms, *, quota_bytes=None, device=DEVICE, **options):
    """Store `parts` as a copy of `device`, and return the number of bytes that had to be sent."""
    incoming = store.IncomingCopy(root, device.public_key, offers_of(parts), **options)
    offsets = incoming.begin(now_ms, quota_bytes)
    missing = [part.path.read_bytes()[at:] for part, at in zip(parts, offsets, strict=True)]
    for offer, data in zip(offers_of(parts), missing, strict=True):
        if data:
            incoming.append(offer, data)
    incoming.finish(now_ms)
    return sum(map(len, missing))


def stored(root):
    return store.copies_in(store.folder_of(root, DEVICE.public_key))
