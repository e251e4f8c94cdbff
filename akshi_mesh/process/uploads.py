"""Keep the packages that the owner hands to the node, until an operation takes them.

A request to the API is small, so an operation gets the id of an upload instead of its bytes.
Every method reads the disk, and may raise OSError.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.process.home import Home

UPLOAD_BYTES_MAX: Final = 34 << 20  # more than a package has
UPLOADS_MAX: Final = 8  # a further one replaces the oldest
_ID: Final = re.compile(r"[0-9a-f]{32}")


class Uploads:
    """The uploads in a home."""

    def __init__(self, home: Home) -> None:
        self._folder = home.packages_path / ".uploads"  # no name of an agent begins with a dot

    def put(self, data: bytes, *, more_of: str = "") -> str:
        """Store a new upload, or the next piece of the upload `more_of`; return its id.

        Raises:
            BadRequest, NotFound: it is too large, or there is no such upload.
        """
        if len(data) + (self.path(more_of).stat().st_size if more_of else 0) > UPLOAD_BYTES_MAX:
            raise BadRequest(f"the file is larger than {UPLOAD_BYTES_MAX >> 20} MiB")
        if not more_of:
            self._folder.parent.mkdir(mode=0o700, exist_ok=True)
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with suppress(FileNotFoundError):  # another command has just deleted its own
                newest = sorted(self._folder.iterdir(), key=lambda one: -one.stat().st_mtime_ns)
                for old in newest[UPLOADS_MAX - 1 :]:
                    old.unlink()
        upload = more_of or secrets.token_hex(16)
        with (self._folder / upload).open("ab") as file:
            file.write(data)
        return upload

    def path(self, upload: str) -> Path:
        """Return the file of an upload. Raises NotFound."""
        if not _ID.fullmatch(upload) or not (self._folder / upload).is_file():
            raise NotFound("there is no such upload; hand the package over again")
        return self._folder / upload

    @contextmanager
    def holding(self, data: bytes) -> Iterator[str]:
        """Yield the id of a new upload, and delete it afterwards."""
        upload = self.put(data)
        try:
            yield upload
        finally:
            self.delete(upload)

    def delete(self, upload: str) -> None:
        with suppress(NotFound):
            self.path(upload).unlink(missing_ok=True)
