"""Export audit bundles and fork proofs as .tar.gz archives."""

import gzip
import io
import tarfile
from collections.abc import Iterable
from pathlib import Path

from akshi_mesh.errors import UsageError


def pack(path: Path, files: Iterable[tuple[str, bytes]], *, at_s: int) -> int:
    """Write the (name, content) pairs `files` to a new .tar.gz file, and return its size in bytes.

    `at_s` is the Unix time to record as the modification time.

    Raises:
        UsageError: `path` exists.
    """
    try:
        with (
            path.open("xb") as out,
            gzip.GzipFile(fileobj=out, mode="wb", mtime=at_s) as packed,
            tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive,
        ):
            for name, data in files:
                member = tarfile.TarInfo(name)
                member.size = len(data)
                member.mtime = at_s
                member.mode = 0o644
                archive.addfile(member, io.BytesIO(data))
    except FileExistsError as failure:
        raise file_exists(path) from failure
    return path.stat().st_size


def file_exists(path: Path) -> UsageError:
    """Return the error for an archive that would replace a file."""
    return UsageError(
        f"{path}: already exists, and is not an export", hint="choose a different output path"
    )
