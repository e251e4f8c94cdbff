"""Read-only file access, confined to an agent's allowed directories.

`kernel/beneath.py` resolves paths without following symlinks or crossing mount points, and only
regular files are read. Hard links are allowed, because creating one requires write access to the
directory. Files in the node's home are refused under any name.

These functions block, so call them in a thread.
"""

import base64
import errno
import heapq
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from sandbox.capabilities.filesystem import UNREADABLE, FilePiece, GuestPath
from sandbox.errors import PERMISSION_DENIED, ActFailed, FaultCode
from sandbox.formats import guest_json
from sandbox.kernel import beneath
from sandbox.rules.secrets import Mask
from sandbox.runtimes.credential_files import may_open_credential

FILE_BYTES_MAX = 1 << 20
ANSWER_BYTES_MAX = 1 << 20
ENTRIES_SCANNED_MAX = 100_000  # names in one directory: about 100 ms in a thread

_IN_CHUNKS = "use read_piece, or akshi.filesystem.open in Python"
_KINDS = {stat.S_IFDIR: "directory", stat.S_IFLNK: "link"}
_FAULTS: dict[int | None, tuple[FaultCode, str]] = {
    errno.ENOENT: (FaultCode.INVALID, "does not exist"),
    errno.ENOTDIR: (FaultCode.INVALID, "does not exist"),
    errno.ELOOP: (FaultCode.NOT_ALLOWED, "is or passes through a symbolic link"),
    errno.EXDEV: (FaultCode.NOT_ALLOWED, "leads outside the allowed directory or to another mount"),
    errno.EACCES: (FaultCode.NOT_ALLOWED, PERMISSION_DENIED),
    errno.EPERM: (FaultCode.NOT_ALLOWED, PERMISSION_DENIED),
    errno.ENOSYS: (FaultCode.UNAVAILABLE, "needs openat2 (Linux 5.6)"),
}


@dataclass(frozen=True, slots=True)
class Mount:
    """A directory that an agent may read, and the paths below it that stay hidden from agents.

    `hides_credentials` is set if the agent's jail mounts the directory too. The gate then refuses
    names such as `.env`, and this class refuses the other spellings that open those files.
    """

    root: str
    hidden: Sequence[str] = ()
    hides_credentials: bool = False

    def read(self, path: GuestPath, mask: Mask | None = None) -> str:
        """Return a file as JSON: `{"text": …}` if it is UTF-8, else `{"base64": …}`.

        Raises:
            ActFailed: no such file, not a regular one, too large, or not reachable from the root.
        """
        with self._opened(path) as file:
            data = _read_at(file, 0, FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            why = f"{path} is larger than {FILE_BYTES_MAX} bytes; {_IN_CHUNKS}"
            raise ActFailed(FaultCode.INVALID, why)
        data = data if mask is None else mask.cover(data)
        try:
            answer = guest_json.write({"text": data.decode()})
        except UnicodeDecodeError:
            answer = guest_json.write({"base64": base64.b64encode(data).decode()})
        if len(answer.encode()) > ANSWER_BYTES_MAX:
            raise ActFailed(
                FaultCode.INVALID,
                f"{path} exceeds the 1 MiB response limit when encoded; {_IN_CHUNKS}",
            )
        return answer

    def read_piece(
        self, path: GuestPath, offset: int, length: int, mask: Mask | None = None
    ) -> str:
        """Read up to `length` bytes of a file, starting at `offset`.

        Return JSON with the bytes in base64, and the file's size and modification time.

        Raises:
            ActFailed: The file is missing, is not a regular file, or is outside the mount.
        """
        piece = self.piece(path, offset, length, mask)
        data = base64.b64encode(piece.data).decode()
        measures = {"bytes": piece.size, "modified_ms": piece.modified_ms}
        return guest_json.write({"base64": data, **measures})

    def piece(self, path: GuestPath, offset: int, length: int, mask: Mask | None) -> FilePiece:
        """Like `read_piece`, but return raw bytes instead of JSON."""
        # Read extra bytes on both sides, so that a secret spanning a chunk boundary is still
        # masked.
        margin = 0 if mask is None else mask.margin
        before = min(offset, margin)
        with self._opened(path) as file:
            data = _read_at(file, offset - before, before + length + margin)
            found = os.fstat(file)
        piece = (data if mask is None else mask.cover(data))[before : before + length]
        stamp = f"{found.st_dev} {found.st_ino} {found.st_mtime_ns}"
        return FilePiece(piece, found.st_size, _measures(found)["modified_ms"], stamp)

    def list_files(self, path: GuestPath, *, after: str, limit: int) -> str:
        """Return a page of directory entries as JSON, sorted by name and starting after `after`.

        To also list symlinks and special files, which a guest cannot read, prefix `after` with the
        string UNREADABLE.

        Raises:
            ActFailed: The directory does not exist, or has over ENTRIES_SCANNED_MAX entries.
        """
        with _os_errors_as_faults(path), self._place(path) as place:
            if not stat.S_ISDIR(place.found.st_mode):
                raise ActFailed(FaultCode.INVALID, f"{path} is not a directory")
            directory = place.open()
            try:
                names = self._names(directory, place, path, after)
                # Fetch one extra entry to find out whether there is another page.
                page = heapq.nsmallest(limit + 1, names, key=_as_text)
                files = [_describe(name, directory) for name in page[:limit]]
            finally:
                os.close(directory)
        following = _as_text(page[limit - 1]) if len(page) > limit else None
        return guest_json.write(
            {"files": [file for file in files if file is not None], "next": following}
        )

    def _is_hidden(self, found: os.stat_result) -> bool:
        """Return whether the file `found` has a hard link in a directory hidden from agents."""
        for home in self.hidden:
            for folder, _, names in os.walk(home):
                for name in names:
                    with suppress(FileNotFoundError):
                        if os.path.samestat(found, (Path(folder) / name).lstat()):
                            return True
        return False

    @contextmanager
    def _opened(self, path: GuestPath) -> Iterator[int]:
        """Open a regular file for reading."""
        with _os_errors_as_faults(path), self._place(path) as place:
            found = place.found
            if not stat.S_ISREG(found.st_mode):
                raise ActFailed(FaultCode.INVALID, f"{path} is not a regular file")
            if found.st_nlink > 1 and self._is_hidden(found):
                raise ActFailed(FaultCode.NOT_ALLOWED, f"{path} belongs to the node itself")
            top = Path(self.root)
            if self.hides_credentials and may_open_credential(str(top / path.below), top):
                why = f"{path.mount_word} is mounted, which hides files such as .env"
                raise ActFailed(FaultCode.NOT_ALLOWED, why)
            file = place.open()
            try:
                yield file
            finally:
                os.close(file)

    @contextmanager
    def _place(self, path: GuestPath) -> Iterator[beneath.FoundPath]:
        with beneath.find(self.root, path.below, self.hidden) as place:
            if place.is_hidden:
                raise ActFailed(FaultCode.NOT_ALLOWED, f"{path} belongs to the node itself")
            yield place

    def _names(
        self, directory: int, place: beneath.FoundPath, path: GuestPath, after: str
    ) -> list[str]:
        """Return the entry names that sort after `after` and are visible to the agent."""
        names: list[str] = []
        wants_all = after.startswith(UNREADABLE)
        after = after.removeprefix(UNREADABLE)
        with os.scandir(directory) as entries:
            for scanned, entry in enumerate(entries, start=1):
                if scanned > ENTRIES_SCANNED_MAX:
                    raise ActFailed(
                        FaultCode.INVALID, f"{path} has more than {ENTRIES_SCANNED_MAX} entries"
                    )
                if entry.is_dir(follow_symlinks=False):
                    is_visible = not place.hides(entry)
                else:
                    is_visible = wants_all or entry.is_file(follow_symlinks=False)
                name = _as_text(entry.name)
                if is_visible and name > after and (wants_all or name == entry.name):
                    names.append(entry.name)
        return names


def _read_at(file: int, offset: int, length: int) -> bytes:
    data = bytearray()
    while chunk := os.pread(file, length - len(data), offset + len(data)):
        data += chunk
    return bytes(data)


def _measures(file: os.stat_result) -> dict[str, int]:
    return {"bytes": file.st_size, "modified_ms": file.st_mtime_ns // 1_000_000}


def _describe(name: str, directory: int) -> dict[str, object] | None:
    """Return an entry's name, kind, size and modification time, or None if it has disappeared."""
    try:
        found = os.stat(name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return None
    if name != _as_text(name):
        return {"name": _as_text(name), "kind": "misnamed", "bytes": 0}
    if not stat.S_ISREG(found.st_mode):
        return {"name": name, "kind": _KINDS.get(stat.S_IFMT(found.st_mode), "special"), "bytes": 0}
    return {"name": name, "kind": "file", **_measures(found)}


def _as_text(name: str) -> str:
    """Return `name` with non-UTF-8 bytes escaped. A guest cannot open an escaped name."""
    return name if name.isprintable() else os.fsencode(name).decode(errors="backslashreplace")


@contextmanager
def _os_errors_as_faults(path: GuestPath) -> Iterator[None]:
    try:
        yield
    except OSError as failure:
        other = (FaultCode.UNAVAILABLE, f"cannot be read: {failure.strerror}")
        code, why = _FAULTS.get(failure.errno, other)
        raise ActFailed(code, f"{path} {why}") from failure
