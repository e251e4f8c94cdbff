"""Find the calls at the end of a task's log that a fix of its code need not repeat.

A task that pauses on an error forgets them. They are all calls after the last lasting one, and:

- a last step that failed without acting, with its earlier tries and the sleeps between them;
- otherwise, a last call that was refused, or failed without an effect.

Both would only fail again in a replay, although the owner has fixed the code, granted the
permission or started the server. Nothing is forgotten that comes before a call that has acted, or
that a person has answered.
"""

from dataclasses import dataclass
from typing import Final

from sandbox.agents.cleanup import NOTICE
from sandbox.agents.lasting_calls import is_lasting
from sandbox.capabilities.base import Effect
from sandbox.errors import Fault, FaultCode
from sandbox.gate import Answer, Request

_WITHOUT_EFFECT: Final = frozenset(
    {
        FaultCode.CAPABILITY_DENIED,
        FaultCode.NOT_ALLOWED,
        FaultCode.BUDGET_EXCEEDED,
        FaultCode.RATE_LIMITED,
        FaultCode.INVALID,
        FaultCode.UNAVAILABLE,
    }
)
_SLEEPS: Final = ("task.wait", "task.next")
BOOKKEEPING: Final = ("step.", "order.")  # how the names of the SDK's own calls begin


@dataclass(frozen=True, slots=True)
class _Tries:
    """Consecutive tries of the step `name`, whose calls have the numbers `first` to `last`."""

    name: str
    first: int
    last: int = -1


class ReplayTail:
    """Follows the calls and steps of one attempt, including the replayed ones.

    Attributes:
        last: The highest number of a call so far.
    """

    def __init__(self) -> None:
        self.last = -1
        self._unanswered: set[int] = set()
        self._lasting = [-1]
        # Each is the highest number of a lasting call, without those of bookkeeping.
        self._last_call = self._last_request = self._last_refusal = -1
        self._kept = -1  # this call and those before it must never be made again
        self._notice = -1  # the last call that a cancellation has refused
        self._open_steps: dict[int, _Tries] = {}
        self._failed: _Tries | None = None

    def begin_call(self, number: int) -> None:
        self.last = max(self.last, number)
        self._unanswered.add(number)

    def end_call(self, request: Request, answer: Answer, *, has_waited: bool) -> None:
        """Note a call's result. A call that `has_waited`, as for an approval, always lasts."""
        number = request.number
        name = request.function.name
        self._unanswered.discard(number)
        if answer == Fault(FaultCode.CANCELLED, NOTICE.format(number)):
            self._notice = number
        if not (has_waited or is_lasting(request)):
            return
        self._lasting.append(number)
        if name.startswith(BOOKKEEPING) or number == self._notice:
            return
        self._last_call = max(self._last_call, number)
        if name not in _SLEEPS:
            self._last_request = max(self._last_request, number)
        if not _may_make_again(request, answer):
            self.keep(number)
        elif isinstance(answer, Fault):
            self._last_refusal = max(self._last_refusal, number)

    def note_lasting(self, number: int) -> None:
        self._lasting.append(number)

    def keep(self, number: int) -> None:
        self._kept = max(self._kept, number)

    def begin_step(self, step: int, name: str, *, first: int) -> None:
        """Note that a step begins, whose calls have numbers from `first` on."""
        before = self._failed
        is_next_try = before is not None and before.name == name and self._kept < before.first
        if before is not None and is_next_try and self._last_request <= before.last:
            first = min(first, before.first)
        self._open_steps[step] = _Tries(name, first)

    def end_step(self, step: int, *, has_failed: bool) -> bool:
        """Note the end of a step, and return whether it has failed without acting."""
        tries = self._open_steps.pop(step, None)
        if tries is None or not has_failed or self._kept >= tries.first:
            self._failed = None
            return False
        self._failed = _Tries(tries.name, tries.first, self.last)
        return True

    def first_to_make_again(self) -> int | None:
        """Return the number at which the last step or call begins, if it may run again."""
        kept = max(self._kept, *self._unanswered, -1)
        failed = self._failed
        if failed is not None and failed.first > kept and self._last_call <= failed.last:
            first = failed.first
        elif self._last_refusal == self._last_call > kept:
            first = self._last_refusal
        else:
            return None
        # A cleanup makes each call twice, and a fix may change it.
        return min(first, self._notice) if self._notice > kept else first

    def last_lasting(self, *, before: int | None) -> int:
        """Return the number of the last call that a replay in tier 1 must repeat."""
        lasting = (number for number in self._lasting if before is None or number < before)
        return max(*lasting, *self._unanswered, self._kept)


def _may_make_again(request: Request, answer: Answer) -> bool:
    """Return whether a lasting call has changed nothing, and no person has answered it."""
    if isinstance(answer, Fault) and answer.code is not FaultCode.UNKNOWN:
        return answer.code in _WITHOUT_EFFECT
    is_read = request.function.effect is Effect.OUTSIDE and not request.call.is_irreversible
    return is_read or request.function.name in _SLEEPS
