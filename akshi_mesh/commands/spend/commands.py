"""Output formatting for `spend show|days|payments|kill|resume`."""

from typing import Annotated, Final

import click

from akshi_mesh.api.options import Option
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.shortened import Before, note_shortened, same_command
from akshi_mesh.errors import UsageError
from akshi_mesh.features.spend import operations
from akshi_mesh.features.spend.operations import DaySpent, PaymentInfo, SpendInfo
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.process.home import DATABASE_LOST, LOSS_REMEDY
from sandbox.rules.budget import Money

STATES: Final = {
    "reserved": "in flight",
    "committed": "paid",
    "released": "not paid",
    "aborted_unknown": "outcome unknown, counted",
}


def register(app: click.Group) -> None:
    # \b stops click from wrapping the command, so that it can be copied.
    app.epilog = "\b\nTo set a daily budget: akshi-node agents allow AGENT --budget 2.00USD"
    operation_command(app, operations.show, _print_spending)
    operation_command(app, operations.days, output.table_of(_day, empty="no days"))
    command(app, "payments")(payments)
    operation_command(app, operations.kill, _print_killed)
    resumed = "agents may spend again, within their budgets"
    operation_command(app, operations.resume, lambda _: output.print_lines(resumed))


def payments(
    session: Session,
    *,
    limit: Annotated[
        int, Option("-n", "--limit", min=1, max=1_000, help="Maximum number of payments.")
    ] = 20,
    before: Before = None,
) -> None:
    """List payments, newest first.

    Example: akshi-node spend payments --limit 50
    """
    try:
        start = None if before is None else bytes.fromhex(before)
    except ValueError as failure:
        raise UsageError(f"invalid cursor {before!r}", hint=same_command(before=None)) from failure
    found = session.call(operations.payments, limit=limit, before=start)
    session.rows(found, _payment, empty="no payments")
    if len(found) == limit and session.call(operations.payments, limit=1, before=found[-1].payment):
        note_shortened(limit, "payment", same_command(before=found[-1].payment.hex()))


def _day(day: DaySpent) -> tuple[str, str]:
    return day.day, _sum(day.spent)


def _payment(payment: PaymentInfo) -> tuple[str, ...]:
    state = STATES[payment.standing]
    by = f"by {payment.rail} to {payment.payee}"
    return human.when(payment.at_ms), payment.agent, str(payment.amount), state, by


def _print_killed(info: SpendInfo) -> None:
    cut_off = human.plural(info.cut_off, "call")
    output.print_lines(f"all paid actions are halted; {cut_off} cut off")


def _print_spending(info: SpendInfo) -> None:
    output.print_lines(_switch(info))
    of_cap = f" of {info.node_daily} a day" if info.node_daily else ""
    output.print_lines(f"{info.day}: spent {_sum(info.node_spent)}{of_cap}")
    output.print_table(
        (
            agent.name,
            f"{_sum(agent.spent)} of {agent.daily} a day",
            f"{agent.per_action} per action" if agent.per_action else "-",
            " ".join(agent.rails) or "no rails",
            "simulated" if agent.simulation else "",
        )
        for agent in info.agents
    )
    for payment in info.open:
        when = human.when(payment.at_ms)
        by = f"{payment.agent} by {payment.rail} to {payment.payee}"
        state = STATES[payment.standing]
        output.print_lines(f"{payment.payment.hex()}: {state}: {payment.amount}, {by}, {when}")
    output.print_table(
        (line.account, f"{_signed(line.micros)}{line.currency}") for line in info.ledger
    )
    _note_shortened_lists(info)


def _note_shortened_lists(info: SpendInfo) -> None:
    unknown = sum(payment.standing == "aborted_unknown" for payment in info.open)
    lists = (
        (unknown, operations.SHOWN_MAX, "payments of unknown outcome"),
        (len(info.ledger), operations.ACCOUNTS_SHOWN_MAX, "ledger accounts"),
    )
    cut = [f"{shown:,} {items}" for shown, shown_max, items in lists if shown >= shown_max]
    if cut:
        output.note(f"showing only {' and '.join(cut)}; there may be more")
        output.hint("akshi-node spend payments")


def _switch(info: SpendInfo) -> str:
    if info.forced:
        return "halted: AKSHI_SPEND_KILL_SWITCH was set when the node started"
    if info.database_lost:
        return f"halted: {DATABASE_LOST}; {diagnostics.with_home_options(LOSS_REMEDY)}"
    if info.since_ms is not None:
        resume = diagnostics.with_home_options("akshi-node spend resume")
        return f"halted since {human.when(info.since_ms)}; {resume}"
    return "not halted"


def _sum(amounts: tuple[Money, ...]) -> str:
    return ", ".join(map(str, amounts)) or "nothing"


def _signed(micros: int) -> str:
    whole, fraction = divmod(abs(micros), 1_000_000)
    text = f"{whole}.{f'{fraction:06}'.rstrip('0').ljust(2, '0')}"
    return f"-{text}" if micros < 0 else text
