"""Check and repair the node's database, and check its agents' databases.

`repair_store` has two strategies:

- If pages are corrupt or a table is missing, `salvage.py` builds a new file.
- If all pages are intact, it deletes the batches of journal entries that do not verify.

The findings report how much was lost. Peers resend the journal entries and tasks that they still
have.
"""

import contextlib
import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import trio

from akshi_mesh.api.findings import failed, passed, report_of
from akshi_mesh.api.shapes import CheckReport, Finding
from akshi_mesh.config.model import Config
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.node.salvage import finding_of, salvage
from akshi_mesh.process.home import Home
from sandbox.agents.databases import Databases, agents_with_database
from sandbox.errors import ActFailed, JailMissing
from sandbox.runtimes.scan import Level, scan
from sandbox.runtimes.wasm.zygote import Zygote
from sync.errors import DatabaseDamaged, LogLost, StoreError
from sync.journal.check import LogCheck, check_journals, repair_journals
from sync.search import forget_index
from sync.storage.database import Database

REPAIR = "akshi-node fsck --repair"
PAGES_SHOWN_MAX = 5


def check_store(hooks: HomeHooks, path: Path, *, network: str) -> CheckReport:
    """Check the node database at `path` without repairing it.

    Raises:
        StoreError: The file cannot be opened, for a reason other than corruption.
    """
    if not path.exists():
        return report_of([passed("store", "none yet")])
    findings: list[Finding] = []
    try:
        with _opened(path) as database:
            for finding in find_in_store(hooks, database, network=network):
                findings.append(finding)
    except DatabaseDamaged as damage:
        findings.append(failed("journals" if findings else "store", damage.why, REPAIR))
    return report_of(findings)


def find_in_store(hooks: HomeHooks, reader: Database, *, network: str) -> Iterator[Finding]:
    """Check every page, journal, audit record and approval, and yield the findings.

    Raises:
        DatabaseDamaged: Corruption prevents the remaining checks.
    """
    pages = reader.check()
    yield from (failed("pages", why, REPAIR) for why in pages[:PAGES_SHOWN_MAX])
    if not pages:
        yield passed("pages", "all checksums match")
    yield from map(_journal, check_journals(reader, network=network).shown)
    wrong = hooks.audit.check(reader)
    # Offer no repair: it could not restore an audit record, and must not hide the loss.
    yield from (failed("audit", why, remedy="") for why in wrong[:PAGES_SHOWN_MAX])
    if not wrong:
        yield passed("audit", "all records verified")
    # An unreadable row approves nothing; the agent asks again.
    lost = hooks.approvals.check(reader)
    yield from (failed("approvals", why, remedy="") for why in lost[:PAGES_SHOWN_MAX])
    for why, remedy in hooks.agents.check_records(reader):
        yield failed("records of agents", why, remedy)


def check_entry_files(
    hooks: HomeHooks, home: Home, config: Config, hashes: bool
) -> tuple[list[Finding], list[str]]:
    """Return the findings about the files of entries, and the names of those that are lost."""
    if home.database_path.exists():
        with (
            contextlib.suppress(DatabaseDamaged),  # the check of the database reports it
            contextlib.closing(Database.read_only(str(home.database_path))) as database,
        ):
            return hooks.files.check(hooks, home, config, database, hashes=hashes)
    return [], []


def repair_store(hooks: HomeHooks, path: Path, *, network: str, now_ms: int) -> CheckReport:
    """Repair the node database, keeping all intact data. The caller must hold the home's lock.

    `now_ms` goes into the name under which a corrupt file is kept. The report lists what was kept
    and lost. Its `ok` is always true, because the remaining data is consistent.
    """
    if not path.exists():
        return report_of([passed("store", "none yet")])
    for index in (path.parent / "cache").glob("search-*.db"):
        forget_index(index)  # the node rebuilds it from the intact entries
    is_log_lost = False
    try:
        with _opened(path) as database:
            if not database.check():
                with database.transaction(fsync=True):
                    found = repair_journals(database, network=network)
                return report_of(
                    [finding_of(log) for log in found.shown] or [passed("store", "sound")]
                )
    except DatabaseDamaged as damage:  # fall back to salvaging rows into a new file
        is_log_lost = isinstance(damage, LogLost)
    return report_of(salvage(hooks, path, network=network, now_ms=now_ms, is_log_lost=is_log_lost))


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[Database]:
    database = Database.open(str(path), schemas=())
    try:
        yield database
    finally:
        with contextlib.suppress(StoreError):
            database.close()


def _journal(log: LogCheck) -> Finding:
    what = log.title
    if log.why is None:
        return passed(what, f"{log.proven} entries verified")
    return failed(what, f"{log.proven} of {log.size} entries verified: {log.why}", REPAIR)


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
