"""The steps of one attempt of a Python agent in tier 2. Spec: docs/spec/runner.md#steps.

The replay log of a task that has finished `read`, and is in the middle of `book`:

    0  step.begin read   the outcome, written by call 3     a replay skips the step's body
    1  (emptied)         was the retry mark of its SQL
    2  (emptied)         was a GET
    3  step.end          never matched
    4  step.begin book   {"step": 4}                        a replay runs the body again,
    5  the retry mark                                       but this fails the task first

One transaction stores an outcome, empties the step's calls and removes the retry mark. So the log
never has a statement that is neither marked nor covered by an outcome. The relay cannot tell which
open step wrote a byte, so only the last open step removes the mark.
"""

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Final

import trio

from sandbox.agents.step_tries import TOO_LATE, StepTries, StepTry
from sandbox.capabilities.base import TryEnding, TryTerms
from sandbox.capabilities.durable_steps import RAISED
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.gate import Answer, Request
from sandbox.runtimes.base import STEP_HASH_PREFIX

if TYPE_CHECKING:
    from sandbox.agents.postgres_access import TaskPostgres
    from sandbox.agents.task_context import TaskContext

SETTLE_S: Final = 2.0  # a driver's goodbye, or a server's close, can trail the end of its step
SETTLE_POLL_S: Final = 0.005
NAMED_MAX: Final = 16  # steps that a failure names
_CUT: Final = (
    "a database connection of the step {} ended before the server's answer, so the outcome of its "
    "statements is unknown"
)
_OPEN: Final = (
    "the step {} left a database transaction open, which was rolled back; commit or roll back "
    "before the step returns"
)


@dataclass(slots=True)
class _OpenStep:
    """A step whose body is running, and what the task had before it began."""

    name: str
    subtasks_before: int
    files_before: frozenset[tuple[str, str, int]]
    cuts_before: int
    this_try: StepTry
    calls: list[int] = field(default_factory=list)


class TaskSteps:
    """Implements `StepRecorder` and `StepsPort`.

    Attributes:
        is_process_shared: A step runs beside other tasks, so no SQL is known to be its own.
        marks: The numbers of the retry marks that this attempt has made, and not removed.
        postgres: Set if the task's process has databases.
    """

    def __init__(self, context: TaskContext) -> None:
        self.is_process_shared = False
        self.marks: set[int] = set()
        self.postgres: TaskPostgres | None = None
        self.tries = StepTries(context)
        self._context = context
        self._begun: set[int] = set()
        self._has_exited = False
        self._open: dict[int, _OpenStep] = {}
        self._ended: dict[str, None] = {}  # an ordered set of names

    @property
    def open(self) -> Collection[int]:
        return self._open.keys()

    @property
    def earlier_order(self) -> list[str]:
        return self._context.answers.order

    @property
    def has_begun(self) -> bool:
        """Whether this attempt has begun a step, or got the stored outcome of one."""
        return bool(self._begun)

    @property
    def has_skipped(self) -> bool:
        """Whether an earlier attempt began a step that this one has not reached."""
        context = self._context
        if not (context.agent.uses_runner and context.is_native):
            return False
        return any(
            digest and digest.startswith(STEP_HASH_PREFIX) and number not in self._begun
            for number, digest in context.answers.earlier_calls().items()
        )

    @property
    def has_crashed(self) -> bool:
        """Whether the process of a task with steps has exited before it reported an outcome."""
        return self._has_exited and (self.has_begun or self.has_skipped)

    @property
    def has_exited(self) -> bool:
        """Like `has_crashed`, but also for a task without steps."""
        return self._has_exited

    def note_exit(self) -> None:
        self._has_exited = True

    def add_call(self, step: int, number: int) -> None:
        if step in self._open:
            self._open[step].calls.append(number)

    def has_call(self, number: int) -> bool:
        """Return whether an open step has made the call `number`."""
        return self.step_of(number) is not None

    def step_of(self, number: int) -> int | None:
        """Return the open step that has made the call `number`, or None."""
        makers = (at for at, step in self._open.items() if number in reversed(step.calls))
        return next(makers, None)

    def note_refused(self, number: int) -> None:
        """Count a `step.begin` that a cancellation has refused as reached."""
        self._begun.add(number)

    def _try_of(self, number: int) -> StepTry | None:
        step = self.step_of(number)
        return None if step is None else self._open[step].this_try

    def open_tries(self) -> list[StepTry]:
        return [step.this_try for step in self._open.values()]

    def note_answer(self, request: Request, answer: Answer) -> None:
        self.tries.note_answer(self._try_of(request.number), request, answer)

    def late_refusal(self, request: Request) -> Fault | None:
        """Return a fault if `request` could repeat an action after its step's time for that."""
        if not request.call.is_irreversible:
            return None
        call = self._context.calls.get(request.number)
        if call is not None and call.not_after_ms:  # tier 1 names the time, but not the try
            return TOO_LATE if call.wall_ms() > call.not_after_ms else None
        this = self._try_of(request.number) if self._open else None
        return TOO_LATE if this and self.tries.is_late(this, is_sql=False) else None

    def forget_tries(self, staged: Sequence[str], unknown_count: int) -> None:
        self.tries.forget(staged, unknown_count)

    def begin(self, number: int, name: str, answer: str, terms: TryTerms) -> None:
        context = self._context
        self._begun.add(number)
        stored = json.loads(answer)
        this_try = self.tries.begin(number, terms, stored)
        context.tail.begin_step(number, name, first=number)
        if "outcome" not in stored:
            cuts = self.postgres.cuts if self.postgres else 0
            self._open[number] = _OpenStep(
                name, len(context.sent), frozenset(context.opened_files), cuts, this_try
            )
            return
        # The step's calls are not replayed, so restore what they would have told the attempt.
        if not context.tail.end_step(number, has_failed=stored.get("may_run_again", False)):
            context.tail.keep(stored.get("last_call") or max(context.answers.earlier_calls()))
        if not stored.get("never_connected"):
            self.note_ran(name)
        context.sent.update(stored["subtasks"])
        context.seen_questions.update(stored["questions"])
        context.opened_files.update(map(tuple, stored["files"]))

    async def settle(self, number: int, ending: TryEnding) -> None:
        step = self._step(number)
        postgres = self.postgres
        if postgres is None:
            return
        is_left_open = False
        if self._owns_connections():
            with trio.move_on_after(SETTLE_S):
                while postgres.is_busy:  # noqa: ASYNC110 - rare and brief
                    await trio.sleep(SETTLE_POLL_S)
            is_left_open = postgres.is_busy and self._owns_connections()
        if is_left_open:  # or the next task could commit that transaction
            postgres.abort_busy()
        if postgres.cuts > step.cuts_before:
            # The step stays open, which keeps the mark. A repeatable one can still end as failed.
            step.this_try.is_cut = True
            if ending is TryEnding.RETURNED or not postgres.excuse_cuts(after=step.cuts_before):
                raise ActFailed(FaultCode.UNKNOWN, _CUT.format(step.name))
        if is_left_open:
            postgres.keeps_mark = True  # it may have committed earlier statements
            self._open.pop(number, None)
            self.note_ran(step.name)
            raise ActFailed(FaultCode.INVALID, _OPEN.format(step.name))

    def _owns_connections(self) -> bool:
        """Return whether a busy connection can only be that of the one open step."""
        assert self.postgres is not None
        return len(self._open) == 1 and not (self.is_process_shared or self.postgres.used_outside)

    def finish(self, number: int, outcome: str, ending: TryEnding) -> str:
        step = self._step(number)
        postgres = self.postgres
        marks: Collection[int] = ()
        if postgres is not None:
            postgres.store_doubt(is_last=self._owns_connections())
            marks = postgres.removable_marks() if self._owns_connections() else ()
        verdict = self.tries.finish(step.this_try, ending, step.calls)
        self._store(number, outcome, marks, verdict)
        # If the commit fails after all, the stored mark stays, which errs on the safe side.
        del self._open[number]
        if not verdict.get("never_connected"):
            self.note_ran(step.name)
        if postgres is not None and marks:
            self.marks.difference_update(marks)
            postgres.forget_marks()
        return json.dumps(verdict or None)

    def abandon(self, number: int) -> None:
        this_try = self._step(number).this_try
        is_marked = self.marks or this_try.is_marked
        if is_marked or (self.postgres is not None and self.postgres.is_busy):
            # Its thread may go on with its SQL. So the step stays open, which keeps the mark.
            self._store(number, "", (), {})
        else:
            self.finish(number, "", TryEnding.FAILED)

    def _store(
        self, number: int, outcome: str, marks: Collection[int], verdict: dict[str, object]
    ) -> None:
        context = self._context
        step = self._step(number)
        has_failed = outcome.startswith(RAISED) and not step.this_try.has_sent_sql
        may_run_again = context.tail.end_step(number, has_failed=has_failed)  # after a pause
        if not may_run_again:
            context.tail.keep(context.tail.last)
        stored = {
            "outcome": outcome,
            "may_run_again": may_run_again,
            "last_call": context.tail.last,
            **verdict,
            "subtasks": dict(islice(context.sent.items(), step.subtasks_before, None)),
            "questions": context.seen_questions,
            "files": sorted(context.opened_files - step.files_before),
        }
        text = json.dumps(stored, ensure_ascii=False)
        context.answers.finish_step(number, text, [*step.calls, *marks])

    def _step(self, number: int) -> _OpenStep:
        if number not in self._open:
            raise ActFailed(FaultCode.INVALID, f"step {number} is not running")
        return self._open[number]

    def require_may_decide(self) -> None:
        """Raise ActFailed if the task could not survive a long wait for a person."""
        if self.postgres is not None and (name := self.postgres.used_outside):
            why = (
                f"the task has used postgres:{name} outside a step, so it could not run again "
                "after the wait; move those statements into akshi.step"
            )
            raise ActFailed(FaultCode.INVALID, why)

    def note_ran(self, name: str) -> None:
        """Store that a step has run, for the reason of a failure or cancellation, in either tier.

        Neither undoes the step, and either may come while the task has no attempt.
        """
        if name in self._ended or len(self._ended) > NAMED_MAX:
            return
        self._ended[name] = None
        names = list(self._ended)
        if len(names) > NAMED_MAX:
            names[NAMED_MAX:] = ["others"]
        if (port := self._context.ports.steps) is not None:
            note = f"; steps that ran, and were not undone: {', '.join(names)}"
            with suppress(PortRefused):  # the audit log has them too
                port.keep_note(self._context.task, note)
