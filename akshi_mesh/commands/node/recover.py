"""Add the journal entries of a database that was set aside to the one that has replaced it."""

from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from akshi_mesh.api.findings import lost, passed, warned
from akshi_mesh.api.shapes import Finding
from akshi_mesh.config.model import Config
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.errors import UsageError
from akshi_mesh.features.node.salvage import (
    GARBLED,
    require_journal_columns,
    take_precautions,
    unreadable_logs,
)
from akshi_mesh.process.home import Home, did_of
from identity.files import load_trust
from sync.journal.check import entry_counts, kept_membership, salvage_journals
from sync.journal.merge import MayErase
from sync.journal.repair_tables import PROGRESS_TABLES
from sync.journal.tables.tombstones import copy_owner_erasures
from sync.storage.database import Database


def stored_erasers(hooks: HomeHooks, home: Home, config: Config, database: Database) -> MayErase:
    """Return a rule that bars the nodes that are revoked, or no longer trusted.

    A stopped node does not evaluate grants. The erasures of their holders stay unapplied until the
    running node judges them.
    """
    policy = hooks.trust.stored_policy(home, config, database)
    group = hooks.devices.stored_group(home)
    trust = load_trust(home.path)
    devices = group.removed.union(group.names) - {did_of(home).public_key}
    barred = {key for key in devices if trust.get(key) is None}

    def may_erase(journal: str, node: bytes) -> bool:
        is_member = kept_membership(database, node, network=config.mesh.network) is not None
        return node not in barred and policy.may_erase(journal, node, is_member=is_member)

    return may_erase


def recover_entries(
    hooks: HomeHooks,
    path: Path,
    aside: Path,
    *,
    network: str,
    erasers: Callable[[Database], MayErase],
) -> list[Finding]:
    """Copy missing entries from `aside` to the database at `path`, if valid and not erased.

    The caller must hold the home's lock.

    Raises:
        UsageError: `aside` has no readable journals. Nothing was added.
    """
    hint = f"choose a file named {path}.damaged-NUMBER"
    if not aside.is_file() or aside.resolve() == path.resolve():
        raise UsageError(f"{aside} is not a database that was set aside", hint=hint)
    with closing(Database.open(str(path), schemas=hooks.tables())) as database:
        try:
            with closing(Database.unverified(str(aside))) as old, database.transaction(fsync=True):
                return _add_entries(hooks, old, database, network, erasers(database))
        except GARBLED as damage:
            raise UsageError(f"could not recover any entries: {damage}", hint=hint) from damage


def _add_entries(
    hooks: HomeHooks, old: Database, database: Database, network: str, may_erase: MayErase
) -> list[Finding]:
    require_journal_columns(old, database)
    with suppress(*GARBLED):  # the tombstones then count as missing entries
        copy_owner_erasures(old, database)
    sql = "SELECT journal FROM journal_removals WHERE is_dropped"
    removed = [name for (name,) in database.rows(sql)]
    findings = [
        warned(f"journal {name}", "skipped, because you removed it and have not refetched it", "")
        for name in removed
    ]
    before = entry_counts(database)
    found = salvage_journals(old, database, network=network, skipped=removed, may_erase=may_erase)
    added = entry_counts(database) - before
    for log in found.shown:
        why = f"{added[log.log]} entries added"
        if log.lost:
            findings.append(lost(log.title, f"{why}, {log.lost} are unusable: {log.why}"))
        else:
            findings.append(passed(log.title, why))
    findings += unreadable_logs(found)
    if added:
        for what, on_recovery in hooks.on_recovery.items():
            try:
                on_recovery(old, database, added.keys())
            except GARBLED as damage:
                findings.append(lost(what, str(damage)))
        findings += take_precautions(hooks, database, set(PROGRESS_TABLES))
    return findings or [passed("recovery", f"{old.path} has no journals")]
