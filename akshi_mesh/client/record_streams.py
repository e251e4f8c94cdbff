"""Turn the node's records and notes into values, warnings and a stream of changes."""

from __future__ import annotations  # so that `inspect.signature` works for users

import sys
import warnings
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Self

from akshi_mesh.client.requests import run_blocking
from akshi_mesh.client.streams import EventStream

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.records import Record

    from akshi_mesh.features.journal.operations import Note
    from akshi_mesh.features.records.operations import ChangeBatch, RecordChangeInfo, RecordInfo
else:
    from sandbox.sdk.python.akshi_schema.records import Record


@dataclass(frozen=True)
class RecordChange[T]:
    """A record's current state, which is None if it was deleted or erased."""

    id: str
    record: Record[T] | None
    position: str


class ChangeStream[T]:
    """The async iterator that `AsyncRecords.watch` returns. Close it with ``async with``."""

    def __init__(
        self,
        batches: EventStream[ChangeBatch],
        journal: str,
        fitting: Callable[[RecordInfo], Awaitable[Record[T] | None]],
        after: str,
    ) -> None:
        self._batches = batches
        self._journal = journal
        self._fitting = fitting
        self._awaits_position = after == "now"
        self._changes: deque[RecordChangeInfo] = deque()

    async def __aenter__(self) -> Self:
        try:
            if self._awaits_position:
                await self._receive()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> RecordChange[T]:
        while True:
            while not self._changes:
                await self._receive()
            info = self._changes[0]["record"]
            record = None if info is None else await self._fitting(info)
            change = self._changes.popleft()  # only now, so that a cancellation loses nothing
            if info is None or record is not None:
                return RecordChange(change["id"], record, change["position"])

    async def _receive(self) -> None:
        batch = await anext(self._batches)
        self._awaits_position = False
        self._changes += batch.changes
        report(self._journal, batch.notes)

    def close(self) -> None:
        """Close the connection of the stream."""
        self._batches.close()


def blocking_changes[T](stream: ChangeStream[T]) -> Generator[RecordChange[T]]:
    with closing(stream):
        while True:
            try:
                change = run_blocking(anext(stream))
            except StopAsyncIteration:
                return
            yield change


def report(journal: str, notes: Iterable[Note]) -> None:
    """Issue each distinct note as a warning about the line that called the client."""
    for text, hint in dict.fromkeys((note["text"], note["hint"]) for note in notes):
        level = 1
        frame = sys._getframe()
        while frame.f_back and frame.f_globals.get("__package__") == __package__:
            frame = frame.f_back
            level += 1
        remedy = f"; {hint}" if hint else ""
        warnings.warn(f"journal {journal!r}: {text}{remedy}", RuntimeWarning, stacklevel=level)
