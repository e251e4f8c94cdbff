"""Withdraw grants while the node is stopped, and those whose withdrawal it may have forgotten."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import HomeHooks
    from akshi_mesh.context.stopped_node import StoppedNode
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_restore.append(refuse_unlisted)
    hooks.on_loss.append(_end_all)


def withdraw(node: StoppedNode, key: bytes) -> bool:
    from akshi_mesh.features.grant.service import open_store

    return bool(open_store(node).withdraw_key(key))


def refuse_unlisted(database: Database) -> None:
    """Refuse the grants that this node has signed, but that `database` does not list.

    A grant is verified by its signatures alone. So a grant that was issued and withdrawn after a
    backup would work again after a restore, and would not even be listed for the owner. The refusal
    lasts until all such grants have expired.
    """
    from akshi_mesh.features.grant.service import TABLES, UNLISTED
    from akshi_mesh.process.machine_clock import wall_ms
    from identity.grants import LIFE_MS_MAX

    database.create(TABLES)
    until_ms = wall_ms() + 2 * LIFE_MS_MAX  # the lost machine's clock may have been ahead
    with database.joined():
        sql = "INSERT OR REPLACE INTO grants_withdrawn VALUES (?, ?)"
        database.execute(sql, (UNLISTED, until_ms))


def _end_all(database: Database, tables: frozenset[str]) -> str:
    """End all grants if the withdrawals, or the revoked keys of their holders, may be lost."""
    if tables.isdisjoint({"grants_withdrawn", "revoked_strangers"}):
        return ""
    refuse_unlisted(database)
    if not database.rows("DELETE FROM grants WHERE side = 'given' RETURNING 1"):
        return ""
    return "all given grants have ended; to renew one: akshi-node grant make DID --allow a2a:AGENT"
