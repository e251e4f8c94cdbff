"""The `audit` commands, which read, verify and export the audit log.

All commands except `reconcile` can read the database directly, so they work without a running node.
If the node is running, they ask it for a new checkpoint.
"""

import os
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.derived import Given, derived_command
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.errors import CommandFailed, OperatorError, Unreachable, UsageError
from akshi_mesh.features.audit import operations
from akshi_mesh.features.audit.operations import AuditLine, ReconcileReport
from akshi_mesh.presentation import human
from akshi_mesh.process.home import DATABASE_LOST, LOSS_REMEDY

if TYPE_CHECKING:
    from akshi_mesh.features.audit.reader import AuditReader

CheckpointFile = Annotated[
    Path | None,
    Option("--checkpoint", metavar="FILE", help="Checkpoint that you saved earlier."),
]
Bundle = Annotated[Path, Argument("FILE", help="A bundle, or an exported directory.")]
ExpectedDid = Annotated[
    str | None,
    Option("--did", metavar="DID", help="DID of the log's expected signer."),
]
Program = Annotated[
    str,
    Option("--program", metavar="SHA256", help="SHA-256 of the verify_audit.py that you trust."),
]
CHECKPOINT_BYTES_MAX = 16_384


def register(app: click.Group) -> None:
    derived_command(app, operations.tail, _show_tail)
    command(app, "verify")(verify)
    command(app, "export")(export)
    command(app, "bundle")(bundle)
    command(app, "verify-bundle")(verify_bundle)
    command(app, "prove")(prove)
    derived_command(app, operations.reconcile, _show_reconciled)


def _show_tail(session: Session, records: list[AuditLine], given: Given) -> None:
    session.rows(records, _record_row, empty="the audit log is empty")
    if len(records) == given["limit"]:
        first = records[0]["seq"]
        if session.call(operations.tail, **{**given, "limit": 1, "before": first}):
            note_shortened(len(records), "record", same_command(before=first))


def _record_row(record: AuditLine) -> tuple[str, ...]:
    about = record["detail"] or record["facts"].get("subject") or record["facts"].get("peer", "")
    return (
        human.when(record["at_ms"]),
        record["agent"] or "-",
        record["event"],
        record["function"] or "-",
        record["code"] or "-",
        f"{record['count']}×" if record["count"] > 1 else "",
        f"{record['member']}  {about}".rstrip() if "member" in record else about,
    )


def verify(
    session: Session,
    path: Annotated[
        Path | None,
        Argument("PATH", help="Export or bundle to check. Defaults to this node's log."),
    ] = None,
    *,
    did: ExpectedDid = None,
    checkpoint: CheckpointFile = None,
    program: Program = "",
) -> None:
    """Verify all records, hashes and signatures in the audit log.

    Example: akshi-node audit verify
    """
    if path is not None:
        verify_bundle(session, path, did=did, checkpoint=checkpoint, program=program)
        return
    from akshi_mesh.cli.session import print_report
    from akshi_mesh.process.home import did_of

    if did is not None:
        raise UsageError(
            "--did only applies when verifying an export or a bundle",
            hint="akshi-node audit verify PATH",
        )
    if session.home.has_lost_database:
        raise CommandFailed(DATABASE_LOST, hint=LOSS_REMEDY)
    with _reader(session) as reader:
        problems = reader.check(did_of(session.home).public_key, against=_kept(checkpoint))
        why = f"{reader.size} records, {len(reader.checkpoints())} checkpoints"
        if dropped := reader.dropped_through:
            why += f"; the first {dropped} were exported and removed"
    found = problems or [why]
    print_report(
        session,
        {
            "ok": not problems,
            "findings": [
                {"what": "audit log", "ok": not problems, "why": line, "remedy": ""}
                for line in found
            ],
        },
        what="the audit log check",
    )


def export(
    session: Session,
    directory: Annotated[
        Path | None, Argument("DIRECTORY", help="Directory for --format tiles.")
    ] = None,
    *,
    form: Annotated[
        Literal["tiles", "json"] | None,
        Option("--format", help="tiles (files in DIRECTORY) or json (lines on stdout)."),
    ] = None,
    agent: Annotated[
        str | None, Option(metavar="AGENT", help="Only export this agent's records (JSON only).")
    ] = None,
    since: Annotated[
        str | None,
        Option(metavar="TIME", help="Start time, such as 7d or 2026-01-31 (JSON only)."),
    ] = None,
    until: Annotated[str | None, Option(metavar="TIME", help="End time (JSON only).")] = None,
) -> None:
    """Export the log, as tiles for other tools or as JSON.

    JSON goes to standard output.

    Example: akshi-node audit export audit-copy
    """
    from akshi_mesh.config.time_text import past_ms
    from akshi_mesh.features.audit.export import export_directory, exported
    from akshi_mesh.features.audit.reader import checkpoint_of

    is_json = form == "json" or (form is None and directory is None)
    if is_json != (directory is None) or (not is_json and (agent or since or until)):
        raise UsageError(
            "cannot export with these options: --format tiles needs a directory and no filters; "
            "--format json writes to stdout",
            hint="akshi-node audit export DIRECTORY",
        )
    now_ms = time.time_ns() // 1_000_000
    since_ms = None if since is None else past_ms(since, now_ms=now_ms)
    until_ms = None if until is None else past_ms(until, now_ms=now_ms, ends=True)
    note = None if is_json else _checkpoint(session)
    with _reader(session) as reader:
        if note is None:
            lines = exported(reader, agent=agent, since_ms=since_ms, until_ms=until_ms)
            for line in lines:
                output.print_json(line)
            return
        assert directory is not None, "--format tiles needs a directory"
        files = export_directory(reader, note, directory)
        size = checkpoint_of(note).size
    _allow_removal(session, note)
    session.answer(
        {"directory": str(directory), "files": files, "records": size},
        text=f"{size} records in {files} files",
    )


def bundle(
    session: Session,
    *,
    out: Annotated[Path, Option("--output", metavar="FILE", help="Path of the .tar.gz to create.")],
    task: Annotated[
        str | None, Option("--task", metavar="ID", help="Only include this task's records.")
    ] = None,
) -> None:
    """Pack the log, its proofs and a verifier into one file.

    Example: akshi-node audit bundle --output november.tar.gz
    """
    from akshi_mesh.features.audit.export import File, log_files, task_files, write_bundle
    from akshi_mesh.process.home import did_of

    note = _checkpoint(session)
    with _reader(session) as reader:
        if task is None:
            files: Iterable[File] = log_files(reader, note)
        else:
            network = session.last_config().mesh.network
            files = task_files(reader, note, task, network=network)
        size = write_bundle(
            out, files, public_key=did_of(session.home).public_key, at_s=int(time.time())
        )
    if task is None:
        _allow_removal(session, note)
    session.answer({"file": str(out), "bytes": size}, text=f"{out}: {size} bytes")


def verify_bundle(
    session: Session,
    path: Bundle,
    *,
    did: ExpectedDid = None,
    checkpoint: CheckpointFile = None,
    program: Program = "",
) -> None:
    """Verify a bundle or export without using this node's data.

    Example: akshi-node audit verify-bundle november.tar.gz
    """
    from akshi_mesh.features.audit import verify_audit

    try:
        known = None if path.is_dir() else program
        proved = verify_audit.verify(
            verify_audit.read(path), did or "", _kept(checkpoint), program=known
        )
    except verify_audit.MALFORMED as failure:
        raise CommandFailed(f"not verified: {failure}") from failure
    except OSError as failure:
        why = (failure.strerror or str(failure)).lower()
        raise UsageError(f"{path}: {why}") from failure
    session.answer({"ok": True, "proved": proved}, text=proved)
    if did is None:
        output.note("this does not prove whose log it is: add --did with the owner's DID")


def prove(
    session: Session,
    seq: Annotated[
        int | None, Argument("SEQ", min=1, help="Sequence number of the record.")
    ] = None,
    *,
    old: Annotated[
        int | None,
        Option(
            "--from",
            min=1,
            metavar="SIZE",
            help="Earlier log size, in records, to prove consistency with.",
        ),
    ] = None,
) -> None:
    """Print an inclusion or consistency proof for the audit log.

    SEQ proves that a record is in the log. --from proves that records were only appended since an
    earlier checkpoint.

    Example: akshi-node audit prove 17
    """
    from akshi_mesh.features.audit.export import growth, proof
    from akshi_mesh.features.audit.reader import checkpoint_of

    if (seq is None) == (old is None):
        raise UsageError(
            "specify either a record number or --from SIZE", hint="akshi-node audit tail"
        )
    note = _checkpoint(session)
    size = checkpoint_of(note).size
    with _reader(session) as reader:
        if seq is not None:
            proved = proof(reader, seq, size)
        else:
            assert old is not None, "either SEQ or --from was given"
            proved = growth(reader, old, size)
    output.print_json({**proved, "checkpoint": note.decode()})


@output.ignoring_closed_pipes()
def _show_reconciled(session: Session, report: ReconcileReport, _: Given) -> None:
    if session.as_json:
        output.print_json(report)
    else:
        sums = [f"{report['agreed']} agreed", f"{report['one_sided']} one-sided"]
        output.print_lines(", ".join([*sums, f"{report['contradictory']} contradictory"]))
        if report["findings"]:
            output.print_table(
                (
                    human.when(finding["at_ms"]),
                    finding["verdict"],
                    finding["task_id"],
                    finding["why"],
                )
                for finding in report["findings"]
            )
    shown = len(report["findings"])
    total = report["one_sided"] + report["contradictory"]
    if shown < total:
        note_shortened(shown, "finding", same_command(limit=total))
    first = report["first"]
    if first is not None:
        raise CommandFailed(
            f"the audit logs disagree, starting with task {first['task_id']}",
            hint=f"akshi-node audit bundle --task {first['task_id']} --output FILE.tar.gz",
        )


@contextmanager
def _reader(session: Session) -> Iterator[AuditReader]:
    from akshi_mesh.features.audit.reader import AuditReader
    from sync.storage.database import Database

    session.require_home()
    if not session.home.database_path.exists():
        raise _nothing_signed()
    with closing(Database.read_only(str(session.home.database_path))) as database:
        reader = AuditReader(database)
        if not reader.is_there:
            raise _nothing_signed()
        yield reader


def _checkpoint(session: Session) -> bytes:
    """Return a signed checkpoint of the audit log.

    A running node signs a new checkpoint. If the node is stopped, the latest stored one is used.
    """
    from akshi_mesh.client import NoNode
    from akshi_mesh.features.audit.reader import checkpoint_of

    try:
        return session.call(operations.checkpoint)["note"].encode()
    except NoNode:
        with _reader(session) as reader:
            note = reader.newest_checkpoint()
            size = reader.size
    if note is None:
        raise _nothing_signed()
    if (newer := size - checkpoint_of(note).size) > 0:
        records = human.plural(newer, "newer record")
        output.note(f"{records} not signed yet: start the node to sign the log")
    return note


def _allow_removal(session: Session, note: bytes) -> None:
    """Mark the audit records covered by the signed checkpoint `note` as exported.

    The size limit, `[audit] keep`, only removes exported records.
    """
    from akshi_mesh.features.audit.config import AuditConfig
    from akshi_mesh.features.audit.export import note_exported

    with suppress(OperatorError):  # exporting must work with an invalid configuration
        if session.last_config().section(AuditConfig).keep is not None:
            os.sync()  # the export must be durable before its records can be removed
    note_exported(note, session.home.exported_path)


def _nothing_signed() -> Unreachable:
    return Unreachable("the audit log has no signed checkpoint yet", hint="akshi-node run --detach")


def _kept(checkpoint: Path | None) -> bytes | None:
    if checkpoint is None:
        return None
    return given_file(checkpoint, bytes_max=CHECKPOINT_BYTES_MAX + 1)
