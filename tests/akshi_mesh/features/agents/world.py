"""An agent service without workers. Its one agent, `reader`, has some recorded usage."""

from collections import Counter
from dataclasses import replace

from akshi_mesh.features.agents.service import AgentService, ApprovedComponents
from akshi_mesh.storage.audit_log import SCHEMA as AUDIT_SCHEMA
from akshi_mesh.storage.audit_log import AuditLog
from identity.keys import Did
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent import AgentStatus, Condition, Usage
from sandbox.audit import AuditRecord
from sandbox.errors import UnknownAgent
from sandbox.pacing.rate import Rate
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.budget import Money, SpendPolicy
from sync.storage.database import MEMORY, Database
from tests.akshi_mesh.features.agents.logs import empty_log

DID = Did.parse("did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b")
READER = AgentSpec(
    "reader",
    "/reader.wasm",
    capabilities=frozenset({Capability.A2A, Capability.JOURNAL}),
    peers_allowed=("self/*",),
    approval={Capability.JOURNAL: ApprovalRule("never")},
    rates={Capability.A2A: Rate.parse("60/min")},
    spend=SpendPolicy(Money.parse("2.00EUR")),
)
USAGE = Usage(
    completed=2,
    failed=1,
    fuel=1_000,
    fuel_last=400,
    run_s=0.5,
    calls=Counter({"journal.append": 2}),
)


class Runner:
    """A mock runner that only reports a status."""

    def __init__(self) -> None:
        self.status = AgentStatus(
            READER.name, Condition.READY, "", 1, 0, 0, 0, bytes(32), 4 << 20, USAGE
        )

    def start(self) -> None:
        self.status = replace(self.status, condition=Condition.READY, why="", hint="")

    restart = start

    def hold(self, why: str, *, hint: str) -> None:
        self.status = replace(self.status, condition=Condition.STOPPED, why=why, hint=hint)

    async def reload(self, *, approved: str | None) -> str:
        return approved or "bafk"


class World:
    """`AgentService` over a database in memory."""

    def __init__(self) -> None:
        self.database = Database.open(MEMORY, schemas=AUDIT_SCHEMA)
        self.runner = Runner()
        self.stopped: list[str] = []
        audit = AuditLog(self.database, draw=bytes, wall_ms=lambda: 7)
        self.service = AgentService(
            {READER.name: READER},
            ApprovedComponents(self.database, audit, wall_ms=lambda: 7),
            self,  # type: ignore[arg-type]
            empty_log(),
            did_of=lambda _: DID,
            audit=audit,
            unfinished=lambda _: 0,
            on_stop=self.stopped.append,
            schedules=dict,
            configured=lambda _: None,
            run_agent=self.run_agent,
            prepare_draft=self.run_agent,
            cleaned=str,
        )

    async def run_agent(self, spec: AgentSpec) -> None:
        raise AssertionError("no agent is added")

    def status(self) -> list[AgentStatus]:
        return [self.runner.status]

    def agent(self, name: str) -> Runner:
        if name != READER.name:
            raise UnknownAgent(name)
        return self.runner

    def codes(self) -> list[str]:
        """Return the codes of the audit log's records."""
        rows = self.database.rows("SELECT record FROM audit ORDER BY seq")
        return [AuditRecord.from_cbor(row[0]).code for row in rows]


def service_with_history() -> AgentService:
    return World().service
