"""Read-only access to the allowed directories."""

import base64
import errno
import io
import json
from collections.abc import Callable
from typing import Any

from akshi_values import Fault, File, Piece
from wit_world.imports import filesystem as _filesystem

from akshi._host import _bytes, runtime
from akshi._turns import _async

_BLOCK_BYTES = 128 << 10  # the read size for an open file
_BLOCKS_MAX = 16


class filesystem:
    """Read files in the allowed directories. This needs the `filesystem` capability.

    Each directory appears under its base name: `/home/ada/notes` is `/notes`.
    """

    @staticmethod
    def list_files(
        path: str = "", *, after: str = "", limit: int = 1000, unreadable: bool = False
    ) -> tuple[list[File], str | None]:
        """Return a page of directory entries, and the next `after` cursor (None at the end).

        An empty `path` lists the allowed directories. With `unreadable`, the result also includes
        entries that cannot be read, with the kind "link", "misnamed" or "special".
        """
        if unreadable:
            after = "//" + after  # the node treats this prefix as a flag
        answer = json.loads(runtime.call(_filesystem.list_files, path, after, limit))
        files = [
            File(entry["name"], entry["kind"], entry["bytes"], entry.get("modified_ms", 0))
            for entry in answer["files"]
        ]
        return files, answer["next"]

    @staticmethod
    def read_file(path: str) -> bytes:
        """Return the contents of a file of up to 1 MiB. Use `open` for larger files."""
        answer = json.loads(runtime.call(_filesystem.read_file, path))
        return _bytes(answer, "text", "base64")

    @staticmethod
    def read_piece(path: str, offset: int, length: int) -> Piece:
        """Read `length` bytes (at most 512 KiB) at `offset`, or fewer at the end of the file."""
        answer = json.loads(runtime.call(_filesystem.read_piece, path, str(offset), length))
        return Piece(base64.b64decode(answer["base64"]), answer["bytes"], answer["modified_ms"])

    @staticmethod
    def open(
        path: str,
        mode: str = "r",
        *,
        encoding: str = "utf-8",
        errors: str | None = None,
        newline: str | None = None,
    ) -> Any:
        """Open a file of any size for reading, like the built-in `open` in mode "r" or "rb".

        The file is seekable, and is read on demand. Reading raises `Fault` if the file has changed
        since it was opened.
        """
        if mode not in ("r", "rt", "rb"):
            raise ValueError(f"unsupported mode {mode!r}: an agent can only read, with r or rb")
        file = io.BufferedReader(_Pieces(path))
        return file if mode == "rb" else io.TextIOWrapper(file, encoding, errors, newline)

    list_files_async = staticmethod(_async(list_files))
    read_file_async = staticmethod(_async(read_file))
    read_piece_async = staticmethod(_async(read_piece))


class _Blocks(io.RawIOBase):
    """A raw file that reads through host calls. It caches recent blocks, since parsers seek."""

    mode = "rb"

    def __init__(self, size: int, block_bytes: int, read_at: Callable[[int], bytes]) -> None:
        self._size = size
        self._block_bytes = block_bytes
        self._read_at = read_at
        self._blocks: dict[int, bytes] = {}  # by number, the most recently used last
        self._at = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._at

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        at = offset + (0, self._at, self._size)[whence]
        if at < 0:
            raise OSError(
                errno.EINVAL, "seek before the start of the file", getattr(self, "name", None)
            )
        self._at = at
        return at

    def readinto(self, buffer: Any) -> int:
        if self._at >= self._size:
            return 0
        number, start = divmod(self._at, self._block_bytes)
        block = self._blocks.pop(number, None) or self._read(number)
        self._blocks[number] = block
        if len(self._blocks) * self._block_bytes > _BLOCKS_MAX * _BLOCK_BYTES:
            del self._blocks[next(iter(self._blocks))]
        data = memoryview(block)[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._at += len(data)
        return len(data)

    def _read(self, number: int) -> bytes:
        bytes(4 * self._block_bytes)  # raise MemoryError here, rather than trap in the host call
        return self._read_at(number * self._block_bytes)


class _Pieces(_Blocks):
    """A file in an allowed directory."""

    def __init__(self, path: str) -> None:
        def read_at(offset: int) -> bytes:
            piece = read_piece(path, offset, _BLOCK_BYTES)
            if (piece.bytes, piece.modified_ms) != version:
                raise Fault("unavailable", f"{path} has changed since it was opened")
            return bytes(piece.data)

        read_piece = runtime.bound(filesystem.read_piece)
        first = read_piece(path, 0, _BLOCK_BYTES)
        version = (first.bytes, first.modified_ms)
        super().__init__(first.bytes, _BLOCK_BYTES, read_at)
        self._blocks[0] = first.data
        self.name = path
