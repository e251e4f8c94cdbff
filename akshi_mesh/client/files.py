"""Upload local files as a task's attachments, and download the files of its result."""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path, PureWindowsPath
from typing import Any, Final, Literal, NamedTuple

from akshi_mesh.client.parts import parts_of
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX, NAMED_BYTES_MAX, NAMED_MAX, kind_of

Files = Iterable[Path | str]
FETCH_WAIT_S: Final = 30.0  # long enough to dial a peer
# A drive's colon, control characters, and the bidirectional controls that can disguise a suffix.
_NOT_IN_NAMES: Final = re.compile(r"[:\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


class TransferProgress(NamedTuple):
    """How far a transfer has come. During ``fetch``, the node gets the file from a peer."""

    name: str
    stage: Literal["upload", "fetch", "download"]
    done_bytes: int
    size_bytes: int | None


OnProgress = Callable[[TransferProgress], object]


@dataclass(frozen=True, slots=True)
class ResultFile:
    """A file in a task's result.

    Attributes:
        name: The name that the agent chose, without any folder, or else ``file``.
        media_type: For example ``image/png``, or empty.
        content: Empty if the agent only gave a `url`, which the client does not fetch.
    """

    name: str
    media_type: str
    content: bytes = field(repr=False)
    url: str = ""


async def download_files(requests: RequestSender, task: Mapping[str, Any]) -> list[ResultFile]:
    files = []
    for part in parts_of(task):
        # Callers will save the file under this name, so it must not lead out of their folder.
        name = _NOT_IN_NAMES.sub("_", PureWindowsPath(part.get("filename", "")).name)
        name = name if name.strip(". ") else "file"
        media_type = part.get("mediaType", "")
        kind = kind_of(part)
        if kind == "url":
            files.append(ResultFile(name, media_type, b"", part["url"]))
        elif kind == "raw" or "filename" in part:
            files.append(ResultFile(name, media_type, await requests.download(task["id"], part)))
    return files


async def upload_files(requests: RequestSender, files: Files) -> list[dict[str, Any]]:
    """Upload the files of one message, after checking that the message can carry them all."""
    paths = [Path(files)] if isinstance(files, str | Path) else [Path(file) for file in files]
    if not paths:
        return []
    total_bytes = await requests.waits.run(lambda: sum(map(checked_size, paths)))
    if len(paths) >= NAMED_MAX or total_bytes > NAMED_BYTES_MAX:  # the input is a part too
        raise UsageError(
            f"could not attach {len(paths)} files with {total_bytes:,} bytes: a task carries at "
            f"most {NAMED_MAX - 1} files and {NAMED_BYTES_MAX >> 20} MiB",
            hint="send them in several tasks",
        )
    return [await upload_file(requests, path) for path in paths]


async def upload_file(requests: RequestSender, path: Path) -> dict[str, Any]:
    """Upload a file, and return a message part with its name and media type.

    Raises:
        UsageError: The file cannot be read, or is too large.
    """
    content, media_type = await requests.waits.run(partial(_read, path))
    part = await requests.with_retries(partial(requests.store, "raw", content))
    name = path.name.encode(errors="replace").decode()  # a file name need not be valid UTF-8
    return part | {"filename": name, "mediaType": media_type}


def checked_size(path: Path) -> int:
    """Return a file's size in bytes. Raises UsageError if it is missing or too large."""
    try:
        return _within_limit(path, path.stat().st_size)
    except OSError as failure:
        raise unreadable(path, failure) from failure


def _read(path: Path) -> tuple[bytes, str]:
    import mimetypes

    try:
        with path.open("rb") as file:
            content = file.read(BLOB_BYTES_MAX + 1)
    except OSError as failure:
        raise unreadable(path, failure) from failure
    _within_limit(path, len(content))  # a pipe has no size until it is read
    media_type, compression = mimetypes.guess_type(path)  # for a.csv.gz: text/csv and gzip
    return content, media_type if media_type and not compression else "application/octet-stream"


def _within_limit(path: Path, size_bytes: int) -> int:
    if size_bytes > BLOB_BYTES_MAX:
        why = f"could not attach {str(path)!r}: it exceeds {BLOB_BYTES_MAX >> 20} MiB"
        raise UsageError(why, hint="split it into smaller files")
    return size_bytes


def unreadable(path: Path | str, failure: OSError) -> UsageError:
    return UsageError(f"could not read {str(path)!r}: {str(failure.strerror or failure).lower()}")
