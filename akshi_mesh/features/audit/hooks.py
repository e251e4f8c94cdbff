"""Check the audit log for `fsck`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sync.storage.database import Database


def check(database: Database) -> list[str]:
    from akshi_mesh.features.audit.reader import AuditReader

    audit = AuditReader(database)
    return audit.check() if audit.is_there else []
