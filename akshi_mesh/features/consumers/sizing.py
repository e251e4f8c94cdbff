"""Size a consumer's batches from what earlier ones used of its budget and rate limits. No I/O.

A batch commits as a whole. If the budget or a rate limit runs out halfway, the task fails, and the
money that it has spent is lost. Small batches avoid that, but are wasteful for an agent that makes
one model call however many entries it gets. The node cannot know in advance which kind of agent it
has, so it measures.

A budget or a rate limit is a *supply*. Without any, batches have the full size. Otherwise, the
first batch has one entry, and each committed batch allows `GROWTH` times as many. For each supply,
a `UseEstimate` learns the cost of a single entry, the cost per entry, and whether the use is
*flat*, which means that it hardly grows with the batch. `BatchSizer.plan` then takes the smallest
size that any supply allows, or tells the consumer to wait if a supply cannot cover a batch at all.

Unless its use is flat, money has two more limits, because a bad entry can fail a batch that the
budget covers. A batch risks at most `STAKE` of the daily budget, though that limit always allows
two entries. And it has at most one entry for each `PROVEN_PER_RISKED` entries that have committed
since a paid batch last failed.

The estimates are stored as JSON under their field names, and are dropped when the code changes.
"""

import json
import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Final, NamedTuple, Self

from sandbox.call_report import MONEY, CallReport
from sync.journal.consumers import ENTRIES_MAX

UNSIZED: Final = 0  # as `BatchSizer.limit`: nothing has limited the batches, so nothing is measured
GROWTH: Final = 4
DECAY: Final = 0.9  # of an estimate, per cheaper batch, because the next entries may cost more
STAKE: Final = 0.1  # the share of a day's budget that one failed batch may waste
PROVEN_PER_RISKED: Final = 4  # so that four fifths of the money go into entries that commit
HEADROOM: Final = 3  # how many times its average a batch with sporadic calls may use
STARVED_S: Final = 3_600.0  # a backlog that would take longer justifies a batch that may fail


class Supply(NamedTuple):
    """A budget in micro-units, or a rate limit in calls: `capacity` for each `period_s`."""

    left: float
    capacity: float
    period_s: float


class BatchPlan(NamedTuple):
    """The maximum size of the next batch. If it is 0, the consumer waits for `lacking`."""

    size: int
    lacking: str = ""
    wait_s: float = 0.0


@dataclass(slots=True)
class UseEstimate:
    """What batches have used of one supply.

    Attributes:
        single: The use of a batch with one entry, or 0 if no batch has used any.
        last: The use of the last batch that committed.
        most: The highest use of any batch.
        is_flat: The use hardly grows with the batch. None until that was measured.
    """

    per_entry: float
    single: int = 0
    last: int = 0
    most: int = 0
    is_flat: bool | None = None

    def learn(self, used: int, count: int, *, is_money: bool, is_full: bool) -> None:
        self.last = used
        self.most = max(self.most, used)
        if used and count > 1 and self.single:
            # The price of a prompt varies, whereas calls are counted exactly.
            is_cheap = used <= self.single * math.sqrt(count)
            self.is_flat = is_cheap if is_money else self.most <= self.single
        if used:
            self.single = used if count == 1 else min(used, self.single or used)
        remembered = self.per_entry * DECAY if is_full else self.per_entry
        self.per_entry = used / count if used and self.is_flat else max(used / count, remembered)

    def entries_for(self, amount: float) -> int:
        """Return how many entries `amount` covers."""
        if amount < self.single:
            return 0
        if amount >= self.per_entry * ENTRIES_MAX:
            return ENTRIES_MAX
        if amount >= self.last:
            return max(1, int(amount / self.per_entry))
        # A smaller batch than the last one still has the whole fixed cost.
        return 1 + int((amount - self.single) / self.per_entry)

    @property
    def is_sporadic(self) -> bool:
        """Whether only some entries make a call, so that a batch may need far more than usual."""
        return self.per_entry < 1 and self.is_flat is False

    def calls_needed(self, rate: Supply, count: int) -> float:
        """Return how many calls must be left before a batch of up to `count` entries starts."""
        if self.is_sporadic:
            wanted = min(rate.capacity / 2, HEADROOM * self.per_entry * (count - 1))
        else:  # calls for a second entry let a flat use show
            wanted = self.single + min(self.single, self.per_entry) if count > 1 else 0
        return min(rate.capacity, max(self.single, wanted))

    def entries_within(self, rate: Supply) -> int:
        fitting = self.entries_for(rate.left)
        if self.is_sporadic and HEADROOM * self.per_entry * fitting > rate.left:
            return int(rate.left / HEADROOM / self.per_entry)
        return fitting


@dataclass(slots=True)
class BatchSizer:
    """The cost estimates for one version of its agent's code.

    Attributes:
        limit: The size to which batches have grown, or `UNSIZED`.
        count: The size of the last batch that committed.
        streak: How many entries have committed since a paid batch failed.
        margin: See `CallReport`.
        has_changed: A task has changed something outside.
        pays_first: The agent pays for an entry before such a change. None until that was seen.
    """

    code: str = ""
    limit: int = UNSIZED
    count: int = 1
    streak: int = 0
    margin: int = 0
    has_changed: bool = False
    pays_first: bool | None = None
    estimates: dict[str, UseEstimate] = field(default_factory=dict)

    @classmethod
    def parse(cls, text: str) -> Self:
        fields = json.loads(text)
        estimates = {
            name: UseEstimate(**value) for name, value in fields.pop("estimates", {}).items()
        }
        return cls(**fields, estimates=estimates)

    def __str__(self) -> str:
        return json.dumps(asdict(self))

    def committed(self, report: CallReport, count: int, *, is_full: bool) -> None:
        self.limit = min(ENTRIES_MAX, max(self.limit, GROWTH * count))
        self.count = count
        self.streak += count
        self.margin = report.margin if report.used[MONEY] else self.margin
        for name, estimate in self.estimates.items():
            estimate.learn(report.used[name], count, is_money=name == MONEY, is_full=is_full)

    def changed(self, report: CallReport, count: int) -> None:
        """Learn from a committed batch that changed something outside."""
        self.has_changed = True
        is_conclusive = count == 1 or not report.has_paid_late  # or a later entry may have paid
        if report.used[MONEY] and is_conclusive and self.pays_first is not False:
            self.pays_first = not report.has_paid_late

    def failed(self, report: CallReport, count: int) -> None:
        """Learn from a batch that would have used at least what `report` says."""
        if report.used[MONEY]:
            self.streak = 0
        for name, estimate in self.estimates.items():
            used = report.used[name]
            estimate.per_entry = max(estimate.per_entry, used / count)
            estimate.most = max(estimate.most, used)
            if count > 1 and used > estimate.single * math.sqrt(count):
                estimate.is_flat = False

    def plan(self, supplies: Mapping[str, Supply], backlog: int) -> BatchPlan:
        """Size the next batch, given what is left of each supply and how many entries wait."""
        if supplies and self.limit == UNSIZED:
            self.limit = 1
        size = ENTRIES_MAX if self.limit == UNSIZED else self.limit
        for name, supply in supplies.items():
            if name == MONEY:
                estimate = self.estimates.setdefault(name, UseEstimate(per_entry=0))
                needed = self._money_needed(supply)
                fitting = self._affordable(supply)
            else:
                estimate = self.estimates.setdefault(name, UseEstimate(per_entry=1))
                needed = estimate.calls_needed(supply, min(size, backlog))
                fitting = estimate.entries_within(supply)
            if supply.left < needed:
                wait_s = (needed - supply.left) / supply.capacity * supply.period_s
                return BatchPlan(0, name, wait_s)
            # If the supply covers only one entry, only a trial can show that two cost no more.
            covers_one = estimate.most <= supply.capacity < 2 * estimate.single
            needs_trial = estimate.is_flat is None and backlog * supply.period_s > STARVED_S
            if covers_one and (estimate.is_flat or needs_trial):
                fitting = 2 * self.count
            size = min(size, max(1, fitting))
        return BatchPlan(size)

    def _money_needed(self, budget: Supply) -> float:
        """Return how much of the budget must be left before a batch starts."""
        single = self.estimates[MONEY].single
        # The entries may be free, or the agent may cope without money, so let it try if that
        # cannot interrupt its outside changes.
        if self.pays_first or not (self.has_changed and single):
            return 0
        return min(budget.capacity, single + min(self.margin, STAKE * budget.capacity))

    def _affordable(self, budget: Supply) -> int:
        """Return how many entries the budget allows. `plan` raises a result of 0 to 1."""
        estimate = self.estimates[MONEY]
        if budget.left < estimate.single and not estimate.last:  # there is nothing left to waste
            return 1 if self.has_changed else ENTRIES_MAX
        if estimate.is_flat:
            return estimate.entries_for(min(budget.left, max(budget.left / 2, 2 * estimate.last)))
        fitting = estimate.entries_for(max(0, budget.left - min(self.margin, budget.capacity / 2)))
        if not estimate.most:
            return fitting
        if estimate.is_flat is None and estimate.last:  # two entries show whether the cost grows
            return min(fitting, 2)
        staked = max(2, estimate.entries_for(STAKE * budget.capacity))
        return min(fitting, staked, self.streak // PROVEN_PER_RISKED)
