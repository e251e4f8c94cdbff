"""The node's `NotePort`: makes each write exactly once, confirms it, and undoes it on request.

Each operation first settles the changes that are still pending, so a crash neither loses nor
repeats a change.
"""

import base64
import errno
import json
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.undoable_turns import UndoableTurns
from akshi_mesh.features.documents.notes.attachments import Attachment, attachments_in, fitting
from akshi_mesh.features.documents.notes.changes import (
    CHANGES_MAX,
    TABLES,
    ChangeLog,
    RecordedChange,
    UndoCause,
    WriteCause,
)
from akshi_mesh.features.documents.notes.folder import FILE_BYTES_MAX, FolderFile, Swap, digest_of
from akshi_mesh.features.documents.notes.names import NOTE_SUFFIXES
from akshi_mesh.features.documents.notes.planning import Draft, Planner, undoing, undone
from akshi_mesh.storage.audit_log import refuse_without_storage
from akshi_mesh.storage.turn_changes import TurnLog
from identity.blobs import PIECE_BYTES, blob_at
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.assistant.notes import NoteChange, WriteRequest
from sandbox.capabilities.base import require_port
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.formats.note_edits import same_start, summary_of_ticks
from sandbox.formats.plain_text import truncate
from sandbox.ports import Ports, TaskRun
from sandbox.rules import undoable
from sync.storage.database import Database

TRIES_MAX: Final = 20  # with RETRY_S, longer than an editor takes to save
RETRY_S: Final = 0.05
_CONTEXT_CHARS: Final = 12  # of unchanged text that a confirmation shows before a change
_HEADING_CHARS_MAX: Final = 30  # in a confirmation, which must also fit the change
_BUSY: Final = "another program keeps writing to it"
_CHANGED: Final = "the folder changed meanwhile; make the same call again"
_ACTIONS: Final = {"append": "Added to a note", "edit": "Changed a note"}
_SENTENCES: Final = {
    **{kind: f"{action} (/undo reverts it):" for kind, action in _ACTIONS.items()},
    "keep": "Kept a file (/undo removes it):",
}


class UndoOutcome(NamedTuple):
    quote: str  # describes the change
    why_skipped: str  # empty if the change was undone


@dataclass(eq=False, repr=False)
class NoteService:
    """Implements `NotePort`.

    Attributes:
        home: The node's home, to which nothing is written.
        conversation_of: Returns the key of a task's conversation.
        is_open_to_others: Returns whether another person's node or a client may call an agent.
    """

    database: Database
    ports: Ports
    home: str
    agents: Callable[[], Collection[AgentSpec]]
    conversation_of: Callable[[TaskRun], bytes | None]
    is_open_to_others: Callable[[str], bool]
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)

    @property
    def _log(self) -> ChangeLog:
        return ChangeLog(self.database)

    @property
    def turns(self) -> UndoableTurns:
        return UndoableTurns(TurnLog(self.database), self.ports, self.agents, self.conversation_of)

    @property
    def _planner(self) -> Planner:
        return Planner(self.agents(), self.home)

    async def plan(self, task: TaskRun, request: WriteRequest) -> NoteChange:
        async with self._exclusive():
            change, _ = await self._plan(task, request, reads_attachment=False)
            return change

    async def write(
        self, task: TaskRun, number: int, request: WriteRequest, change: NoteChange
    ) -> None:
        async with self._exclusive():
            for _ in range(TRIES_MAX):
                current, draft = await self._plan(task, request, reads_attachment=True)
                if not _is_same_change(request, current, judged=change):
                    raise MalformedInput(_CHANGED)
                cause = WriteCause(
                    agent=task.agent,
                    task_id=task.id,
                    call_number=number,
                    kind=request.kind,
                    exempt_lines=change.exemption.lines if change.exemption else 0,
                    quote=_quote(current),
                )
                shown = UndoableChange(
                    _SENTENCES[request.kind], cause.quote, is_attended=task.is_attended
                )
                if change.is_undoable:
                    shown = _whole(request, current, draft)
                if await self._apply(draft, cause, partial(self._add_to_turn, task, shown)):
                    self._confirm(task, number)
                    return
            raise OSError(errno.EBUSY, _BUSY)

    def _add_to_turn(self, task: TaskRun, shown: UndoableChange, change_id: int) -> None:
        # A change to a schedule does not take the lock, and may have used up the turn's limit.
        if shown.whole and not self.turns.may_skip_approval(task, shown, is_schedule=False):
            raise ActFailed(FaultCode.INVALID, _CHANGED)
        if self.turns.is_recorded(task):
            self.turns.add_note_change(task, shown, change_id)

    async def settle_interrupted(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Confirm the changes that a crash interrupted, since their tasks may not run again."""
        task_status.started()
        with suppress(PortRefused):  # the next operation tries again
            async with self._exclusive():
                pass

    async def resume(self, task: TaskRun, number: int) -> bool:
        async with self._exclusive():
            change = self._confirm(task, number)
            if change is None:
                return False
            with suppress(OSError, MalformedInput):  # only a hidden copy would remain
                await trio.to_thread.run_sync(self._planner.file(change.root, change.below).clear)
            return True

    async def undo(self, agent: str) -> UndoOutcome | None:
        """Reverse the agent's latest change. Return None if there is none. Raises PortRefused."""
        async with self._exclusive():
            change = self._log.latest_to_undo(agent)
            if change is None:
                return None
            return UndoOutcome(change.quote, why_skipped=await self._revert(change))

    async def undo_task(self, task_id: bytes, begin: Callable[[], None]) -> None:
        """Reverse a task's changes. `begin` is called once all of them are known to be reversible.

        Raises:
            MalformedInput: A change cannot be reversed, or `begin` raised it.
            PortRefused: A file or the database is unavailable.
        """
        refusal = None  # `_exclusive` would turn it into a fault
        async with self._exclusive():
            changes = self._log.to_undo(task_id)
            try:
                await trio.to_thread.run_sync(_rehearse, self._planner, changes)
                begin()
                for change in changes:
                    if why := await self._revert(change):  # another program was faster
                        refusal = MalformedInput(f"in {change.below}, {why}")
            except MalformedInput as impossible:
                refusal = impossible
        if refusal is not None:
            raise refusal

    async def _revert(self, change: RecordedChange) -> str:
        """Reverse a change and close it. Return "", or why it cannot be reversed."""
        file = self._planner.file(change.root, change.below)
        for _ in range(TRIES_MAX):
            try:
                draft = await trio.to_thread.run_sync(undoing, file, change.swap, change.reversals)
            except MalformedInput as impossible:
                with self.ports.memory.transaction():
                    self._log.set_state(change.id, "closed")
                return impossible.why
            if await self._apply(draft, UndoCause(agent=change.agent, change_id=change.id)):
                return ""
        raise OSError(errno.EBUSY, _BUSY)

    @refuse_without_storage()
    def older_change(self, agent: str) -> str:
        """Describe the change that `undo` would reverse, unless the agent's last task made it."""
        return self._log.quote_if_older(agent)

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Forget the changes of an erased task. Its notes stay as they are."""
        with self.database.joined():
            self._log.erase(task_id)
            self.turns.log.erase(task_id)

    @asynccontextmanager
    async def _exclusive(self) -> AsyncIterator[None]:
        """Run the block alone and to its end, after settling any interrupted change."""
        async with self._lock:
            with trio.CancelScope(shield=True), refuse_without_storage(), _as_faults():
                for change in self._log.pending():
                    with suppress(OSError, MalformedInput):  # its disk may be unmounted for now
                        file = self._planner.file(change.root, change.below)
                        await self._settle(change.id, file, change.swap)
                yield

    async def _plan(
        self, task: TaskRun, request: WriteRequest, *, reads_attachment: bool
    ) -> tuple[NoteChange, Draft]:
        # A task keeps only its latest confirmations, so more changes could hide an unapproved one.
        may_skip_approval = undoable.applies(
            self.turns.rules_of(task), is_attended=task.is_attended
        )
        if may_skip_approval and self._log.count(task.id) >= CHANGES_MAX:
            raise MalformedInput(f"a turn may make {CHANGES_MAX} changes; go on in the next one")
        if request.kind == "keep":
            attachment = await self._attachment(task, request.name)
            data = await self._content(attachment) if reads_attachment else b""
            return await trio.to_thread.run_sync(self._planner.kept, request.root, attachment, data)
        # The lines are counted under the lock, so that concurrent calls share the task's limit.
        lines_used = self._log.exempt_lines(task.id, request.kind)
        request = replace(request, exceptions=replace(request.exceptions, lines_used=lines_used))
        planner = self._planner
        if may_skip_approval:
            names = (spec.name for spec in planner.agents)
            planner = replace(planner, open_to_others=set(filter(self.is_open_to_others, names)))
        change, draft = await trio.to_thread.run_sync(planner.note, request)
        if change.is_undoable:
            fits = self.turns.may_skip_approval(
                task, _whole(request, change, draft), is_schedule=False
            )
            change = replace(change, is_undoable=fits)
        return change, draft

    async def _attachment(self, task: TaskRun, name: str) -> Attachment:
        """Return the attachment `name`. Of several, prefer the first that has not been kept."""
        earlier = self.database.rows(
            "SELECT task_id, message FROM conversation_messages"
            " WHERE key = ? AND message ->> 'role' = 'ROLE_USER' ORDER BY number DESC",
            (self.conversation_of(task),),
        )
        messages = [(task.id, task.message_json), *earlier]
        by_message = [list(attachments_in(id_, json.loads(text))) for id_, text in messages]
        files = fitting(by_message, name)
        if len(files) > 1:
            for file in files:
                digest = await trio.to_thread.run_sync(digest_of, await self._content(file))
                if not self._log.has_written(task.agent, digest):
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

    async def _apply(
        self,
        draft: Draft,
        cause: WriteCause | UndoCause,
        on_begin: Callable[[int], None] = lambda _: None,
    ) -> bool:
        """Write `draft`, and record it. Return False if another program got in the way.

        `on_begin` gets the change's ID, in the transaction that records it as pending.
        """
        file = draft.file
        swap = Swap(draft.before, await trio.to_thread.run_sync(digest_of, draft.data))
        try:
            await trio.to_thread.run_sync(file.stage, draft.data)
            with self.ports.memory.transaction(durable=True):
                change_id = self._log.begin(cause, file, swap, draft.reversals)
                on_begin(change_id)
        except (OSError, PortRefused):
            await trio.to_thread.run_sync(file.clear)
            raise
        with _as_unknown():
            await self.ports.memory.flushed()
            try:
                await trio.to_thread.run_sync(file.swap, swap)
            finally:
                is_made = await self._settle(change_id, file, swap)
        if not is_made:
            await trio.sleep(RETRY_S)
        return is_made

    async def _settle(self, change_id: int, file: FolderFile, swap: Swap) -> bool:
        """Find out whether a pending change was made, record that, and return it."""
        is_made = await trio.to_thread.run_sync(file.settle, swap)
        with self.ports.memory.transaction(durable=True):
            self._log.settle(change_id, is_made=is_made)
            if self.turns.settle(change_id, is_made=is_made):
                self._log.set_state(change_id, "confirmed")
        # The hidden file is the only evidence of the outcome until the row is on disk.
        await self.ports.memory.flushed()
        await trio.to_thread.run_sync(file.clear)
        return is_made

    def _confirm(self, task: TaskRun, number: int) -> RecordedChange | None:
        """Confirm a call's change to the owner, once. Return the change, if the call made one."""
        change = self._log.of_call(task.id, number)
        if change is None:
            return None
        if change.state == "pending":
            raise ActFailed(FaultCode.UNKNOWN, "the write was interrupted, and its folder is gone")
        if change.state == "made" and self.ports.confirmations is not None:
            with _as_unknown(), self.ports.memory.transaction():
                self.ports.confirmations.confirm(task, _SENTENCES[change.kind], change.quote)
                self._log.set_state(change.id, "confirmed")
        return change


def attach(node: NodeContext) -> None:
    """Create the note service, and register its port and hooks with `node`."""

    def conversation_of(task: TaskRun) -> bytes | None:
        received = node.tasks.received.get(task.id)
        return None if received is None else received.conversation_key

    def is_open_to_others(agent: str) -> bool:
        is_for_clients = node.hooks.is_open_to_clients(f"{node.did}/{agent}")
        return is_for_clients or node.trust.is_open_to_others(agent)

    node.database.create(TABLES)
    node.ports.notes = notes = NoteService(
        node.database,
        node.ports,
        str(node.home.path),
        lambda: tuple(node.agents.values()),
        conversation_of,
        is_open_to_others,
    )
    node.runs.append(notes.settle_interrupted)
    node.hooks.undoable_turns.fill(lambda: notes.turns)
    node.hooks.undo_notes_of.fill(notes.undo_task)
    node.hooks.undo_note.fill(notes.undo)
    node.hooks.older_note_change.fill(notes.older_change)
    node.task_erased.append(notes.erase)


def _is_same_change(request: WriteRequest, current: NoteChange, *, judged: NoteChange) -> bool:
    """Return whether the change that `request` would make now is the one that the gate judged."""
    if request.kind == "append":
        # Another append may have changed the list's numbering, but not the text to add.
        current = replace(current, new=judged.new)
        if judged.is_new or request.heading is None:  # or it may have created the note
            current = replace(current, is_new=judged.is_new)
        if judged.is_new and request.heading:
            current = replace(current, heading=judged.heading)
    if judged.exemption is None:  # the gate did not rely on one
        current = replace(current, exemption=None)
    return replace(current, is_undoable=current.is_undoable and judged.is_undoable) == judged


def _whole(request: WriteRequest, change: NoteChange, draft: Draft) -> UndoableChange:
    return UndoableChange.shown_whole(_ACTIONS[request.kind], _quote(change), [draft.whole])


def _rehearse(planner: Planner, changes: Sequence[RecordedChange]) -> None:
    """Reverse `changes` in memory, one file at a time. This blocks. Raises MalformedInput."""
    for root, below in dict.fromkeys((change.root, change.below) for change in changes):
        try:
            data = planner.file(root, below).read()
            for change in changes:
                if (change.root, change.below) == (root, below):
                    data = undone(data, change.swap, change.reversals)
        except MalformedInput as impossible:
            raise MalformedInput(f"in {below}, {impossible.why}") from impossible


def _quote(change: NoteChange) -> str:
    """Describe a change on one line. For an attachment, that is only its name."""
    if not change.below.lower().endswith(NOTE_SUFFIXES):
        return change.below
    place = change.below + (" (new note)" if change.is_new else "")
    if change.heading:
        place += f", under {truncate(change.heading, _HEADING_CHARS_MAX)}"
    if summary := summary_of_ticks(change.old.splitlines(), change.new.splitlines()):
        return f"{place}: {summary}"
    old = _on_one_line(change.old)
    new = _on_one_line(change.new.strip())
    # A confirmation is shortened, so a long common start would hide the change.
    start = old.rfind(" ", 0, max(same_start(old, new) - _CONTEXT_CHARS, 0)) + 1
    if start > _CONTEXT_CHARS:
        old = f"…{old[start:]}"
        new = f"…{new[start:]}"
    return f"{place}: " + (f"{old} → {new or '(removed)'}" if change.old else new)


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
