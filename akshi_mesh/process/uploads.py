"""Store uploaded packages until an operation uses them.

API requests are limited in size, so operations take an upload id instead of the package's bytes.
Every method does blocking disk I/O and may raise OSError.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.process.home import Home

UPLOAD_BYTES_MAX: Final = 34 << 20  # above the maximum package size
UPLOADS_MAX: Final = 8  # beyond this, the oldest upload is deleted
_ID: Final = re.compile(r"[0-9a-f]{32}")


class Uploads:
    """Temporary storage in the home for packages uploaded through the API."""

    def __init__(self, home: Home) -> None:
        self._folder = home.packages_path / ".uploads"  # agent names never start with a dot

    def put(self, data: bytes, *, more_of: str = "") -> str:
        """Start a new upload, or append a chunk to the upload `more_of`, and return its id.

        Raises:
            BadRequest: The upload is too large.
            NotFound: `more_of` does not exist.
        """
        if len(data) + (self.path(more_of).stat().st_size if more_of else 0) > UPLOAD_BYTES_MAX:
            raise BadRequest(
                f"cannot upload the package: the file is larger than {UPLOAD_BYTES_MAX >> 20} MiB"
            )
        if not more_of:
            self._folder.parent.mkdir(mode=0o700, exist_ok=True)
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with suppress(FileNotFoundError):  # another command just deleted its upload
                newest = sorted(self._folder.iterdir(), key=lambda path: -path.stat().st_mtime_ns)
                for old in newest[UPLOADS_MAX - 1 :]:
                    old.unlink()
        upload = more_of or secrets.token_hex(16)
        with (self._folder / upload).open("ab") as file:
            file.write(data)
        return upload

    def path(self, upload: str) -> Path:
        """Return the file of an upload. Raises NotFound."""
        if not _ID.fullmatch(upload) or not (self._folder / upload).is_file():
            raise NotFound("there is no such upload; upload the package again")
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
