"""Check and repair the node's database, and check its agents' databases.

`repair_store` has two strategies:

- If pages are corrupt or a table is missing, it copies every readable row into a new file and keeps
  the old file next to it. Journals are copied only as far as their signatures verify.
- If all pages are intact, it truncates each invalid journal log to its verified prefix.

The findings report how much was lost. Peers resend the journal entries and tasks that they still
have.
"""

import contextlib
import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import trio

from akshi_mesh.api.findings import failed, passed, report_of
from akshi_mesh.api.shapes import CheckReport, Finding
from akshi_mesh.context.home_hooks import home_hooks
from akshi_mesh.process.home import Home
from sandbox.agents.databases import Databases, agents_with_database
from sandbox.errors import ActFailed, JailMissing
from sandbox.runtimes.scan import Level, scan
from sandbox.runtimes.wasm.zygote import Zygote
from sync.errors import DatabaseDamaged, StoreError
from sync.journal.check import LogCheck, check_journals, repair_journals, salvage_journals
from sync.search import forget_index
from sync.storage.database import Database

REPAIR = "akshi-node fsck --repair"
PAGES_SHOWN_MAX = 5
# Earlier releases did not have these tables, and journals can be verified without them.
_OPTIONAL_TABLES = (
    *("journal_handed_over", "journal_members", "journal_removals", "journal_relayed"),
    *("journal_arrivals", "journal_feed_runs", "journal_withdrawals"),
    *("journal_tombstones", "journal_confirmations"),
)


def check_store(path: Path, *, network: str) -> CheckReport:
    """Check the node database at `path` without repairing it.

    Raises:
        StoreError: The file cannot be opened, for a reason other than corruption.
    """
    if not path.exists():
        return report_of([passed("store", "none yet")])
    findings: list[Finding] = []
    try:
        with _opened(path) as database:
            for finding in find_in_store(database, network=network):
                findings.append(finding)
    except DatabaseDamaged as damage:
        findings.append(failed("journals" if findings else "store", damage.why, REPAIR))
    return report_of(findings)


def find_in_store(reader: Database, *, network: str) -> Iterator[Finding]:
    """Check every page, journal, audit record and approval, and yield the findings.

    Raises:
        DatabaseDamaged: Corruption prevents the remaining checks.
    """
    pages = reader.check()
    yield from (failed("pages", why, REPAIR) for why in pages[:PAGES_SHOWN_MAX])
    if not pages:
        yield passed("pages", "all checksums match")
    yield from map(_journal, check_journals(reader, network=network).shown)
    wrong = home_hooks().audit.check(reader)
    # Offer no repair: it could not restore an audit record, and must not hide the loss.
    yield from (failed("audit", why, remedy="") for why in wrong[:PAGES_SHOWN_MAX])
    if not wrong:
        yield passed("audit", "all records verified")
    # An unreadable row approves nothing; the agent asks again.
    lost = home_hooks().approvals.check(reader)
    yield from (failed("approvals", why, remedy="") for why in lost[:PAGES_SHOWN_MAX])
    for why, remedy in home_hooks().agents.check_records(reader):
        yield failed("records of agents", why, remedy)


def repair_store(path: Path, *, network: str, now_ms: int) -> CheckReport:
    """Repair the node database, keeping all intact data. The caller must hold the home's lock.

    `now_ms` goes into the name under which a corrupt file is kept. The report lists what was kept
    and lost. Its `ok` is always true, because the remaining data is consistent.
    """
    if not path.exists():
        return report_of([passed("store", "none yet")])
    for index in (path.parent / "cache").glob("search-*.db"):
        forget_index(index)  # the node rebuilds it from the intact entries
    try:
        with _opened(path) as database:
            if not database.check():
                with database.transaction(fsync=True):
                    found = repair_journals(database, network=network)
                return report_of(
                    [_finding_of(log) for log in found.shown] or [passed("store", "sound")]
                )
    except DatabaseDamaged:
        pass  # fall back to salvaging rows into a new file
    return _salvage(path, network=network, now_ms=now_ms)


def _salvage(path: Path, *, network: str, now_ms: int) -> CheckReport:
    from akshi_mesh.storage.tables import TABLES  # imports every service, which would be a cycle

    fresh_path = path.with_name(f"{path.name}.fresh")
    for stale in _with_logs(fresh_path):
        stale.unlink(missing_ok=True)
    findings: list[Finding] = []
    with _opened(fresh_path, TABLES) as fresh, fresh.transaction(fsync=True):
        incomplete = set(_tables(fresh))
        try:
            with contextlib.closing(Database.read_only(str(path), as_found=True)) as damaged:
                for table in _tables(fresh):
                    is_complete, why = _copy_table(damaged, fresh, table)
                    findings.append(passed(f"table {table}", why))
                    if is_complete:
                        incomplete.discard(table)
                _require_journal_columns(damaged, fresh)
                found = salvage_journals(damaged, fresh, network=network)
                findings += [_finding_of(log) for log in found.shown]
        except DatabaseDamaged as damage:
            findings.append(passed("rest of the store", f"lost: {damage.why}"))
        closed = (on_loss(fresh, frozenset(incomplete)) for on_loss in home_hooks().on_loss)
        findings += [passed("because of the loss", why) for why in closed if why]
    aside = path.with_name(f"{path.name}.damaged-{now_ms}")
    for old, kept in zip(_with_logs(path), _with_logs(aside), strict=True):
        if old.exists():
            old.rename(kept)
    for new, target_path in zip(_with_logs(fresh_path), _with_logs(path), strict=True):
        if new.exists():
            new.rename(target_path)
    findings.append(passed("damaged file", f"kept as {aside}"))
    return report_of(findings)


def _tables(database: Database) -> list[str]:
    """Return the tables to copy row by row. Journal tables are verified and copied separately."""
    names = database.rows("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rowid")
    return [name for (name,) in names if not name.startswith(("journal_", "sqlite_", "store_"))]


def _copy_table(damaged: Database, fresh: Database, table: str) -> tuple[bool, str]:
    """Copy a table's readable rows, scanning from both ends to get past a corrupt page.

    Returns:
        Whether all rows were copied, and a human-readable summary.
    """
    quoted = f'"{table}"'
    there = {column[1] for column in damaged.rows(f"PRAGMA table_info({quoted})")}
    columns = [
        column for column in fresh.rows(f"PRAGMA table_info({quoted})") if column[1] in there
    ]
    if not columns:
        return False, "lost"
    # In `table_info`, field 1 is the column's name and field 5 its position in the primary key.
    key = [
        f'"{column[1]}"' for column in sorted(columns, key=lambda column: column[5]) if column[5]
    ]
    names = ", ".join(f'"{column[1]}"' for column in columns)
    marks = ", ".join("?" * len(columns))
    insert = f"INSERT OR IGNORE INTO {quoted} ({names}) VALUES ({marks})"  # noqa: S608
    is_complete = False
    for order in ("ASC", "DESC"):
        by = ", ".join(f"{column} {order}" for column in key or ["rowid"])
        try:
            for row in damaged.execute(f"SELECT {names} FROM {quoted} ORDER BY {by}"):  # noqa: S608
                fresh.execute(insert, row)
        except DatabaseDamaged:
            continue
        is_complete = True
        break
    kept = fresh.value(f"SELECT count(*) FROM {quoted}")  # noqa: S608
    if is_complete:  # INSERT OR IGNORE silently skips rows that violate a constraint
        is_complete = kept >= damaged.value(f"SELECT count(*) FROM {quoted}")  # noqa: S608
    return is_complete, f"{kept} rows kept" + ("" if is_complete else ", others are lost")


def _require_journal_columns(damaged: Database, fresh: Database) -> None:
    """Raise `DatabaseDamaged` if a journal table is missing a column."""
    columns = (
        "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c"
        " WHERE t.type = 'table' AND t.name LIKE 'journal~_%' ESCAPE '~'"
    )
    lacking = set(fresh.rows(columns)) - set(damaged.rows(columns))
    there = {table for table, _ in damaged.rows(columns)}
    lacking = {pair for pair in lacking if pair[0] in there or pair[0] not in _OPTIONAL_TABLES}
    lacking.discard(("journal_logs", "unsynced_from"))  # added in format 16
    lacking -= {("journal_logs", "erased"), ("journal_logs", "withheld")}  # in format 18
    if lacking:
        table, column = min(lacking)
        raise DatabaseDamaged(damaged.path, f"table {table} has no column {column}")


@contextlib.contextmanager
def _opened(path: Path, schemas: Sequence[str] = ()) -> Iterator[Database]:
    database = Database.open(str(path), schemas=schemas)
    try:
        yield database
    finally:
        with contextlib.suppress(StoreError):
            database.close()


def _with_logs(path: Path) -> list[Path]:
    """Return the paths of a database and its WAL and shared-memory files."""
    return [path, path.with_name(f"{path.name}-wal"), path.with_name(f"{path.name}-shm")]


def _journal(log: LogCheck) -> Finding:
    what = log.title
    if log.why is None:
        return passed(what, f"{log.proven} entries verified")
    return failed(what, f"{log.proven} of {log.size} entries verified: {log.why}", REPAIR)


def _finding_of(log: LogCheck) -> Finding:
    what = log.title
    if log.lost:
        return passed(what, f"{log.proven} entries kept, {log.lost} lost here; peers may have them")
    return passed(what, f"{log.proven} entries kept")


def check_databases_offline(home: Home, *, minimum: Level) -> list[Finding]:
    """Check each agent's database while the node is stopped."""
    if not agents_with_database(home.databases_path):
        return []
    try:
        scan().require(minimum)
    except JailMissing as missing:
        return [passed("agents' databases", f"not checked: {missing}")]
    if not os.access(home.databases_path, os.W_OK):
        return [passed("agents' databases", "not checked: this disk is read-only")]
    return trio.run(_check_with_own_zygote, home, minimum)


async def _check_with_own_zygote(home: Home, minimum: Level) -> list[Finding]:
    async with trio.open_nursery() as nursery:
        zygote = Zygote(jail_required=minimum == "jail")
        await nursery.start(zygote.run)
        databases = Databases(home.databases_path, zygote)
        findings = await check_databases(databases, home)
        databases.close()
        nursery.cancel_scope.cancel()
    return findings


async def check_databases(databases: Databases, home: Home) -> list[Finding]:
    """Check every agent database, even for agents that are no longer configured."""
    findings: list[Finding] = []
    for agent in databases.agents():
        try:
            wrong = await databases.check(agent)
        except ActFailed as failure:
            wrong = [failure.why]
        what = f"database of agent {agent}"
        if wrong:
            findings.append(failed(what, "; ".join(wrong), _recovery_hint(home, agent)))
        else:
            findings.append(passed(what, "sound"))
    return findings


def _recovery_hint(home: Home, agent: str) -> str:
    """Return a hint on how to restore a corrupt agent database or move it aside."""
    file = shlex.quote(str(home.databases_path / f"{agent}.db"))
    names = [f"{file}*"] if any(home.databases_path.glob(f"{agent}.db*")) else []
    if (kept := home.databases_path / f"{agent}.kept").exists():
        names.append(shlex.quote(str(kept)))
    aside = shlex.quote(str(home.databases_path / f"{agent}.aside"))
    return (
        f"restore a copy of {file}, or start with an empty database: akshi-node stop; mkdir "
        f"{aside} && mv {' '.join(names)} {aside}"
    )
