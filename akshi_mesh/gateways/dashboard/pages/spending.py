"""The spending page: today's totals and limits, daily history, payments and the kill switch."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from akshi_mesh.features.spend import operations
from akshi_mesh.features.spend.operations import DaySpent, SpendInfo
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from sandbox.rules.budget import MICRO, Money

PAGE: Final = 20
PLOT_HEIGHT: Final = 150.0
# The status badge for each payment state: (style, label, icon).
STATES: Final = {
    "reserved": ("you", "in progress", "clock"),
    "committed": ("fine", "paid", ""),
    "released": ("fine", "not paid", "cross"),
    "aborted_unknown": ("warn", "outcome unknown, counted as paid", ""),
}


async def spending(view: View) -> Response:
    info = await view.call(operations.show)
    days = await view.call(operations.days)
    before = view.query.get("before") or None
    wanted = operations.payments.arguments({"limit": PAGE, "before": before})
    payments = await view.call(operations.payments, **wanted)
    return view.page(
        "spending.j2",
        info=info,
        caps=list(_caps(info)),
        # What no limit on the page accounts for, such as the spending of a removed budget.
        totals=[
            money
            for money in info.node_spent
            if not info.node_daily or money.currency != info.node_daily.currency
        ],
        plots=list(_plots(days)),
        payments=payments,
        states=STATES,
        sum_of=_spaced,
        older=payments[-1].payment.hex() if len(payments) == PAGE else "",
    )


@dataclass(frozen=True, slots=True)
class CapUse:
    """Today's spending and daily limit, for one agent or for the whole node."""

    name: str
    spent: Money
    cap: Money
    rules: str = ""

    @property
    def percent(self) -> float:
        return round(min(100.0, 100 * self.spent.micro / max(1, self.cap.micro)), 1)


def _caps(info: SpendInfo) -> Iterable[CapUse]:
    if info.node_daily is not None:
        yield CapUse("All agents", _in(info.node_spent, info.node_daily), info.node_daily)
    for agent in info.agents:
        rules = [
            f"at most {_spaced(agent.per_action)} per payment" if agent.per_action else "",
            f"by {', '.join(agent.rails)}" if agent.rails else "for models only",
            "simulated: nothing is paid" if agent.simulation else "",
        ]
        spent = _in(agent.spent, agent.daily)
        yield CapUse(agent.name, spent, agent.daily, ", ".join(filter(None, rules)))


def _spaced(money: Money) -> str:
    """Format an amount of money, such as ``2.00 EUR``."""
    return f"{str(money).removesuffix(money.currency)} {money.currency}"


def _in(amounts: Iterable[Money], cap: Money) -> Money:
    """Pick the amount that has the same currency as `cap`, defaulting to zero."""
    return next(
        (amount for amount in amounts if amount.currency == cap.currency), Money(0, cap.currency)
    )


@dataclass(frozen=True, slots=True)
class SpendPlot:
    """A bar chart of daily spending in one currency.

    Columns are (day, amount, height in pixels).
    """

    currency: str
    columns: Sequence[tuple[str, Money, float]]
    lines: Sequence[tuple[str, float]]  # gridlines, as (label, height)


def _plots(days: Sequence[DaySpent]) -> Iterable[SpendPlot]:
    for currency in sorted({money.currency for day in days for money in day.spent}):
        sums = [_in(day.spent, Money(0, currency)) for day in days]
        step = _step(max(money.micro for money in sums))
        top = step * -(-max(money.micro for money in sums) // step)
        yield SpendPlot(
            currency,
            [
                (day.day, money, round(PLOT_HEIGHT * money.micro / top, 1))
                for day, money in zip(days, sums, strict=True)
            ],
            [
                (f"{micro / MICRO:g}", round(PLOT_HEIGHT * micro / top, 1))
                for micro in range(0, top + 1, step)
            ],
        )


def _step(highest: int) -> int:
    """Choose the gridline spacing for a chart whose largest value is `highest`.

    The spacing is 1, 2 or 5 times a power of ten, and results in at most five gridlines.
    """
    step = 1
    while True:
        for factor in (1, 2, 5):
            if highest <= 4 * factor * step:
                return factor * step
        step *= 10


async def stop(view: View) -> Response:
    done = await view.call(operations.kill)
    cut = (
        f"Payments interrupted: {done.cut_off}." if done.cut_off else "No payment was interrupted."
    )
    return view.go("/spending", flash=f"All payments are stopped. {cut}")


async def resume(view: View) -> Response:
    await view.call(operations.resume)
    return view.go("/spending", flash="Agents may spend again, within their limits.")


ROUTES = (
    Get("/spending", spending),
    Post("/spending/stop", stop),
    Post("/spending/resume", resume),
)
