"""Change a file and its row in the database together, so that a crash loses or repeats nothing.

A change is recorded as pending before its file is replaced. To *settle* it is to find out from the
folder whether the replacement happened, and to record that. `folder.py` explains how.
"""

import errno
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field

import trio

from akshi_mesh.assistant.documents.notes.changes import (
    ChangeLog,
    RecordedChange,
    UndoCause,
    WriteCause,
)
from akshi_mesh.assistant.documents.notes.folder import FolderFile, Swap, digest_of
from akshi_mesh.assistant.documents.notes.planning import Draft
from akshi_mesh.assistant.undoable_turns import UndoableTurns
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.ports import Ports


@dataclass(eq=False, repr=False)
class NoteWriter:
    """Applies one draft at a time. `file_of` returns the file that a recorded change concerns."""

    log: ChangeLog
    turns: UndoableTurns
    ports: Ports
    file_of: Callable[[RecordedChange], FolderFile]
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)

    @asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        """Run the block alone and to its end, after trying to settle the interrupted changes.

        MalformedInput, file system errors and storage errors leave the block as PortRefused.
        """
        async with self._lock:
            with trio.CancelScope(shield=True), refuse_without_storage(), _as_faults():
                for change in self.log.pending():
                    with suppress(OSError, MalformedInput):  # its disk may be unmounted for now
                        await self._settle(change.id, self.file_of(change), change.swap)
                yield

    async def apply(
        self,
        draft: Draft,
        cause: WriteCause | UndoCause,
        on_begin: Callable[[int], None] = lambda _: None,
    ) -> bool:
        """Write `draft`, and record it. Return False if another program got in the way.

        Call this inside `exclusive`. `on_begin` gets the change's ID, in the transaction that
        records it as pending.
        """
        file = draft.file
        swap = Swap(draft.before, await trio.to_thread.run_sync(digest_of, draft.data))
        try:
            await trio.to_thread.run_sync(file.stage, draft.data)
            with self.ports.memory.transaction(durable=True):
                change_id = self.log.begin(cause, file, swap, draft.reversals)
                on_begin(change_id)
        except OSError, PortRefused:
            await trio.to_thread.run_sync(file.clear)
            raise
        with as_unknown():
            await self.ports.memory.flushed()
            try:
                await trio.to_thread.run_sync(file.swap, swap)
            finally:
                is_made = await self._settle(change_id, file, swap)
        return is_made

    async def _settle(self, change_id: int, file: FolderFile, swap: Swap) -> bool:
        """Find out whether a pending change was made, record that, and return it."""
        is_made = await trio.to_thread.run_sync(file.settle, swap)
        with self.ports.memory.transaction(durable=True):
            self.log.settle(change_id, is_made=is_made)
            if self.turns.settle(change_id, is_made=is_made):
                self.log.set_state(change_id, "confirmed")
        # The hidden file is the only evidence of the outcome until the row is on disk.
        await self.ports.memory.flushed()
        await trio.to_thread.run_sync(file.clear)
        return is_made


@contextmanager
def _as_faults() -> Iterator[None]:
    """Convert invalid input and file system errors to the ActFailed that the agent receives."""
    try:
        yield
    except MalformedInput as malformed:
        raise ActFailed(FaultCode.INVALID, malformed.why) from malformed
    except OSError as failure:
        if failure.errno in {errno.ELOOP, errno.EXDEV}:
            why = "the path leads through a link, or to another file system"
            raise ActFailed(FaultCode.INVALID, why) from failure
        why = f"could not write the file: {failure.strerror}"
        raise ActFailed(FaultCode.UNAVAILABLE, why) from failure


@contextmanager
def as_unknown() -> Iterator[None]:
    """Report a failure as an unknown outcome, because the file may have changed by then."""
    try:
        with refuse_without_storage(), _as_faults():
            yield
    except PortRefused as refused:
        raise ActFailed(FaultCode.UNKNOWN, refused.why) from refused
