"""Submit many tasks in one call, and collect the finished ones in another."""

import math
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from operator import countOf
from typing import Final, Protocol

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.task.operations import (
    BULK_MAX,
    BulkMessage,
    CollectedTask,
    CollectedTasks,
    SentTasks,
    Submission,
    TaskInfo,
)
from akshi_mesh.process.machine_clock import now
from akshi_mesh.router import TASKS_TURN_S
from sandbox.pacing.signal import Signal
from sandbox.pacing.time_slice import time_slice
from sync.clock import Moment
from sync.errors import OutboxFull, ResultGone, UnknownTask
from sync.tasks.dialogue import compact
from sync.tasks.lists import SentStage, stages_of
from sync.tasks.marks import current_mark, has_all_since
from sync.tasks.pools import node_of
from sync.tasks.sender import NewTask, require_movable
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

RESULTS_CHARS_MAX: Final = 512 << 10  # per response, which is encoded in one event loop step
_TASK_ID: Final = re.compile(r"[0-9a-f]{64}")
_FORGOTTEN: Final = (
    "this node has deleted recent tasks or was restored from a backup; the task may have been done"
)
_PREFETCH_NOTICE: Final = {
    "subject": "prefetch",
    "text": "these tasks are short, so a batch of them is faster with --prefetch (in Python, "
    "prefetch=True); a few inputs can then wait behind a slow one",
    "hint": "",
}


class Submit(Protocol):
    """Stores a task, and returns its ID or the refusal."""

    def __call__(self, new_task: NewTask, now: Moment, *, prefetch: bool) -> bytes | Exception: ...


@dataclass(eq=False, repr=False)
class BulkTasks:
    """Implements `task_send_many` and `task_wait_many`."""

    node: NodeContext
    _: KW_ONLY
    submit: Submit
    info: Callable[[TaskView], TaskInfo]
    approvals: Callable[[bytes], Sequence[object]]  # those that a local task waits for

    async def send(
        self,
        template: NewTask,
        messages: Sequence[BulkMessage],
        *,
        only_known: bool,
        prefetch: bool = False,
    ) -> SentTasks:
        """Store a copy of `template` for each message, in one transaction per event loop step."""
        _require_bounded(messages)
        require_movable(template)
        if not all(message.message_id for message in messages):
            raise BadRequest("each message needs a `message_id`")
        submissions: list[Submission] = []
        while len(submissions) < len(messages):
            is_late = time_slice(TASKS_TURN_S)
            with self.node.mesh.transaction():
                # If a task left before the fsync, a power cut could erase it without a trace.
                self.node.database.require_flush()
                for message in messages[len(submissions) :]:
                    submissions.append(
                        self._store(template, message, only_known=only_known, prefetch=prefetch)
                    )
                    if is_late():
                        break
            await trio.lowlevel.checkpoint()
        return {
            "tasks": submissions,
            "mark": current_mark(self.node.database),
            "node": str(self.node.did),
            "client": template.client or "",
            "target": f"{node_of(template.peer)}/{template.agent}",
        }

    def _store(
        self, template: NewTask, message: BulkMessage, *, only_known: bool, prefetch: bool
    ) -> Submission:
        new_task = template._replace(message_id=message.message_id, parts=compact(message.parts))
        if message.since or only_known:
            address = (new_task.peer, new_task.agent, new_task.client)
            for task in self.node.tasks.sent.by_message_id(new_task.sent_message_id or ""):
                if (task.pool or task.peer, task.agent, task.client) == address:
                    return Submission(status="stored", id=task.id.hex(), why="", hint="")
            if not has_all_since(self.node.database, message.since):
                return Submission(status="unknown", id="", why=_FORGOTTEN, hint="")
            if only_known:
                return Submission(status="refused", id="", why="the task was never sent", hint="")
        stored = self.submit(new_task, now(), prefetch=prefetch)
        if isinstance(stored, bytes):
            return Submission(status="stored", id=stored.hex(), why="", hint="")
        if isinstance(stored, ResultGone):
            return Submission(status="unknown", id="", why=str(stored), hint="")
        return Submission(
            status="full" if isinstance(stored, OutboxFull) else "refused",
            id="",
            why=str(stored),
            hint=getattr(stored, "hint", None) or "",
        )

    async def collect(
        self,
        task_ids: Sequence[str],
        client: str | None,
        *,
        wait_s: float,
        count: int,
        gather_s: float,
        explain: bool,
    ) -> CollectedTasks:
        _require_bounded(task_ids)
        if not all(map(_TASK_ID.fullmatch, task_ids)):
            raise BadRequest("each task id must have 64 lowercase hex digits")
        wanted = list(dict.fromkeys(map(bytes.fromhex, task_ids)))
        stages = stages_of(self.node.database, wanted, client)
        missing = [task_id.hex() for task_id in wanted if task_id not in stages]
        if wait_s > 0 and not missing:
            with trio.move_on_after(wait_s):
                await self._wait(stages, count=min(count, len(wanted)), gather_s=gather_s)
        found = CollectedTasks(ended=[], missing=missing, for_person=0, why="", hint="")
        results_chars = 0
        is_late = time_slice(TASKS_TURN_S)
        for task_id in [key for key, stage in stages.items() if explain or stage == "ended"]:
            with suppress(UnknownTask):  # it was just deleted, which the next call reports
                view = self.node.mesh.tasks.views.get(task_id, "sent")
                if not view.is_ended:
                    self._explain(view, found)
                elif results_chars < RESULTS_CHARS_MAX:
                    results_chars += len(view.result or "")
                    found["ended"].append(self._ended(view))
            if is_late():
                await trio.lowlevel.checkpoint()
                is_late = time_slice(TASKS_TURN_S)
        return found

    async def _wait(self, stages: dict[bytes, SentStage], *, count: int, gather_s: float) -> None:
        """Update `stages` until `count` tasks have ended, or for `gather_s` after the first."""
        changed: set[bytes] = set()
        signal = Signal()
        until_s = math.inf

        def note_change(task_id: bytes) -> None:
            changed.add(task_id)
            signal.notify()

        with self.node.router.watching(stages, note_change), trio.CancelScope() as gathering:
            while (ended := countOf(stages.values(), "ended")) < count:
                if ended:
                    until_s = min(until_s, trio.current_time() + gather_s)
                # While the pool has a backlog, the caller gains nothing by sending more.
                if "unplaced" not in stages.values():
                    gathering.deadline = until_s
                await signal.wait()
                stages.update(stages_of(self.node.database, changed, None))
                changed.clear()

    def _explain(self, view: TaskView, found: CollectedTasks) -> None:
        """Count an open task if it waits for a person, and keep the most useful reason."""
        if view.is_placing and self.node.pool.could_prefetch(view.agent):
            found["notices"] = [_PREFETCH_NOTICE]
        if view.is_placing and found["why"]:
            return
        info = self.info(view)
        is_for_person = bool(
            info["question"]
            or info.get("is_held")
            or info.get("wait_reason") == "approval"
            or self.approvals(view.id)
        )
        if not found["why"] or (is_for_person and not found["for_person"]):
            found["why"] = info["why"]
            found["hint"] = info["hint"]
        found["for_person"] += is_for_person

    def _ended(self, view: TaskView) -> CollectedTask:
        info = self.info(view)
        if view.state is TaskState.COMPLETED:
            return CollectedTask(task=info, outcome="completed", code="")
        metadata = (info["result"] or {}).get("metadata") or {}
        code = metadata["code"] if isinstance(metadata.get("code"), str) else ""
        if info["outcome"] == "unknown":
            return CollectedTask(task=info, outcome="unknown", code=code)
        return CollectedTask(
            task=info, outcome="failed" if view.is_by_peer else "unsent", code=code
        )


def _require_bounded(tasks: Sequence[object]) -> None:
    if len(tasks) > BULK_MAX:
        why = f"the call names {len(tasks)} tasks, but the limit is {BULK_MAX}"
        raise BadRequest(why, hint="split them over several calls")
