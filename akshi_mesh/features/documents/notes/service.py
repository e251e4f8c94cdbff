"""The node's `NotePort`: makes each write exactly once, confirms it, and undoes it on request.

A row of `note_changes` is `pending` from just before its file is swapped until the outcome is
known. Each operation first settles such rows, so a crash neither loses nor repeats a change.
"""

import base64
import errno
import json
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import Any, Final

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.documents.notes.attachments import Attachment, attachments_in, fitting
from akshi_mesh.features.documents.notes.folder import FILE_BYTES_MAX, FolderFile, Swap, digest_of
from akshi_mesh.features.documents.notes.planning import Draft, Planner, Reversal, undoing
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.blobs import PIECE_BYTES, blob_at
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.assistant.notes import NoteChange, WriteRequest
from sandbox.capabilities.base import require_port
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.ports import Ports, TaskRun
from sync.storage.database import Database

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS note_changes (
    id INTEGER PRIMARY KEY,
    agent TEXT NOT NULL,
    task_id BLOB NOT NULL,
    number INTEGER NOT NULL,    -- of the host call; for an undo, the ID of the change
    kind TEXT NOT NULL,         -- append, edit, keep or undo
    exception INTEGER NOT NULL, -- the lines that an exception let through without approval
    quote TEXT NOT NULL,
    root TEXT NOT NULL,
    below TEXT NOT NULL,
    before BLOB NOT NULL,       -- the file's SHA-256, or empty if there was none
    after BLOB NOT NULL,
    reversal TEXT NOT NULL,     -- JSON; see `Reversal`
    state TEXT NOT NULL         -- pending, made, confirmed, or closed to undo
) STRICT
""",
    """
CREATE TRIGGER IF NOT EXISTS note_changes_purged AFTER DELETE ON conversation_messages
BEGIN DELETE FROM note_changes WHERE task_id = old.task_id AND state != 'pending'; END
""",
    "CREATE INDEX IF NOT EXISTS note_changes_by ON note_changes (task_id)",
)
CHANGES_MAX: Final = 100  # per agent, that can be undone
TRIES_MAX: Final = 20  # with RETRY_S, longer than an editor takes to save
RETRY_S: Final = 0.05
_SENTENCES: Final = {
    "append": "Added to a note (/undo reverts it):",
    "edit": "Changed a note (/undo reverts it):",
    "keep": "Kept a file (/undo removes it):",
}


@dataclass(eq=False, repr=False)
class NoteService:
    """Implements `NotePort`.

    Attributes:
        home: The node's home, to which nothing is written.
        conversation_of: Returns the key of a task's conversation.
    """

    database: Database
    ports: Ports
    home: str
    agents: Callable[[], Collection[AgentSpec]]
    conversation_of: Callable[[TaskRun], bytes | None]
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)

    async def plan(self, task: TaskRun, request: WriteRequest) -> NoteChange:
        async with self._turn():
            change, _ = await self._planned(task, request, reads_attachment=False)
            return change

    async def write(
        self, task: TaskRun, number: int, request: WriteRequest, change: NoteChange
    ) -> None:
        async with self._turn():
            for _ in range(TRIES_MAX):
                current, draft = await self._planned(task, request, reads_attachment=True)
                # Another append may have changed the list's numbering, but not the text to add.
                new = change.new if request.kind == "append" else current.new
                exception = current.exception if change.exception else 0
                if replace(current, new=new, exception=exception) != change:
                    raise MalformedInput("the folder changed meanwhile; make the same call again")
                values = (task.agent, task.id, number, request.kind, exception, _quote(current))
                if await self._swapped(draft, values):
                    self._confirm(task, number)
                    return
            raise OSError(errno.EBUSY, "another program keeps writing to it")

    async def resume(self, task: TaskRun, number: int) -> bool:
        async with self._turn():
            is_made = self._confirm(task, number)
            sql = "SELECT root, below FROM note_changes WHERE task_id = ? AND number = ?"
            for root, below in self.database.rows(sql, (task.id, number)):
                with suppress(OSError, MalformedInput):  # only a hidden copy would remain
                    await trio.to_thread.run_sync(self._planner().file(root, below).clear)
            return is_made

    async def undo(self, agent: str) -> tuple[str, str] | None:
        """Reverse the agent's latest change. Raises PortRefused.

        Return its description, and why it was skipped instead or "". None means that there is none.
        """
        async with self._turn():
            row = self.database.row(
                "SELECT id, root, below, before, after, reversal, quote FROM note_changes"
                " WHERE agent = ? AND state IN ('made', 'confirmed') ORDER BY id DESC LIMIT 1",
                (agent,),
            )
            if row is None:
                return None
            row_id, root, below, before, after, reversal, quote = row
            reversal = Reversal(**json.loads(reversal)) if reversal else None
            plan = partial(
                undoing, self._planner().file(root, below), Swap(before, after), reversal
            )
            for _ in range(TRIES_MAX):
                try:
                    draft = await trio.to_thread.run_sync(plan)
                except MalformedInput as changed:
                    with self.ports.memory.transaction():
                        self._set_state(row_id, "closed")
                    return quote, changed.why
                if await self._swapped(draft, (agent, b"", row_id, "undo", 0, "")):
                    return quote, ""
            raise OSError(errno.EBUSY, "another program keeps writing to it")

    @refuse_without_storage()
    def older_change(self, agent: str) -> str:
        """Describe the change that `undo` would reverse, unless the agent's last task made it."""
        row = self.database.row(
            "SELECT quote, task_id = (SELECT id FROM tasks_received WHERE agent = ?1"
            " ORDER BY number DESC LIMIT 1) FROM note_changes WHERE agent = ?1"
            " AND state != 'closed' AND kind != 'undo' ORDER BY id DESC LIMIT 1",
            (agent,),
        )
        return "" if row is None or row[1] else str(row[0])

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Forget the changes of an erased task. Its notes stay as they are."""
        with self.database.joined():
            sql = "DELETE FROM note_changes WHERE task_id = ? AND state != 'pending'"
            self.database.execute(sql, (task_id,))

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Run the block alone and to its end, after settling any interrupted change."""
        async with self._lock:
            with trio.CancelScope(shield=True), refuse_without_storage(), _as_faults():
                pending = self.database.rows(
                    "SELECT id, root, below, before, after FROM note_changes"
                    " WHERE state = 'pending'"
                )
                for row_id, root, below, before, after in pending:
                    with suppress(OSError, MalformedInput):  # its disk may be unmounted for now
                        file = self._planner().file(root, below)
                        await self._settled(row_id, file, Swap(before, after))
                yield

    def _planner(self, used: int = 0) -> Planner:
        return Planner(self.agents(), self.home, used)

    async def _planned(
        self, task: TaskRun, request: WriteRequest, *, reads_attachment: bool
    ) -> tuple[NoteChange, Draft]:
        sql = "SELECT total(exception) FROM note_changes WHERE task_id = ? AND kind = ?"
        planner = self._planner(int(self.database.value(sql, (task.id, request.kind))))
        if request.kind != "keep":
            return await trio.to_thread.run_sync(planner.note, request)
        attachment = await self._attachment(task, request.name)
        data = await self._content(attachment) if reads_attachment else b""
        return await trio.to_thread.run_sync(planner.kept, request.root, attachment, data)

    async def _attachment(self, task: TaskRun, name: str) -> Attachment:
        """Return the attachment `name`. Of several, prefer the first that has not been kept."""
        earlier = self.database.rows(
            "SELECT task_id, message FROM conversation_messages"
            " WHERE key = ? AND message ->> 'role' = 'ROLE_USER' ORDER BY number DESC",
            (self.conversation_of(task),),
        )
        messages = [(task.id, task.message_json), *earlier]
        files = fitting([[*attachments_in(id_, json.loads(text))] for id_, text in messages], name)
        sql = "SELECT 1 FROM note_changes WHERE agent = ? AND after = ? AND state != 'closed'"
        for file in files if len(files) > 1 else ():
            digest = await trio.to_thread.run_sync(digest_of, await self._content(file))
            if not self.database.value(sql, (task.agent, digest)):
                return file
        return files[0]

    async def _content(self, attachment: Attachment) -> bytes:
        blob = blob_at(attachment.part.get("url"))
        if blob is None:
            try:  # A2A allows both alphabets, with or without padding
                return base64.urlsafe_b64decode(f"{attachment.part['raw']}==")
            except ValueError as malformed:
                raise MalformedInput("the attachment is not valid base64") from malformed
        if blob.size > FILE_BYTES_MAX:
            raise MalformedInput(f"the attachment is larger than {FILE_BYTES_MAX >> 20} MiB")
        blobs = require_port(self.ports.blobs, "this node stores no blobs")
        pieces = []
        for offset in range(0, blob.size, PIECE_BYTES):
            pieces.append(
                blobs.read(attachment.task_id, blob.cid, offset=offset, count=PIECE_BYTES)
            )
            await trio.lowlevel.checkpoint()
        return b"".join(pieces)

    async def _swapped(self, draft: Draft, values: tuple[Any, ...]) -> bool:
        """Write `draft`, and record it. Return False if another program got in the way."""
        file = draft.file
        swap = Swap(draft.before, await trio.to_thread.run_sync(digest_of, draft.data))
        reversal = json.dumps(asdict(draft.reversal)) if draft.reversal else ""
        try:
            await trio.to_thread.run_sync(file.stage, draft.data)
            with self.ports.memory.transaction(durable=True):
                row_id = self.database.value(
                    "INSERT INTO note_changes VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?,"
                    " 'pending') RETURNING id",
                    (*values, file.root, file.below, swap.before, swap.after, reversal),
                )
        except (OSError, PortRefused):
            await trio.to_thread.run_sync(file.clear)
            raise
        with _as_unknown():
            await self.ports.memory.flushed()
            try:
                await trio.to_thread.run_sync(file.swap, swap)
            finally:
                is_made = await self._settled(row_id, file, swap)
        if not is_made:
            await trio.sleep(RETRY_S)
        return is_made

    async def _settled(self, row_id: int, file: FolderFile, swap: Swap) -> bool:
        is_made = await trio.to_thread.run_sync(file.settle, swap)
        sql = "SELECT agent, task_id, number, kind FROM note_changes WHERE id = ?"
        with self.ports.memory.transaction(durable=True):
            for agent, task_id, number, kind in self.database.rows(sql, (row_id,)):
                if is_made and kind != "undo":
                    self._set_state(row_id, "made")
                    self.database.execute(
                        "DELETE FROM note_changes WHERE task_id != ? AND id IN (SELECT id FROM"
                        " note_changes WHERE agent = ? ORDER BY id DESC LIMIT -1 OFFSET ?)",
                        (task_id, agent, CHANGES_MAX),
                    )
                    continue
                self.database.execute("DELETE FROM note_changes WHERE id = ?", (row_id,))
                if is_made:
                    self._set_state(number, "closed")
        # The hidden file is the only evidence of the outcome until the row is on disk.
        await self.ports.memory.flushed()
        await trio.to_thread.run_sync(file.clear)
        return is_made

    def _confirm(self, task: TaskRun, number: int) -> bool:
        """Confirm a call's change to the owner, once. Return False if it made none."""
        sql = "SELECT id, kind, quote, state FROM note_changes WHERE task_id = ? AND number = ?"
        row = self.database.row(sql, (task.id, number))
        if row is None:
            return False
        row_id, kind, quote, state = row
        if state == "pending":
            raise ActFailed(FaultCode.UNKNOWN, "the write was interrupted, and its folder is gone")
        if state == "made" and self.ports.confirmations is not None:
            with _as_unknown(), self.ports.memory.transaction():
                self.ports.confirmations.confirm(task, _SENTENCES[kind], quote)
                self._set_state(row_id, "confirmed")
        return True

    def _set_state(self, row_id: int, state: str) -> None:
        self.database.execute("UPDATE note_changes SET state = ? WHERE id = ?", (state, row_id))


def attach(node: NodeContext) -> None:
    """Create the note service, and register its port and hooks with `node`."""

    def conversation_of(task: TaskRun) -> bytes | None:
        received = node.tasks.received.get(task.id)
        return None if received is None else received.conversation_key

    node.database.create(TABLES)
    node.ports.notes = notes = NoteService(
        node.database,
        node.ports,
        str(node.home.path),
        lambda: tuple(node.agents.values()),
        conversation_of,
    )
    node.hooks.undo_note.fill(notes.undo)
    node.hooks.older_note_change.fill(notes.older_change)
    node.task_erased.append(notes.erase)


def _quote(change: NoteChange) -> str:
    if not change.below.lower().endswith((".md", ".txt")):
        return change.below
    old = _on_one_line(change.old)
    new = _on_one_line(change.new.strip())
    return f"{change.below}: " + (f"{old} → {new or '(removed)'}" if change.old else new)


def _on_one_line(text: str) -> str:
    if "\n" not in text:
        return text
    return "; ".join(line.strip().removeprefix("- ") for line in text.split("\n") if line.strip())


@contextmanager
def _as_faults() -> Iterator[None]:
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
def _as_unknown() -> Iterator[None]:
    """Report a failure as an unknown outcome, because the file may have changed by then."""
    try:
        with refuse_without_storage(), _as_faults():
            yield
    except PortRefused as refused:
        raise ActFailed(FaultCode.UNKNOWN, refused.why) from refused
