"""Replace a damaged node.db with a new file that has everything that is still readable.

A wrong checksum need not mean wrong data: ordinary SQLite writes none when it copies a killed
node's log into the file. So the damaged file is read without them. If its structure and its
journals' signatures are intact, it is copied whole. Otherwise, it is copied row by row, and each
journal log as far as it verifies. If even its schema table is unreadable, `lost_schema.py` first
gathers the rows in a temporary database.

A table with a wrong checksum is *unverified*. Features take the same precautions for it as for one
that lost rows.
"""
# ruff: noqa: S608 - only the names of tables and columns are interpolated into SQL

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from io import BytesIO
from pathlib import Path
from typing import Final

import apsw

from akshi_mesh.api.findings import lost, passed, warned
from akshi_mesh.api.shapes import Finding
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.process.home import Home
from akshi_mesh.storage.catalog import is_copied
from akshi_mesh.storage.hold import AccessKind, place_hold
from akshi_mesh.storage.losses import guarded_by
from identity.files import flush_path
from identity.log_counter import counter_path
from sync.errors import DatabaseDamaged
from sync.journal.check import UNREADABLE, JournalCheck, LogCheck, check_journals, salvage_journals
from sync.journal.repair_tables import (
    CATALOG_TABLES,
    OPTIONAL_TABLES,
    SIGNED_TABLES,
    is_optional_column,
)
from sync.record_tables import discard_index
from sync.storage import log_link
from sync.storage.database import Database
from sync.storage.lost_schema import copy_tables
from sync.storage.migrations import (
    FORMAT,
    OLD_HOME_FORMAT_MAX,
    REGISTRY_TABLE,
    UNLABELED_HOME_FORMAT_MAX,
    mark_old_home,
    mark_unlabeled_home,
    never_had_table,
)
from sync.storage.raw_pages import RawPages

GARBLED: Final = (*UNREADABLE, apsw.Error)  # disk failures are other `StoreError`s
# The journal feature's own tables, which earlier releases did not have.
_FEATURE_TABLES: Final = ("journal_removals", "journal_late", "journal_known_gaps")
_OPTIONAL_TABLES: Final = (*OPTIONAL_TABLES, *_FEATURE_TABLES, "journal_handed_over")


def salvage(
    hooks: HomeHooks, path: Path, *, network: str, now_ms: int, is_log_lost: bool = False
) -> list[Finding]:
    """Rebuild the database at `path`, keep the old file beside it, and report what was kept."""
    schemas = hooks.tables()
    fresh_path = path.with_name(f"{path.name}.fresh")
    unverified = _unverified_tables(path)
    _delete(fresh_path)
    try:
        journals = _copy_whole(path, fresh_path, schemas, network)
    except GARBLED:
        journals = None
        _delete(fresh_path)
    fresh = Database.open(str(fresh_path), schemas=schemas)
    with closing(fresh), fresh.transaction(fsync=True):
        tables = [table for table in _tables(fresh) if table not in SIGNED_TABLES]
        incomplete: set[str] = set()
        if journals is None:
            tables = [table for table in tables if is_copied(table)]
            if _has_schema(path):
                incomplete, journals = _copy_rows(path, fresh, tables, network)
            else:
                with _gathered(path, schemas) as (gathered, not_found):
                    incomplete, journals = _copy_rows(gathered, fresh, tables, network)
                incomplete |= not_found.intersection(tables)
                unverified = set(tables)
                if not_found.intersection(CATALOG_TABLES):
                    journals.append(lost("journals", "some may be lost; peers may have them"))
        discard_index(fresh)  # no signature covers it
        findings = [_describe(fresh, table, incomplete, unverified) for table in tables]
        findings += journals
        findings += [warned("audit", why, "") for why in hooks.audit.check(fresh)[:1]]
        if is_log_lost:  # any table may lack rows
            incomplete = set(tables)
            findings.append(lost("latest changes", f"lost with {path.name}-wal"))
        findings += take_precautions(hooks, fresh, incomplete | unverified)
        findings += _hold_access(hooks, fresh, Home(path.parent), incomplete | unverified)
    aside = path.with_name(f"{path.name}.damaged-{now_ms}")
    for source, target in ((path, aside), (fresh_path, path)):
        for old, new in zip(_with_logs(source), _with_logs(target), strict=True):
            if old.exists():
                old.rename(new)
    counter_path(str(path)).unlink(missing_ok=True)
    log_link.remove(str(path))
    flush_path(path.parent)
    return [*findings, passed("damaged file", f"kept as {aside}")]


def take_precautions(hooks: HomeHooks, database: Database, tables: set[str]) -> list[Finding]:
    """Have features halt whatever relies on `tables`, which may be incomplete or wrong."""
    halted = (on_loss(database, frozenset(tables)) for on_loss in hooks.on_loss)
    return [warned("precaution", why, "") for why in halted if why]


def _hold_access(hooks: HomeHooks, fresh: Database, home: Home, tables: set[str]) -> list[Finding]:
    """Put on hold what `tables` guard. This must precede the replacement of the database."""
    kinds = guarded_by(tables)
    if not kinds:
        return []
    if AccessKind.TOKENS in kinds:
        hooks.client.suspend_tokens(fresh)
    place_hold(home.hold_path, kinds, "its database was repaired")
    why = (
        f"revocations may be lost, so these wait for your confirmation: {', '.join(sorted(kinds))}"
    )
    return [warned("precaution", why, "")]


def _unverified_tables(path: Path) -> set[str]:
    """Return the tables that have a page with a wrong checksum."""
    unverified: set[str] = set()
    with suppress(*GARBLED), closing(Database.unverified(str(path))) as damaged:
        # An unfinished query keeps page 1 and the schema in memory, even after an error.
        with closing(damaged.execute("SELECT 1 FROM sqlite_schema")):
            unverified.update(_tables(damaged))
            if damaged.value("PRAGMA checksum_verification = ON") == "1":
                unverified -= {table for table in unverified if _is_readable(damaged, table)}
    return unverified


def _is_readable(database: Database, table: str) -> bool:
    with suppress(*GARBLED):
        for _ in database.execute(f'SELECT * FROM "{table}" NOT INDEXED'):
            pass
        return True
    return False


def _has_schema(path: Path) -> bool:
    with suppress(*GARBLED), closing(Database.unverified(str(path))) as damaged:
        return _is_readable(damaged, "sqlite_schema")
    return False


@contextmanager
def _gathered(path: Path, schemas: Sequence[str]) -> Iterator[tuple[Path, set[str]]]:
    """Yield a database with the rows that `copy_tables` finds, and the incomplete tables."""
    gathered = path.with_name(f"{path.name}.gathered")
    log = _with_logs(path)[1]
    _delete(gathered)
    try:
        with (
            path.open("rb") as file,
            log.open("rb") if log.exists() else BytesIO() as log_file,
            closing(Database.open(str(gathered), schemas=schemas)) as target,
        ):
            target.execute("PRAGMA foreign_keys = OFF")
            with target.transaction():
                sql = "SELECT name FROM sqlite_schema WHERE type = 'trigger'"
                for (trigger,) in target.rows(sql):  # the rows already include their effects
                    target.execute(f'DROP TRIGGER "{trigger}"')
                pages = RawPages(file, log_file)
                incomplete = copy_tables(pages, target)
                if found := pages.user_version():
                    target.execute(f"PRAGMA user_version = {min(found, FORMAT)}")
        yield gathered, incomplete
    finally:
        _delete(gathered)


def _copy_whole(
    path: Path, fresh_path: Path, schemas: Sequence[str], network: str
) -> list[Finding]:
    """Copy all pages with new checksums, which also preserves the journals' feed positions.

    Return the findings about journals. Raises one of GARBLED if anything else is wrong.
    """
    with closing(Database.unverified(str(path))) as damaged:
        damaged.back_up(fresh_path)
    # The damaged file is kept, so a migration needs no further copy.
    with closing(Database.open(str(fresh_path), schemas=schemas, is_derived=True)) as fresh:
        found = check_journals(fresh, network=network)
        is_readable = all(_is_readable(fresh, table) for table in _tables(fresh))
        if fresh.check() or not (found.is_sound and is_readable):
            raise DatabaseDamaged(str(path), "its content is corrupt")
    return [finding_of(log) for log in found.shown]


def _copy_rows(
    path: Path, fresh: Database, tables: list[str], network: str
) -> tuple[set[str], list[Finding]]:
    """Copy `tables` and the journals. Return the incomplete tables, and the journals' findings."""
    incomplete = set(tables)
    try:
        with closing(Database.unverified(str(path))) as damaged:
            for table in tables:
                with suppress(*GARBLED):
                    if _copy_table(damaged, fresh, table):
                        incomplete.remove(table)
            found_format = damaged.value("PRAGMA user_version")
            if found_format <= OLD_HOME_FORMAT_MAX:
                mark_old_home(fresh)  # its rows were copied without a migration
            if found_format <= UNLABELED_HOME_FORMAT_MAX:
                mark_unlabeled_home(fresh)
            require_journal_columns(damaged, fresh)
            found = salvage_journals(damaged, fresh, network=network)
            return incomplete, [*map(finding_of, found.shown), *unreadable_logs(found)]
    except GARBLED as damage:
        return incomplete, [lost("rest of the store", f"lost: {damage}")]


def _tables(database: Database) -> list[str]:
    names = database.rows("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rowid")
    return [name for (name,) in names if not name.startswith(("sqlite_", REGISTRY_TABLE))]


def _copy_table(damaged: Database, fresh: Database, table: str) -> bool:
    """Copy a table's readable rows, scanning from both ends to get past a corrupt page.

    Return whether those were all.
    """
    quoted = f'"{table}"'
    there = {column[1] for column in damaged.rows(f"PRAGMA table_info({quoted})")}
    columns = [
        column for column in fresh.rows(f"PRAGMA table_info({quoted})") if column[1] in there
    ]
    if not columns:
        return never_had_table(damaged, table)
    # In `table_info`, field 1 is the column's name and field 5 its position in the primary key.
    key = [
        f'"{column[1]}"' for column in sorted(columns, key=lambda column: column[5]) if column[5]
    ]
    names = ", ".join(f'"{column[1]}"' for column in columns)
    marks = ", ".join("?" * len(columns))
    insert = f"INSERT OR IGNORE INTO {quoted} ({names}) VALUES ({marks})"
    for order in ("ASC", "DESC"):
        by = ", ".join(f"{column} {order}" for column in key or ["rowid"])
        with suppress(*GARBLED):
            for row in damaged.execute(f"SELECT {names} FROM {quoted} ORDER BY {by}"):
                fresh.execute(insert, row)
            # INSERT OR IGNORE silently skips rows that violate a constraint.
            return _count(fresh, table) >= _count(damaged, table)
    return False


def _count(database: Database, table: str) -> int:
    return int(database.value(f'SELECT count(*) FROM "{table}" NOT INDEXED'))


def require_journal_columns(damaged: Database, fresh: Database) -> None:
    """Raise `DatabaseDamaged` if a journal table is missing a column."""
    columns = (
        "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c"
        " WHERE t.type = 'table' AND t.name LIKE 'journal~_%' ESCAPE '~'"
    )
    lacking = set(fresh.rows(columns)) - set(damaged.rows(columns))
    there = {table for table, _ in damaged.rows(columns)}
    lacking = {pair for pair in lacking if pair[0] in there or pair[0] not in _OPTIONAL_TABLES}
    lacking = {pair for pair in lacking if not is_optional_column(*pair)}
    if lacking:
        table, column = min(lacking)
        raise DatabaseDamaged(damaged.path, f"table {table} has no column {column}")


def _with_logs(path: Path) -> list[Path]:
    """Return the paths of a database and its WAL and shared-memory files."""
    return [path, path.with_name(f"{path.name}-wal"), path.with_name(f"{path.name}-shm")]


def _delete(path: Path) -> None:
    for file in _with_logs(path):
        file.unlink(missing_ok=True)


def _describe(fresh: Database, table: str, incomplete: set[str], unverified: set[str]) -> Finding:
    what = f"table {table}"
    count = _count(fresh, table)
    kept = f"{count} rows kept{' unverified' if table in unverified else ''}"
    if table in incomplete:
        return lost(what, f"{kept}, others are lost" if count else "lost")
    return warned(what, kept, "") if table in unverified else passed(what, kept)


def finding_of(log: LogCheck) -> Finding:
    what = log.title
    if log.lost:
        return lost(what, f"{log.proven} entries kept, {log.lost} lost here; peers may have them")
    return passed(what, f"{log.proven} entries kept")


def unreadable_logs(found: JournalCheck) -> list[Finding]:
    why = f"{found.unreadable} logs are unreadable; peers may have them"
    return [lost("journals", why)] if found.unreadable else []
