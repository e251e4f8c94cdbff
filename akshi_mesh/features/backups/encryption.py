"""Compress and encrypt a stream, so that modification, reordering and truncation are detected.

    header (24) ‖ chunk … ‖ final chunk

This is gzip inside libsodium's secretstream, which tags the final chunk.
"""

import gzip
import struct
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, Final, cast

import nacl.bindings as sodium
from nacl.exceptions import CryptoError

from akshi_mesh.errors import UsageError

KEY_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_KEYBYTES
CHUNK_BYTES: Final = 1 << 16
_HEADER_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_OVERHEAD_BYTES: Final = sodium.crypto_secretstream_xchacha20poly1305_ABYTES
_TAG_FINAL: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_TAG_MESSAGE: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_GZIP_HEADER: Final = bytes.fromhex("1f8b08000000000004ff")  # RFC 1952, without a name or a time
_SAMPLE_BYTES: Final = 1_024  # of each chunk, so that sampling costs under 2% of compressing
_RATIO_MAX: Final = 0.97  # a smaller saving is not worth the time


@contextmanager
def encrypting(write: Callable[[bytes], object], key: bytes) -> Iterator[IO[bytes]]:
    """Yield a file whose content is compressed, encrypted and passed to `write`."""
    encrypted = _Encryptor(write, key)
    compressed = _GzipWriter(encrypted.write)
    yield cast("IO[bytes]", compressed)
    compressed.finish()
    encrypted.push(_TAG_FINAL)


@contextmanager
def decrypting(
    read: Callable[[int], bytes], key: bytes, *, name: str, if_unreadable: str
) -> Iterator[IO[bytes]]:
    """Yield a file with the content of the encrypted stream that `read` returns.

    The first chunk is checked before the block runs, and any unread chunks after it.

    Raises:
        UsageError: The stream was modified or truncated. The message starts with `name`, and ends
            with `if_unreadable` if not even the first chunk could be decrypted.
    """
    decrypted = _Decryptor(read, key, name)
    decrypted.pull(if_unreadable)
    try:
        with gzip.GzipFile(fileobj=cast("IO[bytes]", decrypted), mode="rb") as content:
            yield cast("IO[bytes]", content)
    except (gzip.BadGzipFile, zlib.error, EOFError) as failure:
        raise UsageError(f"{name}: invalid backup: its content is not gzip data") from failure
    while decrypted.read(CHUNK_BYTES):
        pass


class _GzipWriter:
    """Writes one gzip member. Unlike `GzipFile`, it only stores data such as photos."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        self._level = zlib.Z_BEST_SPEED
        self._deflate = zlib.compressobj(self._level, wbits=-zlib.MAX_WBITS)
        self._crc = 0
        self._size_bytes = 0
        write(_GZIP_HEADER)

    def write(self, data: bytes) -> int:
        level = zlib.Z_BEST_SPEED if _may_shrink(data) else zlib.Z_NO_COMPRESSION
        if level != self._level:
            # The flush ends on a byte boundary, where another compressor can continue the stream.
            self._write(self._deflate.flush(zlib.Z_SYNC_FLUSH))
            self._deflate = zlib.compressobj(level, wbits=-zlib.MAX_WBITS)
            self._level = level
        self._write(self._deflate.compress(data))
        self._crc = zlib.crc32(data, self._crc)
        self._size_bytes += len(data)
        return len(data)

    def finish(self) -> None:
        self._write(self._deflate.flush() + struct.pack("<II", self._crc, self._size_bytes % 2**32))


def _may_shrink(data: bytes) -> bool:
    # The odd stride varies the offset within a database's pages.
    starts = range(CHUNK_BYTES // 2, len(data), CHUNK_BYTES + _SAMPLE_BYTES)
    sample = b"".join(data[start : start + _SAMPLE_BYTES] for start in starts)
    is_short = len(sample) < _SAMPLE_BYTES
    return is_short or len(zlib.compress(sample, zlib.Z_BEST_SPEED)) < _RATIO_MAX * len(sample)


class _Encryptor:
    """A write-only file that encrypts in chunks. The caller must push the final chunk."""

    def __init__(self, write: Callable[[bytes], object], key: bytes) -> None:
        self._write = write
        self._buffer = bytearray()
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        write(sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, key))

    def write(self, data: bytes) -> int:
        self._buffer += data
        while len(self._buffer) > CHUNK_BYTES:
            self.push(_TAG_MESSAGE)
        return len(data)

    def push(self, tag: int) -> None:
        chunk = bytes(self._buffer[:CHUNK_BYTES])
        del self._buffer[:CHUNK_BYTES]
        self._write(sodium.crypto_secretstream_xchacha20poly1305_push(self._state, chunk, tag=tag))


class _Decryptor:
    """A read-only file that returns only authenticated data."""

    def __init__(self, read: Callable[[int], bytes], key: bytes, name: str) -> None:
        self._read = read
        self._name = name
        self._buffer = bytearray()
        self._has_ended = False
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        header = read(_HEADER_BYTES).ljust(_HEADER_BYTES)  # if it is short, the first `pull` fails
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(self._state, header, key)

    def read(self, size: int) -> bytes:
        while len(self._buffer) < size and not self._has_ended:
            self.pull("the backup is corrupt or truncated")
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def pull(self, if_unreadable: str) -> None:
        """Decrypt the next chunk into the buffer."""
        chunk = self._read(CHUNK_BYTES + _OVERHEAD_BYTES)
        try:
            data, tag = sodium.crypto_secretstream_xchacha20poly1305_pull(self._state, chunk)
        except CryptoError as failure:
            raise UsageError(f"{self._name}: {if_unreadable}") from failure
        self._buffer += data
        self._has_ended = tag == _TAG_FINAL
