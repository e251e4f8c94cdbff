"""Check and repair the store of a node; check the databases of its agents.

`repair_store` does what the damage needs:

    damaged pages,    everything readable is copied into a fresh file, row by row; journals
    a lost table      only as far as their signatures prove them; the old file stays beside it
    sound pages       a log that does not hold is cut back to what its signatures prove

Each finding says how much is lost. Lost journal entries come back from peers that hold them, and
the senders of lost tasks offer them again.
"""

import contextlib
import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import trio

from akshi_mesh.api.shapes import CheckReport, Finding
from akshi_mesh.context.hooks import home_hooks
from akshi_mesh.process.home import Home
from identity.keys import Did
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
# A database of release 0.1.0 lacks these tables; its journals are proven without them.
_OPTIONAL_TABLES = ("journal_handed_over", "journal_members")


def check_store(path: Path, *, network: str) -> CheckReport:
    """Check the store at `path`, and change nothing.

    Raises:
        StoreError: the file cannot be opened, for a reason that is not damage.
    """
    if not path.exists():
        return report_of([_passed("store", "none yet")])
    findings: list[Finding] = []
    try:
        with _opened(path) as database:
            for finding in find_in_store(database, network=network):
                findings.append(finding)
    except DatabaseDamaged as damage:
        findings.append(_bad("journals" if findings else "store", damage.why))
    return report_of(findings)


def find_in_store(reader: Database, *, network: str) -> Iterator[Finding]:
    """Read every page, journal, audit record and approval, and yield what is found.

    Raises:
        DatabaseDamaged: the rest cannot be read.
    """
    pages = reader.check()
    yield from (_bad("pages", why) for why in pages[:PAGES_SHOWN_MAX])
    if not pages:
        yield _passed("pages", "every checksum holds")
    yield from map(_journal, check_journals(reader, network=network).logs)
    wrong = home_hooks().check_audit(reader)
    # No repair brings a record back, and none may hide that it is gone.
    yield from (_bad("audit", why, remedy="") for why in wrong[:PAGES_SHOWN_MAX])
    if not wrong:
        yield _passed("audit", "every record holds")
    # An unreadable row approves nothing; the agent asks again.
    lost = home_hooks().check_approvals(reader)
    yield from (_bad("approvals", why, remedy="") for why in lost[:PAGES_SHOWN_MAX])
    for why, remedy in home_hooks().check_agent_records(reader):
        yield _bad("records of agents", why, remedy=remedy)


def repair_store(path: Path, *, network: str, now_ms: int) -> CheckReport:
    """Keep the intact data. The caller holds the home's lock; `now_ms` names the old file.

    Returns:
        What was found, and what became of it. `ok` is true: what is left now is sound.
    """
    if not path.exists():
        return report_of([_passed("store", "none yet")])
    for index in (path.parent / "cache").glob("search-*.db"):
        forget_index(index)  # the node rebuilds it from the intact entries
    try:
        with _opened(path) as database:
            if not database.check():
                with database.transaction(fsync=True):
                    found = repair_journals(database, network=network)
                return report_of(
                    [_finding_of(log) for log in found.logs] or [_passed("store", "sound")]
                )
    except DatabaseDamaged:
        pass  # then only copying helps
    return _salvage(path, network=network, now_ms=now_ms)


def _salvage(path: Path, *, network: str, now_ms: int) -> CheckReport:
    from akshi_mesh.storage.tables import TABLES  # those of all services, also of this feature's

    fresh_path = path.with_name(f"{path.name}.fresh")
    for stale in _with_logs(fresh_path):
        stale.unlink(missing_ok=True)
    findings: list[Finding] = []
    with _opened(fresh_path, TABLES) as fresh, fresh.transaction(fsync=True):
        incomplete = set(_tables(fresh))
        try:
            with _as_found(path) as damaged:
                for table in _tables(fresh):
                    is_whole, why = _copied(damaged, fresh, table)
                    findings.append(_passed(f"table {table}", why))
                    incomplete -= {table} if is_whole else set()
                _refuse_cut_journals(damaged, fresh)
                found = salvage_journals(damaged, fresh, network=network)
                findings += [_finding_of(log) for log in found.logs]
        except DatabaseDamaged as damage:
            findings.append(_passed("rest of the store", f"lost: {damage.why}"))
        closed = (on_loss(fresh, frozenset(incomplete)) for on_loss in home_hooks().on_loss)
        findings += [_passed("because of the loss", why) for why in closed if why]
    aside = path.with_name(f"{path.name}.damaged-{now_ms}")
    for old, kept in zip(_with_logs(path), _with_logs(aside), strict=True):
        if old.exists():
            old.rename(kept)
    for new, target_path in zip(_with_logs(fresh_path), _with_logs(path), strict=True):
        if new.exists():
            new.rename(target_path)
    findings.append(_passed("damaged file", f"kept as {aside}"))
    return report_of(findings)


def _tables(database: Database) -> list[str]:
    """Return the tables that are copied by row; journals are copied by proof instead."""
    names = database.rows("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rowid")
    return [name for (name,) in names if not name.startswith(("journal_", "sqlite_", "store_"))]


def _copied(damaged: Database, fresh: Database, table: str) -> tuple[bool, str]:
    """Copy the rows of one table that can be read: from the front, and then from the end.

    Returns:
        True if these are all, and the same for people.
    """
    quoted = f'"{table}"'
    there = {column[1] for column in damaged.rows(f"PRAGMA table_info({quoted})")}
    columns = [one for one in fresh.rows(f"PRAGMA table_info({quoted})") if one[1] in there]
    if not columns:
        return False, "lost"
    key = [f'"{column[1]}"' for column in sorted(columns, key=lambda one: one[5]) if column[5]]
    names = ", ".join(f'"{column[1]}"' for column in columns)
    marks = ", ".join("?" * len(columns))
    insert = f"INSERT OR IGNORE INTO {quoted} ({names}) VALUES ({marks})"  # noqa: S608
    is_whole = False
    for order in ("ASC", "DESC"):
        by = ", ".join(f"{column} {order}" for column in key or ["rowid"])
        try:
            for row in damaged.execute(f"SELECT {names} FROM {quoted} ORDER BY {by}"):  # noqa: S608
                fresh.execute(insert, row)
        except DatabaseDamaged:
            continue
        is_whole = True
        break
    kept = fresh.value(f"SELECT count(*) FROM {quoted}")  # noqa: S608
    if is_whole:  # skip a row that violates a constraint
        is_whole = kept >= damaged.value(f"SELECT count(*) FROM {quoted}")  # noqa: S608
    return is_whole, f"{kept} rows kept" + ("" if is_whole else ", others are lost")


def _refuse_cut_journals(damaged: Database, fresh: Database) -> None:
    """Raise `DatabaseDamaged` if a table of the journals lacks a column."""
    columns = (
        "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c"
        " WHERE t.type = 'table' AND t.name LIKE 'journal~_%' ESCAPE '~'"
    )
    lacking = set(fresh.rows(columns)) - set(damaged.rows(columns))
    there = {table for table, _ in damaged.rows(columns)}
    lacking = {one for one in lacking if one[0] in there or one[0] not in _OPTIONAL_TABLES}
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


@contextlib.contextmanager
def _as_found(path: Path) -> Iterator[Database]:
    database = Database.read_only(str(path), as_found=True)
    try:
        yield database
    finally:
        database.close()


def _with_logs(path: Path) -> list[Path]:
    """Return the file, and those that SQLite keeps beside it."""
    return [path, path.with_name(f"{path.name}-wal"), path.with_name(f"{path.name}-shm")]


def _journal(log: LogCheck) -> Finding:
    what = f"journal {log.journal}, log of {Did(log.author)}"
    if log.why is None:
        return _passed(what, f"{log.proven} entries proven")
    return _bad(what, f"{log.proven} of {log.size} entries proven: {log.why}")


def _finding_of(log: LogCheck) -> Finding:
    what = f"journal {log.journal}, log of {Did(log.author)}"
    if log.lost:
        return _passed(
            what, f"{log.proven} entries kept, {log.lost} lost here; peers may have them"
        )
    return _passed(what, f"{log.proven} entries kept")


def _passed(what: str, why: str) -> Finding:
    return {"what": what, "ok": True, "why": why, "remedy": ""}


def _bad(what: str, why: str, *, remedy: str = REPAIR) -> Finding:
    return {"what": what, "ok": False, "why": why, "remedy": remedy}


def report_of(findings: list[Finding]) -> CheckReport:
    """Return the report with these findings."""
    return {"ok": all(finding["ok"] for finding in findings), "findings": findings}


def check_databases_offline(home: Home, *, minimum: Level) -> list[Finding]:
    """Return a finding for each agent's database of a node that does not run."""
    if not agents_with_database(home.databases_path):
        return []
    try:
        scan().require(minimum)
    except JailMissing as missing:
        return [_not_checked(str(missing))]
    if not os.access(home.databases_path, os.W_OK):
        return [_not_checked("this disk is read-only")]
    return trio.run(_check_alone, home, minimum)


async def _check_alone(home: Home, minimum: Level) -> list[Finding]:
    async with trio.open_nursery() as nursery:
        zygote = Zygote(jail_required=minimum == "jail")
        await nursery.start(zygote.run)
        databases = Databases(home.databases_path, zygote)
        findings = await check_databases(databases, home)
        databases.close()
        nursery.cancel_scope.cancel()
    return findings


async def check_databases(databases: Databases, home: Home) -> list[Finding]:
    """Return a finding for each database, those of agents that are configured no more included."""
    findings: list[Finding] = []
    for agent in databases.agents():
        try:
            wrong = await databases.check(agent)
        except ActFailed as failure:
            wrong = [failure.why]
        finding: Finding = {
            "what": f"database of agent {agent}",
            "ok": not wrong,
            "why": "; ".join(wrong) or "sound",
            "remedy": _start_empty(home, agent) if wrong else "",
        }
        findings.append(finding)
    return findings


def _start_empty(home: Home, agent: str) -> str:
    """Return the remedy: a copy, or the commands that put the damaged file aside."""
    file = shlex.quote(str(home.databases_path / f"{agent}.db"))
    names = [f"{file}*"] if any(home.databases_path.glob(f"{agent}.db*")) else []
    if (kept := home.databases_path / f"{agent}.kept").exists():
        names.append(shlex.quote(str(kept)))
    aside = shlex.quote(str(home.databases_path / f"{agent}.aside"))
    return (
        f"put a copy of {file} back, or start with an empty one:"
        f" akshi-node stop; mkdir {aside} && mv {' '.join(names)} {aside}"
    )


def _not_checked(why: str) -> Finding:
    return {"what": "agents' databases", "ok": True, "why": f"not checked: {why}", "remedy": ""}
