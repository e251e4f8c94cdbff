"""`spend`: show the remaining budget, get a quote, and pay.

{"amount_micros": 500000, "currency": "EUR", "rail": "ledger", "payee": "shop",
 "memo": "one map", "challenge": "9f…"}        the last two are optional
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    CallContext,
    CallPreview,
    CallWithoutTarget,
    Declaration,
    Effect,
    HostCall,
    no_flow,
    require_port,
)
from sandbox.errors import MalformedInput
from sandbox.rules.budget import (
    INFERENCE,
    PAYEE_CHARS_MAX,
    RAIL_CHARS_MAX,
    Account,
    Cost,
    Money,
    check_rail,
)
from sandbox.rules.labels import Egress, Flow, Reach

if TYPE_CHECKING:
    from sandbox.ports import Grants, Ports


MEMO_CHARS_MAX = 256
CHALLENGE_CHARS = 32  # hexadecimal digits of a challenge's or a payment's id
_NEEDED = frozenset({"amount_micros", "currency", "rail", "payee"})
_KEYS = _NEEDED | {"memo", "challenge"}


@dataclass(frozen=True, slots=True)
class Charge:
    """A request to make one payment."""

    cost: Cost
    memo: str
    challenge: str | None


def read_charge(table: object) -> Charge:
    """Parse a payment request from a guest's JSON value.

    Raises:
        MalformedInput: A key is unknown or missing, or a value is invalid.
    """
    if not isinstance(table, dict):
        raise MalformedInput("expected an object that describes the payment")
    missing = _NEEDED - table.keys()
    extra = table.keys() - _KEYS
    if missing or extra:
        wrong = sorted(missing)[0] if missing else sorted(extra)[0][:40]
        raise MalformedInput(f"the payment field {wrong!r} is missing or unknown")
    try:
        money = Money(table["amount_micros"], table["currency"])
        rail = check_rail(_text("rail", table["rail"], RAIL_CHARS_MAX))
    except MalformedInput as malformed:
        raise MalformedInput(malformed.why) from malformed
    if money.micro == 0 or rail == INFERENCE:
        raise MalformedInput('expected a non-zero amount and a payment rail other than "inference"')
    payee = _text("payee", table["payee"], PAYEE_CHARS_MAX)
    if not payee or not payee.isprintable():
        raise MalformedInput("expected a payee in printable characters")
    memo = _text("memo", table.get("memo", ""), MEMO_CHARS_MAX)
    return Charge(Cost(money, rail, payee), memo, _challenge(table))


def check_payment_id(id: object) -> str:
    """Return `id` if it is a well-formed ID for a payment or a server's payment challenge.

    Raises:
        MalformedInput: `id` is not a string of CHALLENGE_CHARS lowercase hex digits.
    """
    is_text = isinstance(id, str) and len(id) == CHALLENGE_CHARS
    if not isinstance(id, str) or not is_text or id.strip("0123456789abcdef"):
        raise MalformedInput(
            f"expected an id of {CHALLENGE_CHARS} hexadecimal digits in the payment request"
        )
    return id


def _challenge(table: dict[str, object]) -> str | None:
    return check_payment_id(table["challenge"]) if "challenge" in table else None


def _text(key: str, value: object, limit: int) -> str:
    if not isinstance(value, str) or len(value) > limit:
        raise MalformedInput(f"{key} must be a string of at most {limit} characters")
    return value


class SpendPort(Protocol):
    """The node's wallet: its budgets, the money reserved for calls, and its payment methods."""

    @property
    def halted(self) -> bool:
        """Whether the spending kill switch is on."""

    def paying(self, *, task_id: bytes, number: int) -> AbstractContextManager[None]:
        """Return a context manager that lets the spending kill switch cancel a paid host call.

        Raises:
            PortRefused: The kill switch was already on, or it interrupted the call, whose outcome
                is then unknown.
        """

    def account(self, agent: str, grants: Grants) -> Account:
        """Return today's spending, reserved money and limits for an agent and its requesters.

        `grants` lists each party that requested the task, with its daily limit.
        """

    def reserve(
        self, *, task_id: bytes, number: int, agent: str, whose: tuple[str, ...], cost: Cost
    ) -> None:
        """Reserve `cost` from the budget for host call `number`, in the open transaction.

        Reserved money counts as spent.
        """

    def holds(self, *, task_id: bytes, number: int) -> bool:
        """Return whether money is reserved for this call."""

    def commit(self, *, task_id: bytes, number: int, actual: Money | None) -> None:
        """Settle a host call's budget reservation by recording `actual` as the amount spent.

        If `actual` is None, the full reserved amount is recorded.
        """

    def late_settlement(self, *, task_id: bytes, number: int) -> Callable[[Money], None]:
        """Return a function that records the real cost of a call, even after its task has ended."""

    def release(self, *, task_id: bytes, number: int) -> None:
        """Release the money reserved for a call, because the call certainly did not happen."""

    async def pay(self, *, task_id: bytes, number: int, agent: str, charge: Charge) -> str:
        """Make the payment that was reserved for this call; return the receipt as JSON."""

    def quote(self, agent: str, cost: Cost, grants: Grants) -> str:
        """Check whether a payment of `cost` would be allowed, without making it.

        Return JSON with the verdict, and with the reason if the payment would be refused.
        """

    def balance(self, agent: str) -> str:
        """Return the remaining budget of the agent for today, as JSON."""

    def lose(self, *, task_id: bytes, number: int) -> None:
        """Keep counting the money reserved for a call as spent, because its outcome is unknown."""


@dataclass(frozen=True, slots=True)
class AskBalance(CallWithoutTarget):
    """Return the remaining budget of the agent for today, as JSON."""

    name = "spend.balance"
    past_tense = "asked for its balance"
    example = ()
    capability = Capability.SPEND
    effect = Effect.READ
    flow = no_flow

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        async def balance() -> str:
            return _spend(context).balance(context.task.agent)

        return await context.waited(balance())


@dataclass(frozen=True, slots=True)
class AskPrice(CallWithoutTarget):
    """Return as JSON whether a charge would be paid, and the reason if not."""

    name = "spend.quote"
    past_tense = "asked for a price"
    example = ({"amount_micros": 500_000, "currency": "EUR", "rail": "ledger", "payee": "shop"},)
    capability = Capability.SPEND
    effect = Effect.READ
    flow = no_flow

    cost: Cost

    @classmethod
    def read(cls, charge: object) -> Self:
        return cls(read_charge(charge).cost)

    @property
    def target(self) -> str:
        return _named(self.cost)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        grants = context.grants()

        async def quote() -> str:
            return _spend(context).quote(context.task.agent, self.cost, grants)

        return await context.waited(quote())


@dataclass(frozen=True, slots=True)
class Pay(CallWithoutTarget):
    """Make the payment that was reserved for this call; return the receipt as JSON."""

    name = "spend.charge"
    past_tense = "paid"
    example = ({"amount_micros": 500_000, "currency": "EUR", "rail": "ledger", "payee": "shop"},)
    capability = Capability.SPEND
    effect = Effect.OUTSIDE
    is_payment = True

    charge: Charge

    @classmethod
    def read(cls, charge: object) -> Self:
        return cls(read_charge(charge))

    @property
    def target(self) -> str:
        return _named(self.charge.cost)

    def scope(self, target: str) -> str:  # noqa: ARG002 - a payment has none
        cost = self.charge.cost
        return HostCall.scope(self, f"{cost.payee} by {cost.rail}")

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(exit=Egress(Reach.SENDS, f"payee:{self.charge.cost.payee}", (self.scope(""),)))

    def preview(self, agent: str, ports: Ports) -> CallPreview:  # noqa: ARG002 - override
        return CallPreview(cost=self.charge.cost)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        async def pay() -> str:
            return await _spend(context).pay(
                task_id=context.task.id,
                number=context.number,
                agent=context.task.agent,
                charge=self.charge,
            )

        return await context.waited(pay(), leaves=True)


def _named(cost: Cost) -> str:
    return f"{cost.money} to {cost.payee} by {cost.rail}"


def _spend(context: CallContext) -> SpendPort:
    return require_port(context.ports.spend, "payments are not available on this node")


def covers(agent: AgentSpec) -> Sequence[str]:
    """Describe the agent's budget and its allowed payment methods (rails), for display."""
    if agent.spend is None:
        return ("nothing: no [agents.spend]",)
    return (f"{budget(agent)} by {', '.join(agent.spend.rails) or 'no rail'}",)


def budget(agent: AgentSpec) -> str:
    """Return the budget of the agent as text; empty if it may spend nothing."""
    if agent.spend is None:
        return ""
    policy = agent.spend
    action = f", at most {policy.per_action} an action" if policy.per_action is not None else ""
    simulated = ", in simulation" if policy.simulation else ""
    return f"{policy.daily} a day{action}{simulated}"


DECLARATION: Final = Declaration(
    title="Payments",
    purpose="pay",
    functions=(AskBalance, AskPrice, Pay),
    risks={"balance": "low", "quote": "low", "charge": "high"},
    covers=covers,
)
