"""Decide why a consumer's task failed, and learn the size of the next batch from each task.

The right reaction depends on the cause. Halving the batch finds a bad entry, but during an outage
it would only waste money, and could end with a good entry being set aside. An agent's error does
not reveal the cause, because the agent may have turned a failed call into any exception. So the
node watches the task's host calls (`CallReport`), and `_cause` takes the first of these that fits:

    denied     The owner denied a call.
    canceled   The task was canceled.
    budget     The daily budget refused a call.
    outage     A call failed for a reason that can pass, or the agent was not available.
    entry      The agent received its entries and then failed, although none of its calls had a
               problem or was left unanswered. Only this cause can set an entry aside.
    unclear    Anything else. A report is only in memory, so this includes a task that began
               before the node restarted.

`JournalConsumers.fail` turns the cause into suspects and a halt.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from akshi_mesh.features.consumers.reports import reason_of
from akshi_mesh.features.consumers.sizing import UNSIZED, BatchPlan, BatchSizer, Supply
from akshi_mesh.features.schedule.config import ScheduleConfig, agent_of
from sandbox.call_report import MONEY, CallReport
from sync.journal.consumers import Cause, Consumer, JournalConsumers, NextBatch, count_of
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

# After this many tries, the batch itself may be what a server cannot take.
WHOLE_TRIES_MAX: Final = 4
_AGENT_ERRORS: Final = frozenset(
    (
        "guest-error",
        "invalid-input",
        "rejected",
        "trapped",
        "out-of-fuel",
        "timeout",
        "invalid-result",
    )
)


class _Started(NamedTuple):
    count_entries: int
    is_full: bool
    code: str


@dataclass(eq=False, repr=False)
class BatchOutcomes:
    """Follows each consumer's current task. The caller opens the transactions."""

    consumers: JournalConsumers
    supplies_of: Callable[[str], Mapping[str, Supply]] = lambda _agent: {}
    _reports: dict[str, CallReport] = field(default_factory=dict, init=False)
    _started: dict[str, _Started] = field(default_factory=dict, init=False)
    _sizers: dict[str, BatchSizer] = field(default_factory=dict, init=False)

    def report_of(self, consumer: Consumer) -> CallReport:
        """Return the report on a consumer's current task."""
        if consumer.name not in self._reports:
            self._reports[consumer.name] = CallReport(denials=self.consumers.denials(consumer))
        return self._reports[consumer.name]

    def is_denied(self, consumer: Consumer) -> bool:
        """Return whether a consumer is looking for the entry behind a denied request."""
        report = self.report_of(consumer)
        return bool(consumer.batch and (report.denied or report.denials))

    def forget(self, name: str) -> None:
        for known in (self._reports, self._started, self._sizers):
            known.pop(name, None)

    def money_left(self, consumer: Consumer) -> float:
        budget = self.supplies_of(agent_of(consumer.schedule)).get(MONEY)
        return budget.left if budget else 0

    def plan(self, consumer: Consumer, code: str) -> BatchPlan:
        """Size the next batch, for the agent's code `code`."""
        sizer = self._sizer(consumer)
        if code and sizer.code not in ("", code):
            # Estimates describe only the code that was measured.
            sizer = self._sizers[consumer.name] = BatchSizer()
        sizer.code = code or sizer.code
        supplies = self.supplies_of(agent_of(consumer.schedule))
        backlog = self.consumers.waiting(consumer) if supplies else 0
        return sizer.plan(supplies if backlog else {}, backlog)

    def _sizer(self, consumer: Consumer) -> BatchSizer:
        if consumer.name not in self._sizers:
            self._sizers[consumer.name] = BatchSizer.parse(self.consumers.sizing(consumer) or "{}")
        return self._sizers[consumer.name]

    def begin(self, consumer: Consumer, task_id: bytes, batch: NextBatch, code: str) -> None:
        self.consumers.begin(consumer, task_id, batch.ranges)
        denials = self.consumers.denials(consumer)
        self._reports[consumer.name] = CallReport(is_complete=True, denials=denials)
        self._started[consumer.name] = _Started(count_of(batch.ranges), batch.is_full, code)

    def note_idle(self, consumer: Consumer) -> None:
        """Learn from the last batch of a consumer that has none now, if it has just committed."""
        sizer = self._sizer(consumer)
        if (started := self._started.pop(consumer.name, None)) and sizer.limit != UNSIZED:
            report = self.report_of(consumer)
            sizer.committed(report, started.count_entries, is_full=started.is_full)
            if consumer.changes:
                sizer.changed(report, started.count_entries)
            self.consumers.save_sizing(consumer, str(sizer))

    def fail(
        self,
        consumer: Consumer,
        task: TaskView | None,
        *,
        code: str,
        schedule: ScheduleConfig,
        now_ms: int,
    ) -> tuple[Consumer, bool]:
        """Record that a task did not commit. Also return whether its entry was set aside."""
        report = self.report_of(consumer)
        started = self._started.pop(consumer.name, None)
        consumer = replace(consumer, code=(started and started.code) or code or consumer.code)
        cause = self._cause(consumer, task)
        if cause == "outage" and report.missing_file:
            return self.consumers.wait_for_file(consumer, report.missing_file, now_ms), False
        sizer = self._sizer(consumer)
        sizer.failed(report, count_of(consumer.batch))
        sets_aside = schedule.on_failure == "set-aside"
        is_set_aside = sets_aside and self.consumers.may_set_aside(consumer, cause)
        if is_set_aside:
            failed = self.consumers.set_aside(consumer, why=reason_of(task))
        else:
            failed = self.consumers.fail(
                consumer, cause, denied=report.denied, paid_retries=schedule.paid_retries
            )
        is_costly = consumer.has_spent or failed.failures >= WHOLE_TRIES_MAX
        if is_set_aside or (failed.is_waiting and is_costly):
            sizer.limit = 1  # bad entries come in runs, and one entry is the cheapest probe
        self.consumers.save_sizing(consumer, str(sizer))
        return failed, is_set_aside

    def _cause(self, consumer: Consumer, task: TaskView | None) -> Cause:
        report = self.report_of(consumer)
        error = self.consumers.errors.get(consumer.name)
        if "denied" in report.problems:
            return "denied"
        if task is not None and task.state is TaskState.CANCELED:
            return "canceled"
        if "budget" in report.problems:
            return "budget"
        is_unavailable = error in ("agent-stopped", "busy") or (task is not None and task.never_ran)
        if "outage" in report.problems or is_unavailable:
            return "outage"
        is_clean = report.is_complete and not (report.problems or report.unanswered)
        has_read = consumer.task in self.consumers.received
        return "entry" if is_clean and has_read and error in _AGENT_ERRORS else "unclear"
