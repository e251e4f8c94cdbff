"""Local approvals with a database in memory, and a clock that the test sets."""

from dataclasses import dataclass, field

import trio
import trio.testing

from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.service import TABLES
from identity.keys import SigningKey
from sandbox.audit import AuditRecord
from sandbox.errors import AuditUnavailable
from sandbox.rules.approvals import Approval, Decision, Question
from sync.clock import Moment, SteadyClock
from sync.storage.database import Database
from tests.databases import empty_database

START_MS = 1_800_000_000_000
ME = SigningKey.from_seed(b"\1" * 32)
ALICE = SigningKey.from_seed(b"\2" * 32)
BOB = SigningKey.from_seed(b"\3" * 32)
MALLORY = SigningKey.from_seed(b"\4" * 32)
HERE = str(ME.did)


@dataclass
class World:
    """The clock, operators and audit log of the approvals."""

    database: Database = field(default_factory=lambda: empty_database(TABLES))
    wall_ms: int = START_MS
    mono_s: float = 0.0
    operators: set[str] = field(default_factory=lambda: {str(ME.did)})
    records: list[AuditRecord] = field(default_factory=list)
    audit_full: bool = False
    drawn: int = 0

    def record(self, record: AuditRecord) -> None:
        if self.audit_full:
            raise AuditUnavailable(why="full")
        AuditRecord.from_cbor(record.to_cbor())  # every record must be readable again
        self.records.append(record)

    def draw(self, size: int) -> bytes:
        self.drawn += 1
        return self.drawn.to_bytes(size, "big")

    def moment(self) -> Moment:
        return Moment(self.mono_s, self.wall_ms)

    def pass_ms(self, ms: int) -> None:
        self.wall_ms += ms
        self.mono_s += ms / 1_000

    def approvals(self) -> LocalApprovals:
        """Restart the node with the same database."""
        approvals = LocalApprovals(
            self.database,
            self,
            me=HERE,
            clock=SteadyClock(self.moment, stored_ms=self._stored_ms()),
            entitled=self.operators.__contains__,
            draw=self.draw,
        )
        return approvals

    def _stored_ms(self) -> int:
        return self.database.value("SELECT MAX(changed_ms) FROM approvals") or 0


class Asking:
    """A guest that waits for a decision in its own trio task."""

    def __init__(self, approvals: LocalApprovals, asked: Question, nursery: trio.Nursery) -> None:
        self.decision: Decision | None = None
        self._scope = trio.CancelScope()
        nursery.start_soon(self._ask, approvals, asked)

    async def _ask(self, approvals: LocalApprovals, asked: Question) -> None:
        with self._scope:
            self.decision = await approvals.ask(asked)

    def cancel(self) -> None:
        self._scope.cancel()


async def settle() -> None:
    await trio.testing.wait_all_tasks_blocked()


def only(approvals: LocalApprovals) -> Approval:
    (row,) = approvals.table.open()
    return row


def yes(approvals: LocalApprovals, row: Approval, who: str = HERE) -> Approval:
    return approvals.vote(row.id, who, approves=True, subject=row.subject.hash)
