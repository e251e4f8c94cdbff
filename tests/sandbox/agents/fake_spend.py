"""A fake spending port for tests of paid calls."""

import contextlib
from typing import Any

import trio

from sandbox.capabilities.spend import Charge
from sandbox.rules.budget import Account, Money, SpendPolicy

EUR = SpendPolicy(Money(10_000_000, "EUR"), rails=("card",))


class FakeSpend:
    """Accepts every reservation, and records the amount at which each call was settled."""

    halted = False

    def __init__(self) -> None:
        self.settled: list[Money | None] = []

    def account(self, agent: str, grants: object) -> Account:
        return Account()

    def reserve(self, **facts: object) -> None:
        """Accept the reservation; the budget is unlimited."""

    def holds(self, **facts: object) -> bool:
        return True

    def commit(self, *, task_id: bytes, number: int, actual: Money | None) -> None:
        self.settled.append(actual)

    def late_settlement(self, **facts: object) -> Any:
        return self.settled.append

    async def pay(self, *, task_id: bytes, number: int, agent: str, charge: Charge) -> str:
        await trio.lowlevel.checkpoint()
        return "{}"

    def paying(self, **facts: object) -> Any:
        return contextlib.nullcontext()
