"""The `advisories` commands. None of them needs a running node."""

import os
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
    bool, Option("--shipped", help="Use only the advisory list shipped with this release.")
]


def register(app: click.Group) -> None:
    command(app, "list")(list_)
    command(app, "check")(check)
    command(app, "refresh")(refresh)
    command(app, "dismiss")(dismiss)
    command(app, "build-engine")(build_engine)
    command(app, "remove-engine")(remove_engine)


def list_(session: Session, *, shipped: Shipped = False) -> None:
    """List known advisories and whether each affects this node.

    Example: akshi-node advisories list
    """
    from akshi_mesh.process.advisories import summary
    from sandbox.advisories.engine import installed_engine
    from sandbox.advisories.status import compare

    users = _feature_users(session, shipped=shipped)
    status = compare(_catalog(session, shipped=shipped), installed_engine(), users)
    session.rows(
        [asdict(exposure) for exposure in status.exposures],
        lambda row: (
            row["id"],
            row["published"],
            row["state"],
            row["summary"] + ("" if row["state"] == "not affected" else f" ({row['why']})"),
        ),
        empty="no advisories",
    )
    output.note(summary(status))
    output.note(f"source: {status.source}")


def check(
    session: Session,
    *,
    max_age_days: Annotated[
        int | None,
        Option(metavar="DAYS", help="Also fail if the advisory list is older than DAYS."),
    ] = None,
    shipped: Shipped = False,
) -> None:
    """Fail if a known advisory affects this node. Works offline.

    Example: akshi-node advisories check --max-age-days 7
    """
    from akshi_mesh.process.advisories import advisory_findings

    own = None if shipped else session.home.advisories_path
    users = _feature_users(session, shipped=shipped)
    # A release has done its part if it can build an engine that has the fix.
    findings = list(
        advisory_findings(own, users, age_days_max=max_age_days, warn_if_fixable=shipped)
    )
    is_ok = all(found["ok"] for found in findings)
    print_report(session, {"ok": is_ok, "findings": findings}, what="the check")


def refresh(
    session: Session,
    file: Annotated[
        Path | None,
        Argument("FILE", help="JSON file of OSV records. By default, query the OSV API."),
    ] = None,
    *,
    url: Annotated[
        str | None, Option(help="Query this mirror of OSV's /v1/query endpoint.")
    ] = None,
    shipped: Shipped = False,
) -> None:
    """Fetch the latest advisories and check this node.

    Example: akshi-node advisories refresh
    """
    from akshi_mesh.commands.advisories import fetch
    from akshi_mesh.process.advisories import today

    if file is not None and url is not None:
        raise UsageError("pass either FILE or --url, not both")
    if not shipped:
        session.require_home()
    if file is None:
        found = fetch.from_api(session, url)
        as_of = today()
        source = "OSV's API" if url is None else "a mirror of OSV's API"
    else:
        # The file does not record when it was saved, so use its latest change as a lower bound.
        found = fetch.from_file(file)
        source = "a file, which may be incomplete"
        as_of = min(max(advisory.modified for advisory in found).date(), today())
    known = _catalog(session, shipped=shipped)
    updated = known.updated(found, as_of=as_of, source=source)
    _store(session, updated, shipped=shipped)
    output.note(
        f"advisories: {len(found)} read, {len(updated.advisories) - len(known.advisories)} "
        "of them new"
    )
    check(session, shipped=shipped)


def dismiss(
    session: Session,
    advisory: Annotated[str, Argument("ID", help="Advisory ID or alias.")],
    why: Annotated[str, Argument("WHY", help="Why the advisory does not affect this node.")],
    *,
    shipped: Shipped = False,
) -> None:
    """Record that an advisory does not affect this node.

    Example: akshi-node advisories dismiss RUSTSEC-2026-0566 "wasmtime's WASI is not linked"
    """
    from sandbox.advisories.catalog import Assessment

    if not shipped:
        session.require_home()
    if not why.strip():
        raise UsageError(
            "the argument WHY is empty",
            hint="explain why the vulnerability does not apply to this node",
        )
    known = _catalog(session, shipped=shipped)
    faults = ({name for record in fault for name in record.names} for fault in known.faults())
    names = next((names for names in faults if advisory in names), None)
    if names is None:
        raise UsageError(f"advisory {advisory!r} not found", hint="akshi-node advisories list")
    if not shipped and names & _catalog(session, shipped=True).assessments.keys():
        why = f"could not dismiss {advisory}: this release has already assessed it"
        raise Refused(why, hint="akshi-node advisories list")
    others = {
        name: assessment for name, assessment in known.assessments.items() if name not in names
    }
    assessments = {**others, advisory: Assessment(reaches=False, why=why)}
    _store(session, replace(known, assessments=assessments), shipped=shipped)
    session.answer({"id": advisory, "why": why}, text=f"{advisory} does not affect this node")


def build_engine(session: Session) -> None:
    """Build, test and switch to the patched WebAssembly engine.

    Needs Rust, CMake and a C compiler. It applies to every node that runs from this installation,
    from the node's next start.

    Example: akshi-node advisories build-engine
    """
    from akshi_mesh.commands.advisories import engine_build
    from akshi_mesh.process.home import shared_cache
    from sandbox.advisories.engine import buildable_engine

    engine_build.check_prerequisites()
    output.note(f"building wasmtime {buildable_engine()}; a first build takes many minutes")
    built = engine_build.install(engine_build.build_library(shared_cache(os.environ) / "engine"))
    session.answer(
        {"engine": built.version, "path": str(built.path), "sha256": built.sha256},
        text=f"switched to wasmtime {built.version}, which ran a test agent",
    )
    _suggest_restart(session)


def remove_engine(session: Session) -> None:
    """Return to the WebAssembly engine in the wasmtime wheel.

    Example: akshi-node advisories remove-engine
    """
    from akshi_mesh.commands.advisories import engine_build

    was_selected = engine_build.deselect()
    text = "switched to the wheel's engine" if was_selected else "no built engine is selected"
    session.answer({"changed": was_selected}, text=text)
    if was_selected:
        _suggest_restart(session)


def _suggest_restart(session: Session) -> None:
    output.note("a running node keeps its engine until it restarts")
    if session.home.exists and session.home.is_held():
        output.hint("akshi-node restart")


def _feature_users(session: Session, *, shipped: bool) -> FeatureUsers:
    from akshi_mesh.process.advisories import feature_users

    if shipped:
        return {}
    try:
        return feature_users(session.home, session.last_config().agents)
    except UsageError as wrong:
        output.note(f"could not check which wasm_features the agents use: {wrong}")
        return {}


def _catalog(session: Session, *, shipped: bool) -> Catalog:
    from akshi_mesh.process.advisories import REPLACE
    from sandbox.advisories.status import read_catalog
    from sandbox.errors import MalformedInput

    try:
        return read_catalog(None if shipped else session.home.advisories_path)
    except MalformedInput as wrong:
        raise CommandFailed(str(wrong), hint=REPLACE) from wrong


def _store(session: Session, catalog: Catalog, *, shipped: bool) -> None:
    from identity.files import write_private
    from sandbox.advisories import status
    from sandbox.advisories.osv import BYTES_MAX

    # Do not store the shipped assessments: a copy would remain in effect after a later release
    # retracts one.
    if not shipped:
        released = _catalog(session, shipped=True).assessments
        own = {
            name: assessment
            for name, assessment in catalog.assessments.items()
            if name not in released
        }
        catalog = replace(catalog, assessments=own)
    data = catalog.encode()
    if len(data) > BYTES_MAX:
        raise Refused(f"the advisory list would be larger than {BYTES_MAX >> 20} MiB")
    if shipped:
        status.SHIPPED.write_bytes(data)
    else:
        write_private(session.home.advisories_path, data)
