"""Judge whether a failed try of a step is safe to repeat, and drop what it leaves behind.

The SDK runs the loop, and each try is a step of its own (`task_steps.py`). It says whether it wants
another try, and the node says whether the calls and the SQL of this one allow that:

    an ordinary step    could not connect, and has done nothing that lasts
    a repeatable step   has done anything, unless the node or a person has refused some of it

A repeatable step gets no retry mark, so a crash does not fail its task. Its SQL is a doubt instead,
under the number of the step's begin. The doubts of its failed tries stay until one succeeds.

In tier 1, the node does not know which step makes a call. The SDK judges the try there, and names
the leftovers in `forget`. Spec: docs/spec/runner.md#tries.
"""

import hashlib
from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from identity.trust import Capability
from sandbox.agents.lasting_calls import STAGED_WRITES, is_lasting
from sandbox.capabilities.base import Effect, TryEnding, TryTerms
from sandbox.errors import Fault, FaultCode
from sandbox.gate import Answer, Request
from sandbox.runtimes.base import DATABASE_MARK, RETRY_MARK
from sandbox.runtimes.postgres_port import ConnectionFailures

if TYPE_CHECKING:
    from sandbox.agents.task_context import TaskContext

TOO_LATE: Final = Fault(FaultCode.NOT_ALLOWED, "not sent: the step's time for repeats has ended")
_PASSING: Final = (FaultCode.UNAVAILABLE, FaultCode.UNKNOWN, FaultCode.RATE_LIMITED)


@dataclass(slots=True)
class StepTry:
    """One open try in tier 2.

    Attributes:
        first_ms: When the first try of a repeatable step began.
        is_resumed: An earlier attempt has begun this try, and may have sent SQL.
        failures_before: That of the process's connections, when the try began.
        strays_before: `StepTries._strays`, when the try began.
        harmless: The number of its calls that have ended without a lasting effect.
        has_changed: One of its irreversible calls has got an answer.
        has_missed: A request could not be sent.
        is_marked: The doubt about its SQL is on disk.
        doubts: The numbers of its irreversible calls that have no known outcome.
        staged: The numbers of its calls that have written to a journal.
    """

    number: int
    terms: TryTerms
    first_ms: int
    is_resumed: bool
    failures_before: ConnectionFailures
    strays_before: int
    harmless: int = 0
    has_changed: bool = False
    has_missed: bool = False
    is_refused: bool = False
    has_sent_sql: bool = False
    is_marked: bool = False
    is_cut: bool = False
    doubts: list[int] = field(default_factory=list)
    staged: list[int] = field(default_factory=list)


class StepTries:
    """What one attempt knows about the tries of its steps."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._memory = context.ports.memory
        # By series, for repeatable steps.
        self._first_ms: dict[str, int] = {}
        self._doubts = defaultdict[str, list[int]](list)
        # For tier 1, the numbers of the staged writes by their results' hashes, and of the calls
        # that have failed as `unknown`.
        self._staged = defaultdict[str, list[int]](list)
        self._unknown: list[int] = []
        # A step may leave a request to a child process, or to a thread that its task has started.
        # Such a request names no step, so it counts against each open try.
        self._strays = 0  # irreversible calls outside the steps that may have had an effect
        self._has_unnamed = False  # a request has named no task, and another task may have its call

    def begin(self, number: int, terms: TryTerms, stored: dict[str, Any]) -> StepTry:
        """Begin a try. `stored` is the result of its begin, which may have its outcome."""
        first_ms = 0
        if terms.within_ms:
            began_ms = stored.get("at_ms", 0)  # a cancelled try has none
            first_ms = self._first_ms.setdefault(terms.series, began_ms)
            self._doubts[terms.series] += stored.get("doubts", ())
        is_resumed = number in self._context.answers.earlier_calls()
        return StepTry(number, terms, first_ms, is_resumed, replace(self._failures()), self._strays)

    def _failures(self) -> ConnectionFailures:
        postgres = self._context.steps.postgres
        return ConnectionFailures() if postgres is None else postgres.failures

    def is_late(self, this: StepTry, *, is_sql: bool) -> bool:
        """Return whether the try could repeat an action after the other side has forgotten it.

        The SDK checks the time before each try, but an approval or an outage can delay a running
        one. A replay repeats no call of the same try, but it does repeat its SQL.
        """
        may_repeat = this.terms.index > 0 or (is_sql and self._may_have_sent_before(this))
        if not (this.terms.within_ms and may_repeat):
            return False
        now_ms = self._context.agent_context.host_context.wall_ms()
        return now_ms > this.first_ms + this.terms.within_ms

    def note_answer(self, this: StepTry | None, request: Request, answer: Answer) -> None:
        """Note the result of a call, which the try `this` has made, if the node knows of one."""
        function = request.function
        is_staged = isinstance(answer, str) and function.name in STAGED_WRITES
        code = answer.code if isinstance(answer, Fault) else None
        if this is None:
            if isinstance(answer, str) and is_staged and not self._context.is_native:
                digest = hashlib.sha256(answer.encode()).hexdigest()[:16]
                self._staged[digest].append(request.number)
            elif code is FaultCode.UNKNOWN:
                self._unknown.append(request.number)
            if request.call.is_irreversible and code in (None, FaultCode.UNKNOWN):
                self._strays += 1
            if request.hash.startswith(RETRY_MARK) and not request.hash.startswith(DATABASE_MARK):
                self._has_unnamed = True
            return
        is_request = function.capability is Capability.HTTP_FETCH
        if is_staged:
            this.staged.append(request.number)
        if code not in (None, FaultCode.UNKNOWN) or _is_harmless(request):
            this.harmless += 1
        elif code is FaultCode.UNKNOWN and request.call.is_irreversible:
            this.doubts.append(request.number)
        this.has_changed |= code is None and request.call.is_irreversible
        this.has_missed |= is_request and code is FaultCode.UNAVAILABLE
        this.is_refused |= code is not None and code not in _PASSING

    def finish(self, this: StepTry, ending: TryEnding, calls: Collection[int]) -> dict[str, Any]:
        """In the open transaction, end a try that has made `calls`, and return the verdict."""
        terms = this.terms
        verdict: dict[str, Any] = {"at_ms": this.first_ms} if terms.within_ms else {}
        if ending is TryEnding.RETURNED:
            own = [this.number] if terms.within_ms else []
            self._clear([*own, *self._doubts.pop(terms.series, ())])
            return verdict
        never_connected = self._never_connected(this, calls)
        is_refused = this.is_refused or self._failures().refusals > this.failures_before.refusals
        is_safe = bool(terms.within_ms or never_connected) and not is_refused
        is_repeated = ending is TryEnding.AGAIN and is_safe
        if is_repeated and this.staged:
            self._memory.drop_staged(self._context.task.id, this.staged)
        if terms.within_ms:
            doubts = self._store_doubts(this, calls)
            self._doubts[terms.series] += doubts
            has_changed = this.has_changed or this.has_sent_sql
            verdict |= {"doubts": doubts, "in_doubt": bool(doubts), "has_changed": has_changed}
        return verdict | {"again": is_repeated, "never_connected": never_connected}

    def _never_connected(self, this: StepTry, calls: Collection[int]) -> bool:
        if this.has_sent_sql or this.harmless < len(calls) or self._may_have_sent_before(this):
            return False
        if self._may_have_strayed(this):
            return False
        failures = self._failures()
        has_failed_login = failures.failed_logins > this.failures_before.failed_logins
        return this.has_missed or has_failed_login or failures.take_lost()

    def _may_have_strayed(self, this: StepTry) -> bool:
        """Return whether the try may have acted through a call that does not name its step."""
        context = self._context
        is_under_way = any(
            call.request.call.is_irreversible and not context.steps.has_call(number)
            for number, call in context.calls.items()
        )
        return is_under_way or self._has_unnamed or self._strays > this.strays_before

    def _may_have_sent_before(self, this: StepTry) -> bool:
        """Return whether an earlier attempt may have sent SQL in this try, without a retry mark."""
        context = self._context
        if not this.is_resumed or context.steps.postgres is None:
            return False
        if this.terms.within_ms and self._memory.has_doubt(context.task.id, this.number):
            return True
        return any(grant.retry for grant in context.agent.postgres)

    def _store_doubts(self, this: StepTry, calls: Collection[int]) -> list[int]:
        """Store whether a failed try's SQL is in doubt, and return all of its doubts."""
        context = self._context
        running = (context.calls[number] for number in calls if number in context.calls)
        doubts = this.doubts + [
            call.number for call in running if call.request.call.is_irreversible
        ]
        if (postgres := context.steps.postgres) is not None:
            is_unanswered = this.is_cut or (this.has_sent_sql and postgres.is_busy)
            is_in_doubt = is_unanswered or self._may_have_sent_before(this)
            self._memory.set_in_doubt(context.task.id, this.number, is_in_doubt=is_in_doubt)
            if is_in_doubt:
                doubts.append(this.number)
        return doubts

    def forget(self, staged: Sequence[str], unknown_count: int) -> None:
        """In the open transaction, drop what the failed tries of a tier 1 agent have left.

        `staged` has the hashes of the results of the writes to drop. A fault does not identify its
        call, so `unknown_count` counts all the `unknown` faults that a later try has made good. The
        doubts are cleared once that accounts for every such fault of the task.
        """
        numbers = [self._staged[digest].pop() for digest in staged if self._staged.get(digest)]
        if numbers:
            self._memory.drop_staged(self._context.task.id, numbers)
        if unknown_count >= len(self._unknown):
            self._clear(self._unknown)

    def _clear(self, doubts: Sequence[int]) -> None:
        for number in doubts:
            self._memory.set_in_doubt(self._context.task.id, number, is_in_doubt=False)


def _is_harmless(request: Request) -> bool:
    """Return whether a call that has succeeded may be made again, at no cost."""
    function = request.function
    if function.capability is Capability.HTTP_FETCH and function.effect is Effect.OUTSIDE:
        return not request.call.is_irreversible
    return function.name == "task.wait" or not is_lasting(request)
