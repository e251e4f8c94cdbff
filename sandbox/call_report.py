"""What the host calls of a consumer's task used, and how they failed.

The consumer sizes its batches by this, and tells a bad entry from an outage. See
docs/spec/consumers.md.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final, Literal

from sandbox.errors import Fault, FaultCode
from sandbox.rules.budget import BUDGET_EXCEEDED, KILL_SWITCH

MONEY: Final = "budget"  # its key in `CallReport.used`; the other keys are capabilities
ANY_CALL: Final = b""  # as a denial, it covers every approval request
_REFUSALS: Final = (
    FaultCode.CAPABILITY_DENIED,
    FaultCode.NOT_ALLOWED,
    FaultCode.INVALID,
    FaultCode.BUDGET_EXCEEDED,  # a limit on one call or task, unless it names the daily budget
)

CallProblem = Literal["denied", "budget", "outage", "unclear"]


@dataclass(slots=True)
class CallReport:
    """The calls of one task, over all of its attempts since the node started.

    Attributes:
        is_complete: No attempt ran before the node started.
        denials: The keys of the calls that the owner has denied for these entries.
        asked: The key of each call that asked for approval, by call number.
        denied: The keys of those that were denied.
        used: The number of calls by capability, and the micro-units of `MONEY`.
        margin: The largest excess of a reservation over its cost, in micro-units.
        has_paid_late: The task paid after it may have changed something outside.
        unanswered: The outside calls that have not returned.
        missing_file: The journal, place and index of a file that had not arrived when it was read.
    """

    is_complete: bool = False
    denials: frozenset[bytes] = frozenset()
    asked: dict[int, bytes] = field(default_factory=dict)
    denied: set[bytes] = field(default_factory=set)
    used: Counter[str] = field(default_factory=Counter)
    margin: int = 0
    has_paid_late: bool = False
    unanswered: set[int] = field(default_factory=set)
    problems: set[CallProblem] = field(default_factory=set)
    missing_file: tuple[str, str, int] | None = None

    def may_ask(self, number: int, *, request: bytes, target: bytes) -> bool:
        """Record a call that needs approval, by two hashes. Return False if it was denied before.

        A request may summarize its batch, and so differ in each part of it. The first request of a
        task therefore stands for all requests to its target.
        """
        self.asked.setdefault(number, target if self.is_complete and not self.asked else request)
        return self.denials.isdisjoint((request, target, ANY_CALL))

    def deny_waiting(self) -> None:
        """Treat the latest approval request as denied."""
        self.denied.add(next(reversed(self.asked.values()), ANY_CALL))
        self.problems.add("denied")

    def note_payment(self, *, reserved: int, spent: int) -> None:
        self.used[MONEY] += spent
        self.margin = max(self.margin, reserved - spent)

    def note_fault(self, number: int, fault: Fault, *, is_local: bool) -> None:
        reason_code = fault.why.partition(":")[0]
        if fault.code is FaultCode.APPROVAL_DENIED:
            self.denied.add(self.asked.get(number, ANY_CALL))
            self.problems.add("denied")
        elif fault.code is FaultCode.BUDGET_EXCEEDED and reason_code == BUDGET_EXCEEDED:
            self.problems.add("budget")
        elif fault.code not in _REFUSALS or reason_code == KILL_SWITCH:
            self.problems.add("outage")
        elif not (is_local and fault.code is FaultCode.INVALID):
            self.problems.add("unclear")

    def note_response(self, response: str) -> None:
        """Record an HTTP response. Its status precedes anything that the server chose."""
        if response[:256].partition('"status":')[2].startswith(("429", "5")):
            self.problems.add("outage")
