"""Reject git bundles that would expand enormously, before git expands them.

A pack of 2 KB can hold deltas for gigabytes of data, and a few nested trees can describe billions
of paths. Git limits neither, so these functions compute the expanded size without expanding.
"""

import re
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from sandbox.runtimes.native.in_jail.acp.akshi_git import GitFailed

UNPACKED_BYTES_MAX: Final = 1 << 30  # total size of the objects in one bundle
OBJECTS_MAX: Final = 1_000_000  # more than a real pack of 32 MiB can hold
DEPTH_MAX: Final = 2_048  # deeper paths do not fit in PATH_MAX
PATH_OVERHEAD_BYTES: Final = 256  # roughly what git allocates per path in a diff, besides its name
_PACK_HEADER_BYTES: Final = 12
_OFFSET_DELTA: Final = 6
_REF_DELTA: Final = 7
_CHUNK_BYTES: Final = 4_096  # inflates to at most about 4 MiB
_VARINT_BYTES_MAX: Final = 10
_TREE_ENTRY: Final = re.compile(rb"([0-7]+) ([^\0]*)\0")  # mode and name, before the object id
_DIRECTORY: Final = 0o04  # the file type bits of a tree entry's mode
_CORRUPT: Final = "its pack is corrupt"


def check_pack_size(pack: bytes, *, id_bytes: int) -> None:
    """Raise GitFailed if `pack` is corrupt or would unpack to more than the limits allow.

    The format is described in gitformat-pack(5). `id_bytes` is the length of an object id.
    """
    count = int.from_bytes(pack[8:_PACK_HEADER_BYTES])
    if count > OBJECTS_MAX:
        raise GitFailed(f"the bundle contains more than {OBJECTS_MAX:,} objects")
    total = 0
    for size in _object_sizes(pack, count, id_bytes):
        total += size
        if total > UNPACKED_BYTES_MAX:
            raise GitFailed(f"the bundle unpacks to more than {UNPACKED_BYTES_MAX >> 20:,} MiB")


def _object_sizes(pack: bytes, count: int, id_bytes: int) -> Iterator[int]:
    """Yield byte counts that add up to the unpacked size of the git `pack`.

    Each entry's declared size is yielded before the entry is decompressed, so that the caller can
    stop early. A delta also yields how much larger than the delta its result is.
    """
    offset = _PACK_HEADER_BYTES
    for _ in range(count):
        header, offset = _varint(pack, offset)
        kind = header >> 4 & 7
        size = header >> 7 << 4 | header & 15
        yield size
        if kind == _OFFSET_DELTA:
            _, offset = _varint(pack, offset)
        elif kind == _REF_DELTA:
            offset += id_bytes
        start, offset = _skip_compressed(pack, offset, size)
        if kind in (_OFFSET_DELTA, _REF_DELTA):
            # A delta starts with the sizes of its base and of its result. Git enforces both.
            _, after_base = _varint(start, 0)
            result_size, _ = _varint(start, after_base)
            yield max(0, result_size - size)


def _varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the little-endian base-128 number at `offset`, and the offset after it."""
    value = 0
    for index, byte in enumerate(data[offset : offset + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, offset + index + 1
    raise GitFailed(_CORRUPT)


def _skip_compressed(pack: bytes, offset: int, size: int) -> tuple[bytes, int]:
    """Return the first bytes of the zlib stream at `offset`, and the offset after the stream."""
    stream = zlib.decompressobj()
    start = b""
    while not stream.eof:
        chunk = pack[offset : offset + _CHUNK_BYTES]
        try:
            data = stream.decompress(chunk)
        except zlib.error:
            raise GitFailed(_CORRUPT) from None
        size -= len(data)
        if size < 0 or not chunk:
            raise GitFailed(_CORRUPT)
        start += data[: 2 * _VARINT_BYTES_MAX - len(start)]
        offset += len(chunk)
    return start, offset - len(stream.unused_data)


class _Listing(NamedTuple):
    """The recursive listing of a tree: how many paths it has, and the memory that they take."""

    paths: int = 0
    size_bytes: int = 0


def listing_bytes(trees: Mapping[bytes, bytes], roots: Iterable[bytes]) -> int:
    """Estimate the memory that git needs to list all paths of the largest tree among `roots`.

    `trees` maps binary object ids to tree objects. A missing tree counts as empty. Each tree is
    measured once, however often it is referenced. Raises GitFailed if trees are nested too deeply.
    """
    listings: dict[bytes, _Listing] = {}
    largest = 0
    for root in roots:
        stack = [_measure(root, trees, listings)]
        while stack:
            subtree = next(stack[-1], None)
            if subtree is None:
                stack.pop()
            elif len(stack) == DEPTH_MAX:
                raise GitFailed(f"the bundle's directories are nested more than {DEPTH_MAX:,} deep")
            else:
                stack.append(_measure(subtree, trees, listings))
        largest = max(largest, listings[root].size_bytes)
    return largest


def _measure(
    tree: bytes, trees: Mapping[bytes, bytes], listings: dict[bytes, _Listing]
) -> Iterator[bytes]:
    """Compute the path count and listing size of a git `tree`, and store them in `listings`.

    To avoid recursion, this yields each unmeasured subtree, which the caller must measure before
    resuming the generator.
    """
    data = trees.get(tree, b"")
    paths = 0
    size_bytes = 0
    offset = 0
    while entry := _TREE_ENTRY.match(data, offset):
        mode, name = entry.groups()
        offset = entry.end() + len(tree)
        child = data[entry.end() : offset]
        if len(child) < len(tree):  # The entry is truncated.
            break
        paths += 1
        size_bytes += len(name) + PATH_OVERHEAD_BYTES
        if int(mode, 8) >> 12 & 15 == _DIRECTORY:
            if child not in listings:
                yield child
            below = listings[child]
            paths += below.paths
            size_bytes += below.size_bytes + below.paths * (len(name) + 1)
    # The cap keeps the integers small. It is far above any limit that callers compare with.
    listings[tree] = _Listing(min(paths, 1 << 60), min(size_bytes, 1 << 60))
