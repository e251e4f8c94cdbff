"""The journal methods of the two Python clients.

Every command loads this module, so each method imports the operations only when it is called.
"""

from __future__ import annotations  # so that `inspect.signature` works for users

import math
import warnings
from collections import deque
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, Self

from akshi_mesh.client.files import FETCH_WAIT_S, OnProgress
from akshi_mesh.client.requests import RequestSender, run_blocking

if TYPE_CHECKING:
    from akshi_mesh.client.downloads import AsyncFileDownload, FileDownload
    from akshi_mesh.client.uploads import File
    from akshi_mesh.features.journal.operations import (
        AppendedEntry,
        EntryInfo,
        ErasureReport,
        FeedBatch,
        FeedEntry,
        FileSource,
        Note,
    )

OnRemoved = Callable[[int], object]


class JournalMixin:
    """The journal methods of `Client` that are not generated."""

    call: Any
    _requests: RequestSender

    def open(
        self,
        entry: EntryInfo | File,
        index: int = 0,
        *,
        wait_s: float = FETCH_WAIT_S,
        on_progress: OnProgress | None = None,
    ) -> FileDownload:
        """Open a file of an entry for reading. See `AsyncClient.open`."""
        from akshi_mesh.client.downloads import FileDownload, open_file

        opening = open_file(self._requests, entry, index, wait_s, on_progress)
        return FileDownload(run_blocking(opening))

    def read(
        self,
        journal: str,
        *,
        since_ms: int = 0,
        tag: str = "*",
        latest: bool = False,
        on_note: Callable[[str], object] | None = None,
    ) -> Iterator[EntryInfo]:
        """Yield a journal's entries in order. See `AsyncClient.read`."""
        from akshi_mesh.features.journal import operations

        operation = operations.latest if latest else operations.read
        after = ""
        while after is not None:
            page = self.call(operation, journal, after=after, since_ms=since_ms, tag=tag)
            self._requests.notices.update("read", journal, page.get("notices", ()))
            _report(page["notes"], journal, on_note)
            yield from page["entries"]
            after = page["after"]

    def follow(
        self,
        journal: str,
        *,
        after: str = "",
        tag: str = "*",
        wait: bool = True,
        on_removed: OnRemoved | None = None,
        erasures: bool = False,
    ) -> Iterator[FeedEntry]:
        """Yield a journal's entries as they arrive. See `AsyncClient.follow`."""
        from akshi_mesh.features.journal import operations

        if after == "now":  # this means the time of the call, not of the first iteration
            with closing(
                self.call(
                    operations.follow, journal, after=after, wait=False, erasures=bool(erasures)
                )
            ) as present:
                after = next(present).cursor
        batches = self.call(
            operations.follow, journal, after=after, tag=tag, wait=wait, erasures=bool(erasures)
        )
        return _all_entries(batches, journal, on_removed)


class AsyncJournalMixin:
    """The journal methods of `AsyncClient`."""

    call: Any
    events: Any
    _requests: RequestSender

    async def append(
        self,
        journal: str,
        text: str,
        *,
        tag: str = "",
        idempotency_key: str | None = None,
        files: Iterable[File | Path | str] = (),
        on_progress: OnProgress | None = None,
    ) -> AppendedEntry:
        """Write an entry to a journal as the node, and return it.

        It can have up to 16 `files` of 1 GiB each. `on_progress` receives a `TransferProgress`.
        With an `idempotency_key`, the call is retried while the node restarts, and a repeat returns
        the same entry. If that entry was deleted since, `is_erased` is set.

        The client logs a warning if the write creates an unshared journal on a node that shares
        others, or if every peer of the journal lets this node only read it.

        Raises:
            Denied: This node may only read the journal.
            NoNode: The node could not be reached. The entry may have been written anyway.
        """
        from akshi_mesh.features.journal import operations

        async def write(sources: Sequence[FileSource] = ()) -> AppendedEntry:
            arguments = operations.append.bind(
                journal, text, tag=tag, idempotency_key=idempotency_key, files=sources
            )
            entry: AppendedEntry = await self._requests.call(operations.append, arguments)
            self._requests.notices.update("write", journal, entry.pop("notices", ()))
            return entry

        if not files:
            return await write()
        from akshi_mesh.client.uploads import files_in, uploaded

        async with uploaded(self._requests, journal, files_in(files), on_progress) as sources:
            return await write(sources)

    async def open(
        self,
        entry: EntryInfo | File,
        index: int = 0,
        *,
        wait_s: float = FETCH_WAIT_S,
        on_progress: OnProgress | None = None,
    ) -> AsyncFileDownload:
        """Open a file of an entry, or a `File` that was read from a record.

        Raises:
            FileNotAvailable: The file is missing here, and no part of it arrived for `wait_s`.
            NotFound: There is no such file, or it was erased.
        """
        from akshi_mesh.client.downloads import open_file

        return await open_file(self._requests, entry, index, wait_s, on_progress)

    async def wait_synced(
        self, subject: object, /, peer: str, *, wait_s: float = math.inf, files: bool = True
    ) -> bool:
        """Return whether this node's write is stored durably on a direct peer.

        False only means that the peer has not confirmed it within `wait_s`.

        Args:
            subject: A write, an entry or a record. A record stands for this node's own changes to
                it, so the result is True if there are none.
            peer: A node's name or DID, or ``@TAG`` for any of the journal's keepers.
            wait_s: How long to wait, even if the peer is offline. 0 only asks.
            files: Whether the attached files must have arrived too.

        Raises:
            Denied: The journal is not shared with the peer, the peer has not accepted it or
                refuses this node, this node's quota there is used up, or the peer has discarded
                the write because it had erased the record. With `files`, the peer must also
                fetch files automatically.
        """
        from akshi_mesh.client.delivery import wait_synced

        return await wait_synced(self._requests, subject, peer, wait_s, files=files)

    async def erase(self, journal: str, *entries: str) -> ErasureReport:
        """Permanently erase up to 256 entries, each named by its `id` or `place`.

        Peers also erase the entries that this node wrote. Call this again to see which of them
        have confirmed, in the report's `peers`. Only the node's owner may erase.
        """
        from akshi_mesh.features.journal import operations

        report: ErasureReport = await self.call(operations.erase, journal, entries)
        return report

    async def read(
        self,
        journal: str,
        *,
        since_ms: int = 0,
        tag: str = "*",
        latest: bool = False,
        on_note: Callable[[str], object] | None = None,
    ) -> AsyncIterator[EntryInfo]:
        """Yield all of a journal's entries in the order of their timestamps.

        Each is a dict with keys such as `id`, `at_ms`, `writer`, `tag` and `text`. If a peer shows
        entries that this node does not, the client logs that once, as it does in `follow`.

        Args:
            journal: The journal's name.
            since_ms: Leave out the entries before this Unix time, in milliseconds.
            tag: A pattern for the entries' tags, in which ``*`` is a wildcard.
            latest: Yield only the last entry of each tag, sorted by tag.
            on_note: Called with each note that explains why entries are missing.
                The default is a `RuntimeWarning` if a fork hides entries, or `latest` omits any.
        """
        from akshi_mesh.features.journal import operations

        operation = operations.latest if latest else operations.read
        after = ""
        while after is not None:
            page = await self.call(operation, journal, after=after, since_ms=since_ms, tag=tag)
            self._requests.notices.update("read", journal, page.get("notices", ()))
            _report(page["notes"], journal, on_note)
            for entry in page["entries"]:
                yield entry
            after = page["after"]

    def follow(
        self,
        journal: str,
        *,
        after: str = "",
        tag: str = "*",
        wait: bool = True,
        on_removed: OnRemoved | None = None,
        erasures: bool = False,
    ) -> EntryStream:
        """Yield all of a journal's entries in the order of their arrival, and wait for more.

        If the connection breaks or the node restarts, this reconnects and continues.

        Args:
            journal: The journal's name.
            after: The `position` of the last entry that you have handled, or ``now`` for new
                entries only. For `Client`, now is the time of this call. Here, it is when you enter
                the stream with ``async with``, or else when you first iterate.
            tag: A pattern for the entries' tags, in which ``*`` is a wildcard.
            wait: If false, end after the entries that the node has now.
            on_removed: Called with the number of entries that the node removed before you read
                them. The default is to issue a `RuntimeWarning`.
            erasures: Also yield an item with `is_erased` and the `place` of each erased entry,
                whatever its tag, and even if you have not read it.

        Raises:
            PositionLost: The node does not know the position, for example after a restore.
            NoNode: The node was unreachable for longer than `patience_s`.
        """
        from akshi_mesh.features.journal import operations

        batches = self.events(
            operations.follow, journal, after=after, tag=tag, wait=wait, erasures=bool(erasures)
        )
        return EntryStream(batches, journal, on_removed, is_from_now=after == "now")


class _Batches(Protocol):
    async def __anext__(self) -> FeedBatch: ...

    def close(self) -> None: ...


class EntryStream:
    """The async iterator that `AsyncClient.follow` returns. Cancelling a wait loses no entry.

    Use it in ``async with`` to close it at the end.
    """

    def __init__(
        self,
        batches: _Batches,
        journal: str,
        on_removed: OnRemoved | None,
        *,
        is_from_now: bool = False,
    ) -> None:
        self._awaits_position = is_from_now
        self._batches = batches
        self._journal = journal
        self._on_removed = on_removed
        self._entries: deque[FeedEntry] = deque()

    async def __aenter__(self) -> Self:
        try:
            if self._awaits_position:
                await anext(self._batches)  # it has only the position
                self._awaits_position = False
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> FeedEntry:
        while not self._entries:
            batch = await anext(self._batches)
            self._awaits_position = False
            self._entries += _entries_of(batch, self._journal, self._on_removed)
        return self._entries.popleft()

    def close(self) -> None:
        """Close the connection of the stream."""
        self._batches.close()


def _report(notes: list[Note], journal: str, on_note: Callable[[str], object] | None) -> None:
    for note in notes:
        if on_note is not None:
            on_note(note["text"])
        elif note.get("is_held_back"):
            text = f"journal {journal!r}: {note['text']}; {note['hint']}"
            warnings.warn(text, RuntimeWarning, stacklevel=3)


def _all_entries(
    batches: Generator[FeedBatch], journal: str, on_removed: OnRemoved | None
) -> Iterator[FeedEntry]:
    with closing(batches):
        for batch in batches:
            yield from _entries_of(batch, journal, on_removed)


def _entries_of(batch: FeedBatch, journal: str, on_removed: OnRemoved | None) -> list[FeedEntry]:
    """Return the entries of `batch`, after reporting any that are missing."""
    texts = [note["text"] for note in batch.notes]
    if batch.removed and on_removed is not None:
        on_removed(batch.removed)
    elif batch.removed:
        texts.append(f"the node has removed {batch.removed:,} of the entries up to {batch.cursor}")
    for text in texts:
        warnings.warn(f"journal {journal!r}: {text}", RuntimeWarning, stacklevel=3)
    return batch.entries
