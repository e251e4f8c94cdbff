"""Check the stored approvals for `fsck`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sync.storage.database import Database


def check(database: Database) -> list[str]:
    from akshi_mesh.features.approvals.store import ApprovalStore

    return ApprovalStore(database).check()
