"""Read the file of an entry or a record from the node, in constant memory."""

import io
import os
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn, Self

from akshi_mesh.api.connection import NodeConnection, NoNode
from akshi_mesh.api.errors import Damaged, FileNotAvailable, NotFound
from akshi_mesh.api.operation import BRIEF_WAIT_S
from akshi_mesh.api.raw import CHUNK_BYTES
from akshi_mesh.api.running_hash import RunningHash
from akshi_mesh.client.files import OnProgress, TransferProgress
from akshi_mesh.client.requests import RequestSender, run_blocking
from akshi_mesh.errors import Error, UsageError
from akshi_mesh.features.files import operations

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer
    from akshi_schema.files import description_of, is_file
else:
    from sandbox.sdk.python.akshi_schema.files import description_of, is_file

BUFFER_BYTES: Final = 64 << 10  # a seek within the buffer needs no new request


class AsyncFileDownload:
    """An open file. ``async for`` yields its chunks, and ``async with`` closes it.

    A read resumes after a broken connection. It raises `NoNode` or `NotFound` if it cannot, and
    never ends early. Reading the whole file raises `Damaged` before its last bytes if its hash is
    wrong. The file's writer chose `filename` and `media_type`, so distrust them.
    """

    def __init__(
        self,
        requests: RequestSender,
        entry: Mapping[str, Any],
        index: int,
        wait_s: float,
        on_progress: OnProgress | None,
    ) -> None:
        files = entry.get("files", ())
        if not 0 <= index < len(files):
            raise NotFound(f"the entry has no file with index {index}: it has {len(files)}")
        self.filename: str = files[index]["name"]
        self.media_type: str = files[index]["media_type"]
        self.size_bytes: int = files[index]["size_bytes"]
        self.sha256: str = files[index]["sha256"]
        self._which = {"journal": entry["journal"], "place": entry["place"], "index": index}
        self._requests = requests
        self._wait_s = wait_s
        self._on_progress = on_progress
        self._connection: NodeConnection | None = None
        self._received = 0  # the offset at which `_buffer` ends
        self._buffer = bytearray()
        self._hashed = RunningHash()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if chunk := await self.read(CHUNK_BYTES):
            return chunk
        raise StopAsyncIteration

    async def read(self, size: int = -1) -> bytes:
        """Return the next `size` bytes, or all that remain. Cancelling this loses no data."""
        try:
            while self._received < self.size_bytes and not 0 <= size <= len(self._buffer):
                await self._requests.with_retries(self._receive)
        except Damaged:
            self._received = self.tell()  # another read must not return the buffered bytes
            self._buffer.clear()
            raise
        data = bytes(memoryview(self._buffer)[: None if size < 0 else size])
        del self._buffer[: len(data)]
        return data

    async def save(self, path: Path | str) -> None:
        """Write the whole file to `path`, which is replaced only once the copy is complete."""
        from identity.files import replacing

        run = self._requests.waits.run
        self.seek(0)
        try:
            with closing(self), ExitStack() as stack:
                target = Path(path)
                if await run(lambda: target.exists() and not target.is_file()):
                    raise UsageError(f"could not write {str(path)!r}: it is not a regular file")
                replacement = replacing(target, mode=0o666, like_old=True)
                file = await run(lambda: stack.enter_context(replacement))
                async for chunk in self:
                    await run(partial(file.write, chunk))
                await run(stack.close)
        except OSError as failure:
            why = str(failure.strerror).lower()
            raise UsageError(f"could not write {str(path)!r}: {why}") from failure

    def tell(self) -> int:
        """Return the offset of the next read."""
        return self._received - len(self._buffer)

    def seek(self, offset: int) -> None:
        """Continue reading at `offset`."""
        if offset != self.tell():
            self.close()
            self._buffer.clear()
            self._received = offset

    def close(self) -> None:
        """Release the connection. Reading to the end does this too."""
        if self._connection is not None:
            self._requests.keep(self._connection)
            self._connection = None

    async def _receive(self) -> None:
        try:
            connection = self._connection = self._connection or await self._request()
            await self._requests.waits.pause()  # reads from a fast node never wait
            chunk = await self._requests.read(connection)
            if len(chunk) > self.size_bytes - self._received or (self.size_bytes and not chunk):
                raise NoNode(f"the download of {self.filename!r} had the wrong size")
            self._hashed.add(self._received, chunk)
            is_last = self._received + len(chunk) == self.size_bytes
            if is_last and self._hashed.refutes(self.size_bytes, self.sha256):
                await self._refuse()
            self._buffer += chunk
            self._received += len(chunk)
            if is_last:
                if chunk:
                    await self._requests.read(connection)  # the end frees the connection
                self.close()
        except NoNode:
            self.close()
            raise
        self._requests.note_answer()
        self._report("download", self._received)

    async def _refuse(self) -> NoReturn:
        """Raise Damaged, after asking the node to check its copy.

        The node cannot check a download that took several requests.
        """
        self.close()
        with suppress(Error):  # the damage is reported even if the check fails
            await self._requests.call(operations.verify, self._which)
        raise Damaged(
            f"the file {self.filename!r} is damaged: its bytes do not match the hash in its entry",
            hint="download it again; if that fails too, see: akshi-node status",
        )

    async def _request(self) -> NodeConnection:
        """Ask for the rest of the file, and wait for as long as the node's fetch advances."""
        fetched_bytes = 0
        end_s = time.monotonic() + self._wait_s
        passed = self._which | {"offset": self._received, "sha256": self.sha256}
        while True:
            began_s = time.monotonic()
            wait_s = min(max(end_s - began_s, 0.0), BRIEF_WAIT_S)
            try:
                return await self._requests.open(operations.download, passed | {"wait_s": wait_s})
            except FileNotAvailable:
                # The node answers early if it knows that waiting is useless.
                if not wait_s or time.monotonic() - began_s < wait_s / 2:
                    raise
            done_bytes = await self._requests.call(operations.fetched, self._which)
            if done_bytes > fetched_bytes:
                fetched_bytes = done_bytes
                end_s = time.monotonic() + self._wait_s
            self._report("fetch", fetched_bytes)  # the node says 0 while it resumes a fetch

    def _report(self, stage: Literal["fetch", "download"], done_bytes: int) -> None:
        if self._on_progress is not None:
            self._on_progress(TransferProgress(self.filename, stage, done_bytes, self.size_bytes))


async def open_file(
    requests: RequestSender, entry: Any, index: int, wait_s: float, on_progress: OnProgress | None
) -> AsyncFileDownload:
    """Open a file and begin its download, so that a refusal is raised here."""
    if is_file(entry):
        if not entry.place:
            raise UsageError(
                f"could not open {entry.name!r}: it is not a value that `get` returned"
            )
        entry = {"journal": entry.journal, "place": entry.place, "files": [description_of(entry)]}
    reader = AsyncFileDownload(requests, entry, index, wait_s, on_progress)
    await requests.with_retries(reader._receive)
    return reader


class FileDownload(io.BufferedReader):
    """An open, seekable binary file, with the attributes and errors of `AsyncFileDownload`.

    ``for`` yields lines, as for any file. ``async for`` yields chunks, which a thread reads.
    """

    def __init__(self, reader: AsyncFileDownload) -> None:
        super().__init__(_Unbuffered(reader), BUFFER_BYTES)
        self._reader = reader
        self.filename = reader.filename  # libraries would open a stream's `name` as a local path
        self.media_type = reader.media_type
        self.size_bytes = reader.size_bytes
        self.sha256 = reader.sha256

    def chunks(self) -> Iterator[bytes]:
        """Yield the rest of the file in chunks."""
        return iter(partial(self.read, CHUNK_BYTES), b"")

    async def __aiter__(self) -> AsyncIterator[bytes]:
        import anyio.to_thread

        while chunk := await anyio.to_thread.run_sync(self.read, CHUNK_BYTES):
            yield chunk

    def save(self, path: Path | str) -> None:
        """Write the whole file to `path`, and close it. See `AsyncFileDownload.save`."""
        with self:
            run_blocking(self._reader.save(path))


class _Unbuffered(io.RawIOBase):
    def __init__(self, reader: AsyncFileDownload) -> None:
        self._reader = reader

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        view = memoryview(buffer)
        data = run_blocking(self._reader.read(len(view)))
        view[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return run_blocking(self._reader.read())

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        offset += (0, self._reader.tell(), self._reader.size_bytes)[whence]
        if offset < 0:
            raise OSError("could not seek before the start of the file")
        self._reader.seek(offset)
        return offset

    def close(self) -> None:
        self._reader.close()
        super().close()
