"""Transfer a package file. The receiver requests one window of chunks at a time.

A file is identified by its SHA-256, and is not parsed until that hash is verified.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.errors import Refused, Unreachable
from akshi_mesh.features.deploy.messages import DeployMessage, DeployOrder, PackagePiece
from akshi_mesh.transport.pace import crossing_s
from akshi_mesh.transport.transit import wait_for_answer
from identity.blobs import PIECE_BYTES
from sync.messages import InTransit, nothing_in_transit

WINDOW_BYTES: Final = 40 * PIECE_BYTES  # roughly a link's flow control window
AGAIN_S: Final = 5.0
SILENCE_S: Final = 120.0
FETCH_S: Final = 3_600.0  # and each window that arrives adds its `crossing_s`
Send = Callable[[bytes, DeployMessage], bool]  # returns False if the link is full or down


@dataclass(eq=False, repr=False)
class PackageServer:
    """Serves package chunks. `path_of` returns the file that a peer may download, or None."""

    send: Send
    path_of: Callable[[bytes, PackagePiece], Path | None]
    # The next chunk to send to each peer, and the offset where its window ends.
    _next: dict[bytes, tuple[PackagePiece, int]] = field(default_factory=dict)

    def take(self, peer: bytes, request: PackagePiece) -> None:
        self._next[peer] = request, request.offset + WINDOW_BYTES
        self.link_room(peer)

    def link_room(self, peer: bytes) -> None:
        while peer in self._next:
            request, end = self._next[peer]
            data = self._read(peer, request)
            if not self.send(peer, replace(request, data=data)):
                return
            self._next[peer] = replace(request, offset=request.offset + len(data)), end
            if len(data) < PIECE_BYTES or request.offset + len(data) >= end:
                del self._next[peer]

    def link_down(self, peer: bytes) -> None:
        self._next.pop(peer, None)

    def _read(self, peer: bytes, request: PackagePiece) -> bytes:
        try:
            if (path := self.path_of(peer, request)) is not None:
                with path.open("rb") as file:
                    file.seek(request.offset)
                    return file.read(PIECE_BYTES)
        except OSError:
            pass  # an empty chunk tells the peer that the package is unavailable
        return b""


@dataclass(eq=False)
class _Window:
    """The chunks of a package download that have arrived since the last disk write.

    `is_denied` is set if the sender could not supply a chunk.
    """

    order: DeployOrder
    start: int
    data: bytearray = field(default_factory=bytearray)
    is_denied: bool = False
    has_event: trio.Event = field(default_factory=trio.Event)

    @property
    def missing(self) -> int:
        return min(WINDOW_BYTES, self.order.size - self.start) - len(self.data)


@dataclass(eq=False, repr=False)
class PackageFetcher:
    """Fetches packages, one at a time from each peer."""

    send: Send
    is_in_transit: InTransit = nothing_in_transit
    _windows: dict[bytes, _Window] = field(default_factory=dict)
    _turns: dict[bytes, trio.Lock] = field(default_factory=dict)

    async def fetch(self, peer: bytes, order: DeployOrder, path: Path) -> None:
        """Download the package for the deployment request `order` from `peer` to `path`.

        Do nothing if `path` exists. A partial download is resumed.

        Raises:
            Refused: the sender does not have the package, or its digest is wrong.
            Unreachable: the sender does not respond.
            OSError: the file could not be written.
        """
        if await trio.Path(path).exists():
            return
        part = path.with_suffix(".part")
        lock = self._turns.setdefault(peer, trio.Lock())
        try:
            async with lock:
                with trio.move_on_after(FETCH_S) as late:
                    size = await trio.to_thread.run_sync(_append, part, b"")
                    while size < order.size:
                        data = await self._window(peer, order, size)
                        size = await trio.to_thread.run_sync(_append, part, data)
                        late.deadline += crossing_s(len(data))
        finally:
            if not lock.locked():
                self._turns.pop(peer, None)
        if late.cancelled_caught:
            raise Unreachable("the package download timed out")
        if await trio.to_thread.run_sync(digest_of_file, part) != order.digest:
            raise Refused("the downloaded package does not match the expected SHA-256")
        await trio.Path(part).replace(path)

    def take(self, peer: bytes, piece: PackagePiece) -> None:
        """Buffer a package chunk from `peer` if it is the next one expected, or else ignore it."""
        window = self._windows.get(peer)
        if window is None or piece.data is None or window.missing <= 0:
            return
        if (piece.digest, piece.offset) == (window.order.digest, window.start + len(window.data)):
            if len(piece.data) >= min(PIECE_BYTES, window.missing):
                window.data += piece.data[: window.missing]
            else:
                window.is_denied = True
            window.has_event.set()

    async def _window(self, peer: bytes, order: DeployOrder, start: int) -> bytes:
        window = self._windows[peer] = _Window(order, start)
        silent_s = 0.0
        must_ask = True
        try:
            while window.missing:
                if must_ask:
                    self.send(
                        peer, PackagePiece(order.agent, order.digest, start + len(window.data))
                    )
                window.has_event = trio.Event()
                must_ask = not await wait_for_answer(
                    window.has_event.wait, partial(self.is_in_transit, peer), timeout_s=AGAIN_S
                )
                silent_s = silent_s + AGAIN_S if must_ask else 0.0
                if window.is_denied:
                    raise Refused("the sender no longer has the package")
                if silent_s >= SILENCE_S:
                    raise Unreachable("the sender did not respond to the request for the package")
        finally:
            del self._windows[peer]
        return bytes(window.data)


def digest_of_file(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def make_folder(path: Path) -> None:
    """Create a package directory and its parent, both private to the owner."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    path.mkdir(mode=0o700, exist_ok=True)


def _append(path: Path, data: bytes) -> int:
    """Append to a file, and return its size."""
    make_folder(path.parent)
    with path.open("ab") as file:
        file.write(data)
        return file.tell()
