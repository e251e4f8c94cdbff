"""Halt payments if a database repair lost the kill switch or the daily totals."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Set

    from akshi_mesh.context.home_hooks import HomeHooks
    from sync.storage.database import Database


def fill(hooks: HomeHooks) -> None:
    hooks.on_loss.append(_halt)


def _halt(database: Database, tables: Set[str]) -> str:
    from akshi_mesh.features.spend.store import SpendStore
    from akshi_mesh.process.machine_clock import wall_ms

    if tables.isdisjoint({"spend_switch", "spend_counts", "spend_reservations"}):
        return ""
    SpendStore(database).switch(is_on=True, at_ms=wall_ms())
    return "paid actions are halted; to allow them again: akshi-node spend resume"
