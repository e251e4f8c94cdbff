"""Report on work that nobody is watching: scheduled runs, and failures that nobody has seen.

A schedule notifies when it starts to fail and when it recovers. The last delivered outcome is
stored, so a restart neither repeats a notification nor loses that of the latest run.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from akshi_mesh.context.providers.agents import ScheduledRuns
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.features.notify.message import NotifyEvent
from akshi_mesh.features.notify.tasks import WATCHED_MAX, TaskEventPoller, is_long
from sync.errors import UnknownTask
from sync.storage.database import Database
from sync.tasks.messages import artifact_parts, joined_text
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

REPEAT_MS: Final = 3_600_000  # the same failure is reported again after this long without it
AGENTS_MAX: Final = 256  # whose last failure is remembered


class _Outcome(NamedTuple):
    task_id: bytes = b""
    has_failed: bool = False


@dataclass(eq=False)
class UnattendedPoller:
    """Detects the results of scheduled tasks, and task failures that nobody has seen.

    Call `reset` before the first `poll`.

    Attributes:
        schedules: returns each schedule's recent tasks.
        is_seen: returns whether a command, page or program has fetched a task's failure.
    """

    database: Database
    tasks: TaskEventPoller
    schedules: Callable[[], Sequence[ScheduledRuns]]
    is_seen: Callable[[bytes], bool]
    _outcomes: dict[str, _Outcome] = field(default_factory=dict, init=False)  # by schedule
    _scheduled: dict[bytes, str | None] = field(default_factory=dict, init=False)  # `notify` values
    _cursor: tuple[int, int] | None = field(default=None, init=False)
    _open: Sequence[bytes] = field(default=(), init=False)
    _failed: list[TaskView] = field(default_factory=list, init=False)  # found by the previous poll
    _last_failures: dict[tuple[bytes, str], TaskView] = field(default_factory=dict, init=False)

    def reset(self) -> None:
        """Discard the polling state, and reload each schedule's last reported outcome from disk."""
        rows = self.database.rows("SELECT schedule, task, has_failed FROM notified_runs")
        self._outcomes = {name: _Outcome(task_id, bool(failed)) for name, task_id, failed in rows}
        self._cursor = None
        self._open = ()
        self._failed = []
        self._last_failures.clear()

    def poll(self, config: NotifyConfig) -> Iterator[NotifyEvent]:
        """Yield the events since the last poll."""
        reports_failures = "failure" in config.events
        schedules = self.schedules()
        self._scheduled = {task: runs.notify for runs in schedules for task in runs.task_ids}
        for runs in schedules:
            when = runs.notify or ("failure" if reports_failures else "never")
            if when != "never" and (event := self._poll_schedule(runs, details=config.details)):
                yield event
        if reports_failures:
            yield from self._poll_tasks(config)
        for removed in self._outcomes.keys() - {runs.schedule for runs in schedules}:
            with self.database.transaction():
                self.database.execute("DELETE FROM notified_runs WHERE schedule = ?", (removed,))
            del self._outcomes[removed]

    def covers(self, task_id: bytes) -> bool:
        """Return whether to skip the usual "long task finished" notification for a task.

        It is skipped if the task's schedule has its own `notify` setting, or already reports the
        task's failure.
        """
        is_tracked_failure = _Outcome(task_id, has_failed=True) in self._outcomes.values()
        return is_tracked_failure or self._scheduled.get(task_id) is not None

    def has_own_setting(self, event: NotifyEvent) -> bool:
        """Return whether `event` is about a schedule that has its own `notify` setting."""
        return self._scheduled.get(bytes.fromhex(event.id)) is not None

    def delivered(self, events: Iterable[NotifyEvent]) -> None:
        """Record that the owner has been notified of `events`."""
        with self.database.transaction():
            for event in events:
                if event.schedule in self._outcomes:
                    row = (event.schedule, bytes.fromhex(event.id), event.kind == "failure")
                    self.database.execute("REPLACE INTO notified_runs VALUES (?, ?, ?)", row)

    def _poll_schedule(self, runs: ScheduledRuns, *, details: bool) -> NotifyEvent | None:
        before = self._outcomes.get(runs.schedule, _Outcome())
        new_ids = runs.task_ids
        if before.task_id in new_ids:
            new_ids = new_ids[: new_ids.index(before.task_id)]
        view = next(self._finished(new_ids), None)
        if view is None:
            return None
        has_failed = view.state is not TaskState.COMPLETED
        self._outcomes[runs.schedule] = _Outcome(view.id, has_failed)
        if has_failed == before.has_failed and (has_failed or runs.notify != "always"):
            return None
        if has_failed:
            event = self._failure(view, "could not finish the scheduled task", details=details)
        else:
            what = "has recovered, and finished" if before.has_failed else "has finished"
            event = self.tasks.titled("end", view, f"{what} the scheduled task", details=details)
            if details and (answer := joined_text(artifact_parts(json.loads(view.result or "{}")))):
                event = replace(event, parts=(("answer", answer),), is_private=True)
        return replace(event, schedule=runs.schedule)

    def _poll_tasks(self, config: NotifyConfig) -> Iterator[NotifyEvent]:
        # A failure waits for one poll, so that a waiting command has time to fetch it.
        failed = self._failed
        self._failed = []
        for view in failed:
            is_reported = "end" in config.events and is_long(view, config.long_task_secs)
            if is_reported or self.is_seen(view.id) or self.tasks.is_git_request(view):
                continue
            if self._note_failure(view):
                yield self._failure(view, "could not finish", details=config.details)
        devices = self.tasks.devices()
        new_ids, self._cursor = self.tasks.views.lists.new_of_owner(devices, self._cursor)
        candidates = dict.fromkeys((*self._open, *new_ids[-WATCHED_MAX:]))
        self._open = self.tasks.views.lists.open_of_owner(devices, limit=WATCHED_MAX)
        skipped = {*self._open, *self._scheduled}
        for view in self._finished(task_id for task_id in candidates if task_id not in skipped):
            if view.state is TaskState.COMPLETED:
                self._last_failures.pop((view.peer, view.agent), None)
            else:
                self._failed.append(view)

    def _note_failure(self, view: TaskView) -> bool:
        """Record a task's failure, and return whether to notify the owner about it.

        Return False if the agent's previous failure was recent and had the same title or reason.
        """
        last = self._last_failures.pop((view.peer, view.agent), None)
        self._last_failures[view.peer, view.agent] = view._replace(result=None, progress=None)
        if len(self._last_failures) > AGENTS_MAX:
            del self._last_failures[next(iter(self._last_failures))]
        if last is None or view.created_ms - last.created_ms > REPEAT_MS:
            return True
        return view.title != last.title and view.reason != last.reason

    def _finished(self, task_ids: Iterable[bytes]) -> Iterator[TaskView]:
        """Yield the tasks that have succeeded or failed. A cancellation is neither."""
        for task_id in task_ids:
            with suppress(UnknownTask):  # it was deleted
                view = self.tasks.views.get(task_id)
                if view.is_ended and view.state is not TaskState.CANCELED:
                    yield view

    def _failure(self, view: TaskView, what: str, *, details: bool) -> NotifyEvent:
        # The agent can choose the reason, so it is a possible exfiltration channel.
        is_private = self.tasks.may_be_private(view)
        reason = f": {view.reason}" if view.reason and (details or not is_private) else ""
        event = self.tasks.titled("failure", view, what, details=details)
        public = self.tasks.titled("failure", view, what, details=False).sentence
        return replace(
            event,
            sentence=event.sentence + reason,
            is_private=event.is_private or (is_private and details),
            public=public if is_private else public + reason,
        )
