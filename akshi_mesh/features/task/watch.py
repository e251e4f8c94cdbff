"""Stream a task's updates as events, with cursors for resuming the stream."""

import re
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
)
from dataclasses import KW_ONLY, dataclass
from typing import Final, cast

from akshi_mesh.features.task.operations import (
    TaskEvent,
    TaskInfo,
    TaskQuestion,
    TaskStep,
)
from sync.engine import SyncEngine
from sync.tasks.messages import status_text
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

STEP_CURSOR: Final = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,9}))?")  # STEP or STEP.OFFSET


@dataclass(eq=False, repr=False)
class TaskWatcher:
    """Streams a task's updates to a caller that is watching the task."""

    mesh: SyncEngine
    _: KW_ONLY
    wait_changed: Callable[[Iterable[bytes]], Awaitable[None]]
    info: Callable[[TaskView], TaskInfo]  # converts a task to its API form
    question: Callable[[TaskView], TaskQuestion | None]  # returns a task's unanswered question
    placed: Callable[[TaskView, str], str]  # adds the node's name to a wait reason
    flushed: Callable[[], Awaitable[None]]  # waits until all commits are fsynced

    async def watch(
        self, task_id: bytes, *, after: str, pieces: bool = False
    ) -> AsyncIterator[TaskStep]:
        """Yield a task's updates as they happen, until the task ends.

        `after` is the cursor of the last update that the caller received. Without one, the first
        update is the task's current state. With `pieces`, the text that the agent streams is
        yielded too.
        """
        views = self.mesh.tasks.views
        view = views.get(task_id)
        cursor = STEP_CURSOR.fullmatch(after)
        seen, offset = (int(cursor[1]), int(cursor[2] or 0)) if cursor else (view.step, 0)
        shown = _dedup_key(self._event(view)) if cursor and seen == view.step else None
        pieces = pieces and (cursor is not None or not view.is_ended)
        while True:
            now = self._event(view)
            if pieces and (text := views.preview(task_id, after=offset)):
                piece = _while_working(now, piece=text, offset=offset)
                offset += len(text)
                # A new watcher has not received the current step yet, so its cursor must point
                # before that step.
                yield TaskStep(f"{seen if shown or cursor else max(0, seen - 1)}.{offset}", piece)
            for step, event in (*self._missed(view, now, after=seen), (view.step, now)):
                if event["final"] or _dedup_key(event) != shown:
                    shown = _dedup_key(event)
                    if event["final"] or event["question"]:
                        await self.flushed()
                    yield TaskStep(f"{step}.{offset}" if offset else str(step), event)
            if view.is_ended:
                return
            seen = view.step
            state = view.state
            view = views.get(task_id)
            # The task may have changed while a slow reader held up the generator.
            has_text = pieces and views.preview(task_id, after=offset)
            if (view.step, view.state) == (seen, state) and not has_text:
                await self.wait_changed([task_id])
                view = views.get(task_id)

    def _event(self, view: TaskView) -> TaskEvent:
        """Return an event that describes the task's current state."""
        question = self.question(view)
        progress = ""
        if view.progress and not view.is_ended:
            progress = self.placed(view, status_text(view.progress))
        return {
            "id": view.id.hex(),
            "state": view.state.value,
            "text": question["text"] if question else progress,
            "final": view.is_ended,
            "at_ms": view.updated_ms,
            "task": self.info(view) if view.is_ended else None,
            "question": question,
            "piece": "",
            "offset": 0,
        }

    def _missed(self, view: TaskView, now: TaskEvent, *, after: int) -> list[tuple[int, TaskEvent]]:
        """Return the progress updates that a watcher missed, as (version, event) pairs.

        `after` is the last version of the task that the watcher saw. `now` is the event for the
        current version, and serves as a template for the others.
        """
        return [
            (
                update.step,
                _while_working(now, text=self.placed(view, update.text), at_ms=update.at_ms),
            )
            for update in self.mesh.tasks.views.missed(view, after=after)
        ]


def _while_working(now: TaskEvent, **changes: str | int) -> TaskEvent:
    """Return a copy of the event `now` in the working state, with `changes` applied."""
    working = {"state": TaskState.WORKING.value, "text": "", "final": False}
    return cast(TaskEvent, {**now, **working, "task": None, "question": None, **changes})


def _dedup_key(event: TaskEvent) -> tuple[str, str, str]:
    """Return the fields that are compared to suppress duplicate events."""
    return event["state"], event["text"], event["question"]["id"] if event["question"] else ""
