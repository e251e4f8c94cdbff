"""Implement `ConversationPort`: agents' questions, replies, history and streamed text.

    each call's text, deduplicated ──▶ secret redaction ──▶ the engine's preview

All of a task's text is redacted as one stream, so splitting a secret across calls cannot hide it.
"""

import codecs
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.hostcall import STARTED_MAX
from sandbox.ports import TaskRun
from sandbox.rules.secrets import Redactor
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask, StorageUnavailable, SubmitRefused, UnknownTask
from sync.tasks.dialogue import PREVIEW_CHARACTERS_MAX
from sync.tasks.events import TextWritten
from sync.tasks.label_bits import LabelBits
from sync.tasks.questions import NewReply, reply_key
from sync.tasks.sender import Origin

WRITERS_MAX: Final = 2_048  # beyond this many tasks, the least recently used preview may stop
CALLS_MAX: Final = 2 * STARTED_MAX  # calls per task that can still add text


@dataclass(slots=True)
class _CallText:
    """The length and checksum of the text streamed by one of an agent's calls to the node.

    A retried task streams the same text again. These values are used to recognize and skip it.
    """

    length: int = 0
    checksum: int = 0
    checksum_again: int = 0  # covers the part that has been repeated so far

    def add(self, text: str, offset: int) -> bytes | None:
        """Record streamed `text` that starts at `offset`, and return the part not seen before.

        Return None if the part that repeats earlier text does not match it.
        """
        known = self.length - offset
        again, new = (part.encode(errors="replace") for part in (text[:known], text[known:]))
        if known:
            self.checksum_again = zlib.crc32(again, self.checksum_again if offset else 0)
            if len(text) >= known and self.checksum_again != self.checksum:
                return None
        self.length = max(self.length, offset + len(text))
        self.checksum = zlib.crc32(new, self.checksum)
        return new


class _Writer:
    """Removes secrets and repeated text from the output that one task streams to its sender.

    Setting `redactor` to None turns streaming off: all further text is dropped.
    """

    def __init__(self, redactor: Redactor | None) -> None:
        self.redactor = redactor
        self.offset = 0  # characters sent so far
        self._decoder = codecs.getincrementaldecoder("utf-8")()
        self._texts: dict[int, _CallText] = {}  # recent calls, by number
        self._done = -1  # the calls up to this number have no more text

    def take(self, number: int, text: str, offset: int) -> str:
        """Add text streamed by host call `number`. Return the redacted text that is safe to send.

        Raises AuditUnavailable if a redaction cannot be recorded.
        """
        known = self._texts.get(number) or _CallText()
        if self.redactor is None or number <= self._done or offset > known.length:
            return ""
        data = known.add(text, offset)
        if data is None:  # a retried prompt produced different text, so stop the preview
            self.redactor = None
            return ""
        if not data:
            return ""
        self._texts[number] = known
        if len(self._texts) > CALLS_MAX:
            self._done = min(self._texts)
            del self._texts[self._done]
        return self._decoder.decode(self.redactor.feed(data))

    def end_line(self, number: int) -> str:
        """End the streamed text of host call `number`, and return what the redactor still buffered.

        Nonempty text is followed by a newline, so that it cannot form a secret with later text.
        """
        if self.redactor is None or number <= self._done:
            return ""
        self._done = number
        rest = self._decoder.decode(self.redactor.finish())
        return f"{rest}\n" if rest else ""


@dataclass(eq=False, repr=False)
class ConversationAdapter:
    """Implements the calls with which an agent asks its task's sender questions or streams text.

    Attributes:
        redactor: returns a new secret redactor for the given agent.
        label_bits: returns the kinds of data that a task has read, or None if not tracked.
    """

    mesh: SyncEngine
    redactor: Callable[[str], Redactor]
    clock: Callable[[], Moment]
    label_bits: Callable[[bytes], LabelBits | None] = lambda _: None

    def __post_init__(self) -> None:
        self._writers: dict[bytes, _Writer] = {}  # the least recently used first

    @refuse_without_storage()
    def ask(self, task_id: bytes, number: int, parts_json: str) -> None:
        now = self.clock()
        label = self.label_bits(task_id)
        try:
            self.mesh.after_commit(self.mesh.tasks.ask(task_id, number, parts_json, now, label))
        except (SubmitRefused, MalformedTask) as refusal:
            raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal

    @refuse_without_storage()
    def reply_to(self, task_id: bytes, number: int) -> str | None:
        return self.mesh.tasks.views.reply_to(task_id, number)

    @refuse_without_storage()
    def has_asked(self, task_id: bytes, number: int) -> bool:
        return self.mesh.tasks.views.has_asked(task_id, number)

    @refuse_without_storage()
    def withdraw(self, task_id: bytes, number: int | None) -> None:
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.tasks.withdraw(task_id, number, self.clock()))

    def reply_key(self, task_id: bytes) -> bytes:
        return reply_key(task_id)

    @refuse_without_storage()
    def reply(
        self,
        task_id: bytes,
        number: int,
        *,
        to: str,
        parts_json: str,
        question_id: str | None = None,
    ) -> None:
        message_id = Origin(task_id, number).message_id
        new_reply = NewReply(bytes.fromhex(to), parts_json, message_id, question_id)
        if (label := self.label_bits(task_id)) is not None:
            new_reply = new_reply._replace(metadata=label.metadata)
        try:
            self.mesh.after_commit(self.mesh.tasks.reply(new_reply, self.clock()))
        except (SubmitRefused, MalformedTask, UnknownTask) as refusal:
            raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal

    @refuse_without_storage()
    def history(self, task_id: bytes, limit: int) -> str:
        return f"[{','.join(self.mesh.tasks.views.history(task_id, limit))}]"

    @refuse_without_storage()
    def earlier_task_with(self, task_id: bytes, text: str) -> bytes | None:
        return self.mesh.tasks.views.earlier_task_with(task_id, text)

    def keep_history(self, task_id: bytes) -> None:
        self.mesh.tasks.note_history_read(task_id)

    def write(self, task: TaskRun, number: int, text: str, *, offset: int = 0) -> None:
        writer = self._writers.pop(task.id, None) or self._new_writer(task)
        self._writers[task.id] = writer
        if len(self._writers) > WRITERS_MAX:
            del self._writers[next(iter(self._writers))]
        self._show(task.id, writer, lambda: writer.take(number, text, offset))

    def end_line(self, task: TaskRun, number: int) -> None:
        if (writer := self._writers.get(task.id)) is not None:
            self._show(task.id, writer, lambda: writer.end_line(number))

    def _new_writer(self, task: TaskRun) -> _Writer:
        with suppress(PortRefused):
            return _Writer(self.redactor(task.agent).flowing())
        return _Writer(None)

    def _show(self, task_id: bytes, writer: _Writer, cleaned: Callable[[], str]) -> None:
        """Send the redacted text that `cleaned()` returns as a live preview of the task's output.

        A storage error, or reaching PREVIEW_CHARACTERS_MAX, ends the preview. The task keeps
        running.
        """
        try:
            if text := cleaned():
                self.mesh.handle_task_event(TextWritten(task_id, writer.offset, text))
                writer.offset += len(text)
        except AuditUnavailable, StorageUnavailable:
            writer.redactor = None
        if writer.offset >= PREVIEW_CHARACTERS_MAX:
            writer.redactor = None
