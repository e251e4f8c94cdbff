"""A spend service with a database in memory, and a clock that the test sets."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

import trio

from akshi_mesh.features.spend.service import Payable, Rail, SpendService
from akshi_mesh.features.spend.store import TABLES as SPEND_SCHEMA
from akshi_mesh.storage.audit_log import SCHEMA as AUDIT_SCHEMA
from akshi_mesh.storage.audit_log import AuditLog
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.capabilities.spend import Charge
from sandbox.errors import FaultCode, PortRefused
from sandbox.rules.budget import DAY_MS, LEDGER, Cost, Money, SpendPolicy
from sync.clock import Boot, Moment
from sync.storage.database import MEMORY, Database

SCHEMAS = (*AUDIT_SCHEMA, *SPEND_SCHEMA)
DAY = 20_000
AGENT = "buyer"
TASK = b"t" * 32


def money(text: str) -> Money:
    return Money.parse(text)


def euro_cents(cents: int) -> Money:
    return Money(cents * 10_000, "EUR")


POLICY = SpendPolicy(money("2.00EUR"), money("1.00EUR"), (LEDGER, "card"))
COST = Cost(money("0.50EUR"), LEDGER, "shop")
CHARGE = Charge(COST, "a map", None)
CARD = Charge(replace(COST, rail="card"), "", None)


class CardRail:
    """Pays immediately, or waits until the test releases it."""

    def __init__(self) -> None:
        self.paid: list[Payable] = []
        self.may_end = trio.Event()
        self.failure: PortRefused | None = None

    async def pay(self, payable: Payable, *, stop_reason: Callable[[], str | None]) -> str:
        if self.failure is not None:
            raise self.failure
        await self.may_end.wait()
        why = stop_reason()
        if why is not None:
            raise PortRefused(FaultCode.NOT_ALLOWED, why)
        self.paid.append(payable)
        return "receipt-1"


@dataclass
class SpendNode:
    """The spend service of a node that can crash and start again."""

    policies: dict[str, SpendPolicy] = field(default_factory=lambda: {AGENT: POLICY})
    rails: Mapping[str, Rail] = field(default_factory=dict)
    node_cap: Money | None = None
    forced: bool = False
    path: str = MEMORY
    now_ms: int = DAY * DAY_MS
    boot: str = ""  # if set, the node has a boot clock, which ignores `jump`
    jumped_ms: int = 0

    def __post_init__(self) -> None:
        self.database = Database.open(self.path, schemas=SCHEMAS)
        self.start()

    def start(self) -> None:
        """Restart with the same database."""
        audit = AuditLog(self.database, draw=bytes, wall_ms=lambda: self.now_ms)
        self.service = SpendService(
            self.database,
            audit,
            budgets=self.policies,
            wall_ms=lambda: self.now_ms,
            settled_ms=lambda: self.now_ms,
            boot=Boot(self.boot, self._clocks) if self.boot else None,
            rails=self.rails,
            node_cap=self.node_cap,
            forced=self.forced,
        )
        self.service.start()

    def _clocks(self) -> Moment:
        return Moment((self.now_ms - self.jumped_ms) / 1_000, self.now_ms)

    def jump(self, days: int) -> None:
        self.now_ms += days * DAY_MS
        self.jumped_ms += days * DAY_MS

    def reserve(self, number: int, cost: Cost = COST, *, whose: tuple[str, ...] = ()) -> None:
        with self.database.transaction(fsync=True):
            self.service.reserve(task_id=TASK, number=number, agent=AGENT, whose=whose, cost=cost)

    def commit(self, number: int, actual: Money | None = None) -> None:
        with self.database.transaction(fsync=True):
            self.service.commit(task_id=TASK, number=number, actual=actual)

    def release(self, number: int) -> None:
        with self.database.transaction(fsync=True):
            self.service.release(task_id=TASK, number=number)

    def lose(self, number: int) -> None:
        with self.database.transaction(fsync=True):
            self.service.lose(task_id=TASK, number=number)

    async def pay(self, number: int, charge: Charge = CHARGE) -> str:
        return await self.service.pay(task_id=TASK, number=number, agent=AGENT, charge=charge)

    def spent(self, agent: str = AGENT) -> str:
        counted = self.service.account(agent, ()).agent
        return ", ".join(map(str, counted)) or "0"

    def events(self, *wanted: AuditEvent) -> list[AuditRecord]:
        rows = self.database.rows("SELECT record FROM audit ORDER BY seq")
        records = [AuditRecord.from_cbor(row[0]) for row in rows]
        return [record for record in records if not wanted or record.event in wanted]


def service_with_history() -> SpendService:
    """Return a real service over an in-memory database, with 0.50EUR spent on 2 January 2026."""
    node = SpendNode(now_ms=20_455 * DAY_MS)
    node.reserve(0)
    node.commit(0)
    node.policies.clear()
    return node.service
