"""Withdraw the open requests of a restored backup, because each may have been used since."""

import secrets
from typing import Final

from akshi_mesh.features.approvals.store import ApprovalStore
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import AuditLog
from sandbox.audit import AuditEvent
from sync.storage.database import Database
from sync.tasks.parked import ParkedTasks

RESTORED: Final = "the node was restored from a backup; the task asks again when it is resumed"


def withdraw_open(database: Database) -> None:
    """Withdraw each task's requests, whether they are pending or approved but unused.

    A pending one goes too, because an operator's node would resend the answer that it gave after
    the backup, without anybody having seen the warning.
    """
    if not database.has_table("approvals"):
        return
    table = ApprovalStore(database)
    audit = AuditLog(database, draw=secrets.token_bytes, wall_ms=wall_ms)
    parked = ParkedTasks(database)
    with database.transaction():
        for row in table.open():
            if row.subject.is_deployment:
                continue
            # With today's date, these would count toward the agent's limit on withdrawals.
            withdrawn = row.withdrawn(RESTORED, now_ms=row.changed_ms)
            quota = database.value("SELECT agent FROM approvals WHERE id = ?", (row.id,))
            table.save(withdrawn, quota=quota)
            agent = row.subject.agent
            audit.note(AuditEvent.WITHDRAWN, subject=row.id, detail=RESTORED, agent=agent)
            parked.wake(row.subject.nonce)
