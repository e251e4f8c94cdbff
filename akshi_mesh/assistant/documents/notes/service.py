"""The node's `NotePort`: makes an agent's writes, confirms them, and undoes them on request.

To *confirm* a change is to report it to the owner. `planning.py` works out each change, and
`writer.py` makes it exactly once, even across a crash.

A write that would need approval can go without it in two ways: it `relies_on_undo`, or it has an
`exemption` because its text is the owner's own. Both are limited per turn (docs/spec/labels.md).
"""

import errno
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from functools import partial
from pathlib import PurePosixPath
from typing import Final, NamedTuple

import trio

from akshi_mesh.assistant.documents.notes.attachments import Attachment, attachments_named
from akshi_mesh.assistant.documents.notes.changes import (
    CHANGES_MAX,
    TABLES,
    ChangeLog,
    RecordedChange,
    UndoCause,
    WriteCause,
)
from akshi_mesh.assistant.documents.notes.descriptions import SENTENCES, full_confirmation, quote_of
from akshi_mesh.assistant.documents.notes.folder import NO_FILE, FolderFile, digest_of
from akshi_mesh.assistant.documents.notes.planning import Draft, Planner, plan_undo
from akshi_mesh.assistant.documents.notes.writer import NoteWriter, as_unknown
from akshi_mesh.assistant.turn_changes import TurnLog
from akshi_mesh.assistant.undoable_turns import UndoableTurns, UndoConflict
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.notes import NoteChange, WriteRequest
from sandbox.assistant.ports import own_ports
from sandbox.assistant.rules import undoable
from sandbox.capabilities.confirmations import UndoableChange
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.ports import Ports, TaskRun
from sync.storage.database import Database

TRIES_MAX: Final = 20  # with RETRY_S, longer than an editor takes to save
RETRY_S: Final = 0.05
_BUSY: Final = "another program keeps writing to it"
_CHANGED: Final = "the folder changed meanwhile; make the same call again"


class UndoOutcome(NamedTuple):
    quote: str  # describes the change
    why_skipped: str | None = None  # None if the change was undone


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

    def __post_init__(self) -> None:
        turn_log = TurnLog(self.database)
        self.turns = UndoableTurns(turn_log, self.ports, self.agents, self.conversation_of)
        self._log = ChangeLog(self.database)
        self._writer = NoteWriter(self._log, self.turns, self.ports, self._file_of)

    @property
    def _planner(self) -> Planner:
        return Planner(self.agents(), self.home)

    def _file_of(self, change: RecordedChange) -> FolderFile:
        return self._planner.file(change.root, change.path)

    async def plan(self, task: TaskRun, request: WriteRequest) -> NoteChange:
        async with self._writer.exclusive():
            self._check_change_count(task)
            if request.kind == "keep":  # its content may be large, and is not needed yet
                attachment = await self._attachment(task, request.name)
                return await trio.to_thread.run_sync(
                    self._planner.plan_attachment, request.root, attachment
                )
            change, _ = await self._draft_note(task, request)
            return change

    async def write(
        self, task: TaskRun, number: int, request: WriteRequest, change: NoteChange
    ) -> None:
        async with self._writer.exclusive():
            for _ in range(TRIES_MAX):
                self._check_change_count(task)
                current, draft = await self._draft(task, request)
                if not _is_still_covered(request, current, judged=change):
                    raise ActFailed(FaultCode.INVALID, _CHANGED)
                cause = WriteCause(
                    agent=task.agent,
                    task_id=task.id,
                    call_number=number,
                    kind=request.kind,
                    exempt_lines=change.exemption.lines if change.exemption else 0,
                    quote=quote_of(current),
                )
                if change.relies_on_undo:
                    shown = full_confirmation(request.kind, current, draft.diff)
                else:
                    shown = UndoableChange(
                        SENTENCES[request.kind], cause.quote, is_attended=task.is_attended
                    )
                record = partial(
                    self._add_to_turn, task, shown, skips_approval=change.relies_on_undo
                )
                if await self._writer.apply(draft, cause, record):
                    self._confirm(task, number)
                    return
                await trio.sleep(RETRY_S)
            raise OSError(errno.EBUSY, _BUSY)

    def _add_to_turn(
        self, task: TaskRun, shown: UndoableChange, change_id: int, *, skips_approval: bool
    ) -> None:
        # A change to a schedule does not take the lock, and may have used up the turn's limit.
        if skips_approval and not self.turns.may_skip_approval(task, shown, is_schedule=False):
            why = "this turn has reached its limit of unapproved changes; make the same call again"
            raise ActFailed(FaultCode.INVALID, why)
        if self.turns.is_recorded(task):
            self.turns.add_note_change(task, shown, change_id)

    async def settle_interrupted(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Confirm the changes that a crash interrupted, since their tasks may not run again."""
        task_status.started()
        with suppress(PortRefused):  # the next operation tries again
            async with self._writer.exclusive():  # entering the block settles them
                pass

    async def resume(self, task: TaskRun, number: int) -> str | None:
        """Finish a call that a crash interrupted. Return its file's path, if it had changed it."""
        async with self._writer.exclusive():
            change = self._confirm(task, number)
            if change is None:
                return None
            # Delete the write's hidden temporary file. A failure only leaves that file behind.
            with suppress(OSError, MalformedInput):
                await trio.to_thread.run_sync(self._file_of(change).clear)
            return change.path

    async def undo(self, agent: str) -> UndoOutcome | None:
        """Reverse the agent's latest change. Return None if there is none. Raises PortRefused."""
        async with self._writer.exclusive():
            change = self._log.latest_to_undo(agent)
            if change is None:
                return None
            _require_settled([change])
            try:
                await self._revert(change)
            except UndoConflict as conflict:
                with self.ports.memory.transaction():  # so that the next undo passes over it
                    self._log.set_state(change.id, "closed")
                return UndoOutcome(change.quote, why_skipped=str(conflict))
            return UndoOutcome(change.quote)

    async def undo_task(
        self, task_id: bytes, begin: Callable[[], None]
    ) -> list[tuple[RecordedChange, str]]:
        """Call `begin`, and reverse as many of a task's changes as possible. Raises PortRefused.

        Returns:
            All of the task's changes, newest first, each with the reason why it remains, or "".
        """
        async with self._writer.exclusive():
            changes = self._log.of_task(task_id)
            _require_settled(changes)
            begin()
            conflicts = {}
            for change in changes:
                if change.state != "closed":
                    try:
                        await self._revert(change)
                    except UndoConflict as conflict:
                        conflicts[change.id] = str(conflict)
            return [(change, conflicts.get(change.id, "")) for change in changes]

    async def _revert(self, change: RecordedChange) -> None:
        """Reverse a change, or raise UndoConflict."""
        file = self._file_of(change)
        for _ in range(TRIES_MAX):
            try:
                draft = await trio.to_thread.run_sync(
                    plan_undo, file, change.swap, change.reversals
                )
            except MalformedInput as impossible:
                raise UndoConflict(impossible.why) from impossible
            if await self._writer.apply(draft, UndoCause(agent=change.agent, change_id=change.id)):
                return
            await trio.sleep(RETRY_S)
        raise OSError(errno.EBUSY, _BUSY)

    @refuse_without_storage()
    def older_change(self, agent: str) -> str:
        """Describe the change that `undo` would reverse, or return "" if the last task made it."""
        return self._log.quote_if_older(agent)

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Forget the changes of an erased task. Its notes stay as they are."""
        with self.database.joined():
            self._log.erase(task_id)
            self.turns.log.erase(task_id)

    def _asks_less(self, task: TaskRun) -> bool:
        """Return whether the agent has `ask_less`, and the owner is watching this task."""
        return undoable.applies(self.turns.rules_of(task), is_attended=task.is_attended)

    def _check_change_count(self, task: TaskRun) -> None:
        # A task keeps only its latest confirmations, so more changes could hide an unapproved one.
        if self._asks_less(task) and self._log.count(task.id) >= CHANGES_MAX:
            why = f"a turn may make {CHANGES_MAX} changes; go on in the next one"
            raise ActFailed(FaultCode.INVALID, why)

    async def _draft(self, task: TaskRun, request: WriteRequest) -> tuple[NoteChange, Draft]:
        """Return what `request` would change now, and the draft that makes the change."""
        if request.kind != "keep":
            return await self._draft_note(task, request)
        attachment = await self._attachment(task, request.name)
        data = await attachment.read(self.ports.blobs)
        planner = self._planner
        change = await trio.to_thread.run_sync(planner.plan_attachment, request.root, attachment)
        file = await trio.to_thread.run_sync(planner.file, request.root, change.below)
        return change, Draft(file, before=NO_FILE, data=data)

    async def _draft_note(self, task: TaskRun, request: WriteRequest) -> tuple[NoteChange, Draft]:
        # The lines are counted under the lock, so that concurrent calls share the task's limit.
        lines_used = self._log.exempt_lines(task.id, request.kind)
        request = replace(request, exceptions=replace(request.exceptions, lines_used=lines_used))
        planner = self._planner
        if self._asks_less(task):
            shared = {spec.name for spec in planner.agents if self.is_open_to_others(spec.name)}
            planner = replace(planner, may_skip_approval=True, open_to_others=shared)
        change, draft = await trio.to_thread.run_sync(planner.plan_note, request)
        if change.relies_on_undo:
            shown = full_confirmation(request.kind, change, draft.diff)
            if not self.turns.may_skip_approval(task, shown, is_schedule=False):
                # The turn's message has no room left to show the whole change.
                change = replace(change, relies_on_undo=False)
        return change, draft

    async def _attachment(self, task: TaskRun, name: str) -> Attachment:
        """Return the attachment `name`. Of several, prefer the first that has not been kept."""
        files = attachments_named(name, task, self.conversation_of(task), self.database)
        if len(files) > 1:
            for file in files:
                digest = await trio.to_thread.run_sync(digest_of, await file.read(self.ports.blobs))
                if not self._log.has_written(task.agent, digest):
                    return file
        return files[0]

    def _confirm(self, task: TaskRun, number: int) -> RecordedChange | None:
        """Confirm a call's change to the owner, once. Return the change, if the call made one."""
        change = self._log.of_call(task.id, number)
        if change is None:
            return None
        if change.state == "pending":
            raise ActFailed(FaultCode.UNKNOWN, "the write was interrupted, and its folder is gone")
        if change.state == "made" and self.ports.confirmations is not None:
            with as_unknown(), self.ports.memory.transaction():
                self.ports.confirmations.confirm(task, SENTENCES[change.kind], change.quote)
                self._log.set_state(change.id, "confirmed")
        return change


def attach(node: NodeContext) -> None:
    """Create the note service, and register its port with `node`."""

    def conversation_of(task: TaskRun) -> bytes | None:
        received = node.tasks.received.get(task.id)
        return None if received is None else received.conversation_key

    def is_open_to_others(agent: str) -> bool:
        is_for_clients = node.clients.is_exposed(f"{node.did}/{agent}")
        return is_for_clients or node.trust.is_open_to_others(agent)

    node.database.create(TABLES)
    own_ports(node.ports).notes = notes = NoteService(
        node.database,
        node.ports,
        str(node.home.path),
        lambda: tuple(node.agents.values()),
        conversation_of,
        is_open_to_others,
    )
    node.runs.append(notes.settle_interrupted)
    node.task_erased.append(notes.erase)


def _is_still_covered(request: WriteRequest, current: NoteChange, *, judged: NoteChange) -> bool:
    """Return whether the decision to allow `judged` covers what `request` would change now.

    The note may have changed since that decision, for example while the owner was being asked.
    """
    may_differ = set()
    # A write may gain a reason to skip approval, but must keep any that the decision relied on.
    if judged.exemption is None:
        may_differ.add("exemption")
    if not judged.relies_on_undo:
        may_differ.add("relies_on_undo")
    if request.kind == "append":
        # Another append may have changed the list's numbering, but not the text to add.
        may_differ.add("new")
        # It may also have created the note, and with it the requested heading.
        if judged.is_new or request.heading is None:
            may_differ.add("is_new")
        if judged.is_new and request.heading:
            may_differ.add("heading")
    must_match = {field.name for field in fields(NoteChange)} - may_differ
    return all(getattr(current, name) == getattr(judged, name) for name in must_match)


def _require_settled(changes: Sequence[RecordedChange]) -> None:
    """Refuse to undo a change that may not have been made. Skipping it would undo the wrong one."""
    for change in changes:
        if change.state == "pending":
            folder = PurePosixPath(change.root, change.path).parent
            why = (
                f"the write to {change.path} was interrupted, and its folder is unavailable; "
                f"restore {folder}, or create it if it is gone for good"
            )
            raise PortRefused(FaultCode.UNAVAILABLE, why)
