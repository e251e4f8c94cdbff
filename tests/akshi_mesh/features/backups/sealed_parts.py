"""Make the parts of copies without a node."""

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


def make_part(path, content, *, base=sealed.NO_BASE, key=DEVICE, recovery=RECOVERY):
    """Write and sign a part, and return its verified description."""
    path.parent.mkdir(parents=True, exist_ok=True)
    permit = CopyPermit.sign(recovery, key.public_key, "server")
    sealed.sign_part(path, sealed.write_part(path, content, permit, made_ms=1, base=base), key)
    return sealed.verify_part(path)


def offers_of(parts):
    return [store.PartOffer(part.id, part.size_bytes) for part in parts]


def deliver(root, parts, now_ms, *, quota_bytes=None, **options):
    """Store `parts` as a copy of DEVICE, and return the number of bytes that had to be sent."""
    incoming = store.IncomingCopy(root, DEVICE.public_key, offers_of(parts), **options)
    offsets = incoming.begin(now_ms, quota_bytes)
    missing = [part.path.read_bytes()[at:] for part, at in zip(parts, offsets, strict=True)]
    for offer, data in zip(offers_of(parts), missing, strict=True):
        if data:
            incoming.append(offer, data)
    incoming.finish(now_ms)
    return sum(map(len, missing))


def stored(root):
    return store.copies_in(store.folder_of(root, DEVICE.public_key))
