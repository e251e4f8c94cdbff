"""Agent budgets: amounts, spending limits, reservations, and the check that refuses a payment.

Amounts are integer micro-units of one currency. Currencies are never mixed or converted, so an
amount in a different currency than the limit is refused. The checks run in this order:

    kill switch -> policy -> rail -> currency -> per action -> daily: agent, originator, node

Reserved money counts as spent. A reservation lasts from before the action until its outcome is
known:

    reserved ── commit ───▶ committed   the actual cost counts
        ├────── release ──▶ released    nothing was paid, so nothing counts
        └────── lose ─────▶ unknown     after a crash or lost response; counts permanently

`commit` and `release` return the change in the day's total. Only the first release refunds the
money, and an unknown outcome never does.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, Self, assert_never

from sandbox.errors import FaultCode, MalformedInput

MICRO = 1_000_000  # micro-units in one currency unit
# The largest integer that every JSON parser represents exactly: about nine billion currency units.
MICRO_MAX = 2**53 - 1
RAILS_MAX = 16
RAIL_CHARS_MAX = 32
PAYEE_CHARS_MAX = 2_048  # fits a Lightning invoice with its hints
# Inference is billed by the provider that the operator configured, so it needs no rail.
INFERENCE = "inference"
LEDGER = "ledger"

# Plain digits only: no sign, exponent or separator, which int() would accept.
_MONEY = re.compile(r"([0-9]{1,16})(?:\.([0-9]{1,6}))?([A-Z]{3,8})")
# A comma before exactly three digits could be a thousands separator, so it is not accepted.
_WRITTEN = re.compile(r"([0-9]+)(?:\.([0-9]+)|,([0-9]{1,2}|[0-9]{4,}))?[ \u00a0\u202f]?([A-Z]+)")
_CURRENCY = re.compile(r"[A-Z]{3,8}")
_RAIL = re.compile(r"[a-z0-9][a-z0-9_-]*")
_CURRENCY_WORDS = {
    **{"EURO": "EUR", "DOLLAR": "USD", "USDOLLAR": "USD", "POUND": "GBP", "FRANC": "CHF"},
    **{"YEN": "JPY", "YUAN": "CNY", "RMB": "CNY", "RUPEE": "INR"},
}

NO_BUDGET: Final = "no_budget_configured"
BUDGET_EXCEEDED: Final = "budget_exceeded"
PER_ACTION: Final = "per_action_limit_exceeded"
RAIL_NOT_ALLOWED: Final = "rail_not_allowed"
KILL_SWITCH: Final = "kill_switch"
REASONS: Final = (NO_BUDGET, BUDGET_EXCEEDED, PER_ACTION, RAIL_NOT_ALLOWED, KILL_SWITCH)

Refusal = tuple[FaultCode, str]


@dataclass(frozen=True, slots=True, order=True)
class Money:
    """A non-negative amount of one currency.

    >>> Money.parse("2.5EUR")
    Money(micro=2500000, currency='EUR')
    >>> str(Money(500_000, "EUR"))
    '0.50EUR'
    """

    micro: int
    currency: str

    def __post_init__(self) -> None:
        # `bool` is a subclass of `int`, so compare the exact type.
        if type(self.micro) is not int or not 0 <= self.micro <= MICRO_MAX:
            raise MalformedInput(
                f"expected 0 to {MICRO_MAX} micro-units", what="money", text=repr(self.micro)
            )
        if type(self.currency) is not str or not _CURRENCY.fullmatch(self.currency):
            raise MalformedInput(
                "a currency must be 3 to 8 capital letters", what="money", text=repr(self.currency)
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an amount such as `2.00EUR`, with at most six decimals and no space.

        Raises:
            MalformedInput: The format is wrong, or the amount exceeds MICRO_MAX.
        """
        match = _MONEY.fullmatch(text)
        if match is None:
            raise MalformedInput("expected an amount such as 2.00EUR", what="money", text=text)
        whole = match[1]
        fraction = match[2] or ""
        currency = match[3]
        return cls(int(whole) * MICRO + int(fraction.ljust(6, "0")), currency)

    @classmethod
    def parse_written(cls, text: str) -> Self:
        """Like `parse`, but also accept a decimal comma and a space before the currency.

        >>> Money.parse_written("2,50 EUR")
        Money(micro=2500000, currency='EUR')
        """
        match = _WRITTEN.fullmatch(text)
        if match is None:
            return cls.parse(text)
        fraction = match[2] or match[3]
        return cls.parse(f"{match[1]}{f'.{fraction}' if fraction else ''}{match[4]}")

    def __str__(self) -> str:
        whole, fraction = divmod(self.micro, MICRO)
        return f"{whole}.{f'{fraction:06}'.rstrip('0').ljust(2, '0')}{self.currency}"


def currency_warning(amount: str) -> str | None:
    """Warn if `amount` names a currency by a word instead of its code.

    Any name is a valid currency, but amounts are only compared within one.

    >>> currency_warning("2.00EURO/day")
    'EURO is a currency of its own, unrelated to EUR; did you mean EUR?'
    """
    written = _CURRENCY.search(amount)
    if written is None or not (code := _CURRENCY_WORDS.get(written[0].removesuffix("S"))):
        return None
    return f"{written[0]} is a currency of its own, unrelated to {code}; did you mean {code}?"


def check_rail(name: str) -> str:
    """Return `name` if it is a valid payment rail name, or raise MalformedInput."""
    if len(name) > RAIL_CHARS_MAX or not _RAIL.fullmatch(name):
        raise MalformedInput(
            f"{name[:40]!r} is not a valid rail name; name a payment method with lowercase "
            "letters, digits, _ and -",
            key="rails",
        )
    return name


@dataclass(frozen=True, slots=True)
class SpendPolicy:
    """The budget of one agent."""

    #: The limit per UTC day, including reservations and payments with an unknown outcome.
    daily: Money
    #: The limit per call, in the same currency.
    per_action: Money | None = None
    #: `ledger`, or names from `[[spend.rails]]`. Without a rail, the agent can pay only for models.
    rails: tuple[str, ...] = ()
    #: Check and count payments, but do not make them.
    simulation: bool = False

    def __post_init__(self) -> None:
        if self.per_action is not None and self.per_action.currency != self.daily.currency:
            raise MalformedInput(f"expected an amount in {self.daily.currency}", key="per_action")
        if len(self.rails) > RAILS_MAX:
            raise MalformedInput(
                f"more than {RAILS_MAX} rails (payment methods) are listed", key="rails"
            )
        for rail in self.rails:
            check_rail(rail)


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of one call, with its payee and its payment method (`rail`)."""

    money: Money
    rail: str
    payee: str


@dataclass(frozen=True, slots=True)
class Allowance:
    """How much the tasks of one requester may spend per day, and how much they have spent.

    Attributes:
        who: The DID of the requester, which sent or delegated the task.
        cap: The requester's daily limit, or None if it may not spend anything.
        spent: Today's totals per currency, including amounts reserved for calls in progress.
    """

    who: str
    cap: Money | None
    spent: tuple[Money, ...] = ()


@dataclass(frozen=True, slots=True)
class Account:
    """Today's spending totals and shared limits, against which an agent's payment is checked.

    Totals include the amounts reserved for calls in progress.

    Attributes:
        agent: This agent's totals, per currency.
        node: The totals of all agents on the node, per currency.
        node_cap: The node's daily limit, or None if it has none.
        others: The limit and totals of each of the task's requesters. A payment must fit them all.
    """

    agent: tuple[Money, ...] = ()
    node: tuple[Money, ...] = ()
    node_cap: Money | None = None
    others: tuple[Allowance, ...] = field(default=())


@dataclass(frozen=True, slots=True)
class Headroom:
    """The remaining budget in micro-units, for a single call and for the rest of the day."""

    at_once: int = MICRO_MAX
    today: int = MICRO_MAX


def room(policy: SpendPolicy | None, account: Account, currency: str) -> Headroom:
    """Return the remaining budget in `currency`, for a single call and for the rest of the day.

    This lets a call reduce its cost to fit. The limits themselves are enforced by `refusal`.
    """
    caps = (
        (policy.daily if policy else None, account.agent),
        (account.node_cap, account.node),
        *((allowance.cap, allowance.spent) for allowance in account.others),
    )
    left = (cap.micro - spent_in(spent, currency) for cap, spent in caps if cap is not None)
    today = min(left, default=MICRO_MAX)
    at_once = policy.per_action.micro if policy and policy.per_action else today
    return Headroom(min(at_once, today), today)


def refusal(
    policy: SpendPolicy | None, account: Account, cost: Cost, killed: bool
) -> Refusal | None:
    """Return an error code and message if an agent may not spend `cost`, or else None.

    `killed` is true if the kill switch has halted all spending. The message starts with a reason
    code such as NO_BUDGET. Never raises.
    """
    if killed:
        return _not_allowed(KILL_SWITCH, "all paid actions are halted")
    if policy is None:
        return _not_allowed(NO_BUDGET, "the agent has no [agents.spend]")
    if cost.rail != INFERENCE and cost.rail not in policy.rails:
        return _not_allowed(RAIL_NOT_ALLOWED, f"{cost.rail} is not in [agents.spend] rails")
    money = cost.money
    if money.currency != policy.daily.currency:
        return _not_allowed(NO_BUDGET, f"the agent has a budget in {policy.daily.currency} only")
    if policy.per_action is not None and money.micro > policy.per_action.micro:
        return _exceeded(PER_ACTION, f"{money} exceeds the limit of {policy.per_action} per action")
    own = _check_daily_limit("the agent may spend", policy.daily, account.agent, money)
    return own or _others_refuse(account, money)


def _others_refuse(account: Account, money: Money) -> Refusal | None:
    for allowance in account.others:
        cap = allowance.cap
        if cap is None or cap.currency != money.currency:
            return _not_allowed(NO_BUDGET, f"{allowance.who} was granted no {money.currency}")
        if found := _check_daily_limit(f"{allowance.who} was granted", cap, allowance.spent, money):
            return found
    cap = account.node_cap
    if cap is not None and cap.currency != money.currency:
        return _not_allowed(NO_BUDGET, f"this node has a budget in {cap.currency} only")
    return (
        None if cap is None else _check_daily_limit("this node may spend", cap, account.node, money)
    )


def _check_daily_limit(
    whose: str, cap: Money, spent: Iterable[Money], money: Money
) -> Refusal | None:
    left = cap.micro - spent_in(spent, money.currency)
    if money.micro <= left:
        return None
    rest = Money(max(left, 0), cap.currency)
    return _exceeded(
        BUDGET_EXCEEDED, f"{whose} {cap} a day; this needs {money}, and {rest} is left"
    )


def spent_in(amounts: Iterable[Money], currency: str) -> int:
    """Return the sum of `amounts` in `currency`, in micro-units."""
    return sum(amount.micro for amount in amounts if amount.currency == currency)


def _not_allowed(reason: str, why: str) -> Refusal:
    return FaultCode.NOT_ALLOWED, f"{reason}: {why}"


def _exceeded(reason: str, why: str) -> Refusal:
    return FaultCode.BUDGET_EXCEEDED, f"{reason}: {why}"


DAY_MS = 24 * 3_600_000


class ReservationState(StrEnum):
    RESERVED = "reserved"
    COMMITTED = "committed"
    RELEASED = "released"
    UNKNOWN = "aborted_unknown"


@dataclass(frozen=True, slots=True)
class Reservation:
    """The money reserved for one call, on the UTC day `day` (days since 1970)."""

    day: int
    money: Money
    state: ReservationState = ReservationState.RESERVED

    def commit(self, actual: Money) -> tuple[Reservation, int]:
        """Record that the call cost `actual`.

        Return the updated reservation, and the change in the day's spending in micro-units. If the
        reservation was already committed, or its outcome was marked unknown, its state does not
        change, and its amount is only updated if `actual` is higher.
        """
        assert actual.currency == self.money.currency, "currencies are never mixed"
        match self.state:
            case ReservationState.RESERVED:
                settled = replace(self, money=actual, state=ReservationState.COMMITTED)
                return settled, actual.micro - self.money.micro
            case ReservationState.RELEASED:  # it was paid after all, so count it
                return replace(self, money=actual, state=ReservationState.COMMITTED), actual.micro
            case ReservationState.COMMITTED | ReservationState.UNKNOWN:
                more = max(0, actual.micro - self.money.micro)
                return (replace(self, money=actual) if more else self), more
            case _:
                assert_never(self.state)

    def resolve(self, actual: Money) -> tuple[Reservation, int]:
        """Like `commit`, for a cost that is certain, so it also replaces an unknown outcome."""
        is_unknown = self.state is ReservationState.UNKNOWN
        return (replace(self, state=ReservationState.RESERVED) if is_unknown else self).commit(
            actual
        )

    def release(self) -> tuple[Reservation, int]:
        """Cancel the reservation, because nothing was paid.

        Return the updated reservation, and the change in the day's spending in micro-units. A
        reservation that is already settled or released does not change.
        """
        if self.state is not ReservationState.RESERVED:
            return self, 0
        return replace(self, state=ReservationState.RELEASED), -self.money.micro

    def lose(self) -> Reservation:
        """Return the reservation with its outcome marked unknown, so it still counts as spent.

        A reservation that is already settled or released does not change.
        """
        if self.state is not ReservationState.RESERVED:
            return self
        return replace(self, state=ReservationState.UNKNOWN)


def day_of(wall_ms: int, highest: int) -> int:
    """Return the UTC day (days since 1970) against which spending at `wall_ms` counts.

    It is never before `highest`, the latest day seen, even if the clock is set back.
    """
    return max(wall_ms // DAY_MS, highest)
