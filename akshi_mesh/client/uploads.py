"""Upload files as raw request bodies, in constant memory. The node hashes them."""

import inspect
import io
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from akshi_mesh.api.connection import NoNode
from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.operation import Operation
from akshi_mesh.api.raw import CHUNK_BYTES, RawBody
from akshi_mesh.client.files import FETCH_WAIT_S, OnProgress, TransferProgress, unreadable
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.errors import Error, UsageError

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.files import File, description_of, is_file

    from akshi_mesh.features.files.operations import UploadInfo
    from akshi_mesh.features.journal.operations import FileSource
else:
    from sandbox.sdk.python.akshi_schema.files import File, description_of, is_file

__all__ = ("File", "description_of", "files_in", "is_file", "upload_body", "uploaded")


def files_in(given: Any) -> list[File]:
    """Return the `files` argument of `append` as a list. Raises UsageError if it is too long."""
    from sync.journal.content import FILES_MAX

    is_single = is_file(given) or isinstance(given, str | os.PathLike) or hasattr(given, "read")
    files = [item if is_file(item) else File(item) for item in ([given] if is_single else given)]
    if len(files) > FILES_MAX:
        why = f"could not attach {len(files)} files: an entry is limited to {FILES_MAX}"
        raise UsageError(why, hint="write several entries")
    return files


@asynccontextmanager
async def uploaded(
    requests: RequestSender, journal: str, files: Sequence[File], on_progress: OnProgress | None
) -> AsyncIterator[list[FileSource]]:
    """Upload `files` for one write. If that is refused, free the quota that they took."""
    from akshi_mesh.features.files import operations

    sources: list[FileSource] = []
    try:
        for file in files:
            done = await requests.with_retries(
                partial(_store, requests, journal, file, on_progress)
            )
            sources.append(
                {"upload": done["upload"], "name": file.name, "media_type": file.media_type}
            )
        yield sources
    except Error as error:
        if not isinstance(error, NoNode):
            with suppress(Error):  # they expire anyway
                for source in sources:
                    passed = operations.discard.bind(journal, source["upload"])
                    await requests.call(operations.discard, passed)
        raise


async def _store(
    requests: RequestSender, journal: str, file: File, on_progress: OnProgress | None
) -> UploadInfo:
    from akshi_mesh.client.downloads import open_file
    from akshi_mesh.features.files.operations import upload

    if file.source is not None:
        return await upload_body(requests, upload, {"journal": journal}, file, on_progress)
    async with await open_file(requests, file, 0, FETCH_WAIT_S, on_progress) as original:
        body = RawBody(original, original.size_bytes)
        copy: UploadInfo = await requests.call(upload, upload.bind(journal, body))
        return copy


async def upload_body[ResultT](
    requests: RequestSender,
    operation: Operation[..., ResultT],
    passed: Mapping[str, str],
    file: File,
    on_progress: OnProgress | None = None,
) -> ResultT:
    """Call `operation` once, with `file` as its body."""
    with closing(_Source(requests, file, on_progress)) as source:
        await source.run(source.open)
        body = RawBody(source, source.size_bytes)
        result: ResultT = await requests.call(operation, {**passed, "body": body})
        return result


class _Source:
    """The chunks of a `File`. Each iteration begins at the file's start."""

    def __init__(self, requests: RequestSender, file: File, on_progress: OnProgress | None) -> None:
        self.size_bytes: int | None = None
        self._requests = requests
        self._file = file
        self._on_progress = on_progress
        self._is_path = isinstance(file.source, str | os.PathLike)
        self._label = os.fspath(file.source) if self._is_path else file.name
        self._stream: Any = None
        self._is_seekable = False
        self._modified_ns = 0
        self._done_bytes = 0

    async def run[ResultT](self, step: Callable[[], ResultT]) -> ResultT:
        try:
            return await self._requests.waits.run(step)
        except OSError as failure:  # it must not be mistaken for a failure of the connection
            raise unreadable(self._label, failure) from failure

    def open(self) -> None:
        self._require_unread()  # opening a named pipe again would hang
        source = self._file.source
        if self._is_path:
            source = Path(source).open("rb", buffering=0)  # noqa: SIM115 - see `close`
        elif isinstance(source, bytes | bytearray):
            source = io.BytesIO(source)
        elif isinstance(source, io.TextIOBase) or inspect.iscoroutinefunction(source.read):
            raise TypeError("File needs a binary stream, such as open(path, 'rb') or upload.file")
        self._stream = source
        with suppress(OSError, AttributeError):  # a pipe, or an object that has only `read`
            if source.seekable():
                source.seek(0, os.SEEK_END)
                self.size_bytes = source.tell() or None  # a device has content, but no size
                self._is_seekable = True
                self._modified_ns = self._modified_now_ns()

    def close(self) -> None:
        if self._is_path and self._stream is not None:
            self._stream.close()

    def __aiter__(self) -> Self:
        self._require_unread()
        self._file.is_consumed = not self._is_seekable
        self._done_bytes = 0
        return self

    async def __anext__(self) -> bytes:
        if self._on_progress is not None:
            name = self._file.name
            self._on_progress(TransferProgress(name, "upload", self._done_bytes, self.size_bytes))
        if self._done_bytes == self.size_bytes or not (chunk := await self.run(self._read)):
            raise StopAsyncIteration
        return chunk

    def _read(self) -> bytes:
        stream = self._stream
        if self._is_seekable and not self._done_bytes:
            stream.seek(0)
        # From a slow pipe, send what has come, so that the node does not see a stall.
        is_slow = not self._is_seekable and isinstance(stream, io.BufferedReader)
        chunk = bytes(stream.read1(CHUNK_BYTES) if is_slow else stream.read(CHUNK_BYTES))
        self._done_bytes += len(chunk)
        if self.size_bytes is not None and (not chunk or self._done_bytes >= self.size_bytes):
            # Check before the last chunk leaves, because the node discards an incomplete body.
            has_size = self._done_bytes == self.size_bytes and not stream.read(1)
            if not has_size or self._modified_now_ns() != self._modified_ns:
                why = f"could not attach {self._label!r}: it changed while it was read"
                raise UsageError(why, hint="attach it once it is complete, or attach a copy")
        return chunk

    def _modified_now_ns(self) -> int:
        raw = getattr(self._stream, "raw", self._stream)
        return os.fstat(raw.fileno()).st_mtime_ns if isinstance(raw, io.FileIO) else 0

    def _require_unread(self) -> None:
        if self._file.is_consumed:
            why = f"could not send {self._label!r} again: its stream can be read only once"
            raise Unavailable(why, hint="repeat the call with a new stream, or attach a file")
