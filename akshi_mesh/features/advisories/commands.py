"""`advisories list`, `check`, `refresh` and `dismiss`. None of them asks the running node."""

from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command, print_report
from akshi_mesh.errors import CommandFailed, Refused, UsageError

if TYPE_CHECKING:
    from sandbox.advisories.catalog import Catalog
    from sandbox.advisories.status import FeatureUsers

Shipped = Annotated[
    bool, Option("--shipped", help="Use only the list in the package, as a release does.")
]


def register(app: click.Group) -> None:
    command(app, "list")(list_)
    command(app, "check")(check)
    command(app, "refresh")(refresh)
    command(app, "dismiss")(dismiss)


def list_(session: Session, *, shipped: Shipped = False) -> None:
    """Show the known advisories, and whether each reaches this node.

    Example: akshi-node advisories list
    """
    from akshi_mesh.process.advisories import summary
    from sandbox.advisories.engine import installed_engine
    from sandbox.advisories.status import compare

    users = _feature_users(session, shipped=shipped)
    status = compare(_catalog(session, shipped=shipped), installed_engine(), users)
    session.rows(
        [asdict(one) for one in status.exposures],
        lambda one: (
            one["id"],
            one["published"],
            one["state"],
            one["summary"] + ("" if one["state"] == "not affected" else f" ({one['why']})"),
        ),
        empty="no advisories",
    )
    output.note(summary(status))
    output.note(f"from {status.source}")


def check(
    session: Session,
    *,
    max_age_days: Annotated[
        int | None, Option(metavar="DAYS", help="Also fail if the list is older.")
    ] = None,
    shipped: Shipped = False,
) -> None:
    """Fail if a known advisory reaches this node. Needs no network.

    Example: akshi-node advisories check --max-age-days 7
    """
    from akshi_mesh.process.advisories import advisory_findings

    own = None if shipped else session.home.advisories_path
    users = _feature_users(session, shipped=shipped)
    findings = list(advisory_findings(own, users, age_days_max=max_age_days))
    is_ok = all(found["ok"] for found in findings)
    print_report(session, {"ok": is_ok, "findings": findings}, what="the check")


def refresh(
    session: Session,
    file: Annotated[
        Path | None, Argument("FILE", help="Records of OSV as JSON; else OSV's API is asked.")
    ] = None,
    *,
    url: Annotated[str | None, Option(help="Ask this mirror of OSV's /v1/query.")] = None,
    shipped: Shipped = False,
) -> None:
    """Fetch the newest advisories, and check them.

    Example: akshi-node advisories refresh
    """
    from akshi_mesh.features.advisories import fetch
    from akshi_mesh.process.advisories import today

    if file is not None and url is not None:
        raise UsageError("give FILE or --url, not both")
    if not shipped:
        session.require_home()
    if file is None:
        found = fetch.from_api(session, url)
        as_of = today()
        source = "OSV's API" if url is None else "a mirror of OSV's API"
    else:
        # A file does not say when it was saved, but that was after its newest change.
        found = fetch.from_file(file)
        source = "a file, which may be incomplete"
        as_of = min(max(one.modified for one in found).date(), today())
    known = _catalog(session, shipped=shipped)
    updated = known.updated(found, as_of=as_of, source=source)
    _store(session, updated, shipped=shipped)
    output.note(f"{len(found)} read, {len(updated.advisories) - len(known.advisories)} of them new")
    check(session, shipped=shipped)


def dismiss(
    session: Session,
    advisory: Annotated[str, Argument("ID", help="The id of the advisory, or an alias.")],
    why: Annotated[str, Argument("WHY", help="Why it does not reach this node.")],
    *,
    shipped: Shipped = False,
) -> None:
    """Record that an advisory does not reach this node.

    Example: akshi-node advisories dismiss RUSTSEC-2026-0566 "wasmtime's WASI is not linked"
    """
    from sandbox.advisories.catalog import Assessment

    if not shipped:
        session.require_home()
    if not why.strip():
        raise UsageError("WHY is empty", hint="say what the fault needs, and this node lacks")
    known = _catalog(session, shipped=shipped)
    faults = ({name for one in fault for name in one.names} for fault in known.faults())
    names = next((names for names in faults if advisory in names), None)
    if names is None:
        raise UsageError(f"no advisory {advisory!r}", hint="akshi-node advisories list")
    if not shipped and names & _catalog(session, shipped=True).assessments.keys():
        why = f"this release has assessed {advisory} already"
        raise Refused(why, hint="akshi-node advisories list")
    others = {name: one for name, one in known.assessments.items() if name not in names}
    assessments = {**others, advisory: Assessment(reaches=False, why=why)}
    _store(session, replace(known, assessments=assessments), shipped=shipped)
    session.answer({"id": advisory, "why": why}, text=f"{advisory} does not reach this node")


def _feature_users(session: Session, *, shipped: bool) -> "FeatureUsers":
    from akshi_mesh.process.advisories import feature_users

    if shipped:
        return {}
    try:
        return feature_users(session.home, session.last_config().agents)
    except UsageError as wrong:
        output.note(f"the wasm_features of agents are not counted: {wrong}")
        return {}


def _catalog(session: Session, *, shipped: bool) -> "Catalog":
    from akshi_mesh.process.advisories import REPLACE
    from sandbox.advisories.status import read_catalog
    from sandbox.errors import MalformedInput

    try:
        return read_catalog(None if shipped else session.home.advisories_path)
    except MalformedInput as wrong:
        raise CommandFailed(str(wrong), hint=REPLACE) from wrong


def _store(session: Session, catalog: "Catalog", *, shipped: bool) -> None:
    from identity.files import write_private
    from sandbox.advisories import status
    from sandbox.advisories.osv import BYTES_MAX

    if not shipped:  # a copy would outlive a later release that withdraws its assessment
        released = _catalog(session, shipped=True).assessments
        own = {name: one for name, one in catalog.assessments.items() if name not in released}
        catalog = replace(catalog, assessments=own)
    data = catalog.encode()
    if len(data) > BYTES_MAX:
        raise Refused(f"the list would be larger than {BYTES_MAX >> 20} MiB")
    if shipped:
        status.SHIPPED.write_bytes(data)
    else:
        write_private(session.home.advisories_path, data)
