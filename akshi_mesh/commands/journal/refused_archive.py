"""Save entries and their files as a .tar.gz, before `journal erase --refused` erases them.

The archive has `entries.jsonl`, in the form of `journal read --json`, and each file as
`files/SHA256`. It is about to be the only copy, so it appears complete and flushed, or not at all.
"""

import json
import os
import tarfile
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import IO

from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal.operations import EntryInfo
from identity.files import replacing


def require_new(path: Path) -> None:
    """Raise UsageError unless `path` can name a new file."""
    if str(path) == "-":
        raise UsageError("--output needs a file, because a pipe cannot be flushed to disk")
    if os.path.lexists(path):
        why = f"nothing was erased: {str(path)!r} already exists"
        raise UsageError(why, hint="choose another --output")


def save_entries(session: Session, entries: Iterable[EntryInfo], path: Path) -> None:
    """Write the archive durably to the new file `path`. Raises UsageError if that fails."""
    try:
        with (
            replacing(path, must_be_new=True) as out,
            tarfile.open(fileobj=out, mode="w:gz", compresslevel=1) as archive,
            tempfile.TemporaryFile(dir=path.parent) as lines,
        ):
            saved = set()
            for entry in entries:
                lines.write(json.dumps(entry).encode() + b"\n")
                for index, file in enumerate(entry["files"]):
                    if file["sha256"] not in saved:
                        saved.add(file["sha256"])
                        with session.node().open(entry, index) as content:
                            _add(archive, f"files/{file['sha256']}", content, file["size_bytes"])
            size_bytes = lines.tell()
            lines.seek(0)
            _add(archive, "entries.jsonl", lines, size_bytes)
    except OSError as failure:
        reason = str(failure.strerror or failure).lower()
        why = f"nothing was erased: could not write {str(path)!r}: {reason}"
        raise UsageError(why, hint="choose another --output") from failure


def _add(archive: tarfile.TarFile, name: str, content: IO[bytes], size_bytes: int) -> None:
    member = tarfile.TarInfo(name)
    member.size = size_bytes
    member.mtime = int(time.time())
    member.mode = 0o600
    archive.addfile(member, content)
