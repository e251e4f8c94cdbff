"""`records erase`: erase one record, the files of one field, or the IDs on standard input."""

from typing import Annotated, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.journal.erase_prompt import confirm_erasure
from akshi_mesh.commands.records.inputs import read_ids
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import ERASURES_MAX, BatchErasure, RecordErasure
from akshi_mesh.presentation import human

IDS_SHOWN: Final = 3  # in the question, so that the owner notices a header or the wrong column


def erase(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    record_id: Annotated[str | None, Argument("ID")] = None,
    *,
    stdin: Annotated[bool, Option(help="Read the IDs from standard input, one per line.")] = False,
    field: Annotated[
        str | None, Option(metavar="NAME", help="Erase only this field's files.")
    ] = None,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Erase records, here and on the peers that allow it.

    An erased ID cannot be used again. Repeat the command to see which peers have confirmed.

    Example: akshi-node records erase orders 17
    """
    # Reading IDs needs a flag: a script whose $ID is empty must not erase what its input lists.
    if stdin == (record_id is not None):
        raise UsageError("expected either an ID or --stdin")
    if record_id is not None:
        _erase_one(session, journal, record_id, field, asks=not yes)
    elif field is None:
        _erase_many(session, journal, read_ids(), asks=not yes)
    else:
        raise UsageError("--field takes a single ID, and cannot be used with --stdin")
    output.note("backups, task results, agents' databases and indirect peers may keep copies")


def _erase_one(
    session: Session, journal: str, record_id: str, field: str | None, *, asks: bool
) -> None:
    """Erase a record or its files."""
    if asks:
        part = "" if field is None else f"the files in {field!r} of "
        question = f"permanently erase {part}record {record_id!r} from {journal}?"
        if field is None and not session.call(operations.history, journal, record_id)["patches"]:
            question = f"{journal} has no record {record_id!r} here; block this ID permanently?"
        confirm_erasure(question)
    report = session.call(operations.erase, journal, record_id, field=field)
    _print_report(session, report, repr(record_id), NotePrinter())


def _erase_many(session: Session, journal: str, record_ids: list[str], *, asks: bool) -> None:
    if asks:
        names = ", ".join(map(repr, record_ids[:IDS_SHOWN]))
        if len(record_ids) > IDS_SHOWN:
            names += ", …"
        count = human.plural(len(record_ids), "record")
        confirm_erasure(f"permanently erase {count} ({names}) from {journal}?", is_piped=True)
    notes = NotePrinter()
    for start in range(0, len(record_ids), ERASURES_MAX):
        batch = record_ids[start : start + ERASURES_MAX]
        with output.progress("erasing"):
            report = session.call(operations.erase_many, journal, batch)
        _print_report(session, report, human.plural(len(batch), "record"), notes)


def _print_report(
    session: Session, report: RecordErasure | BatchErasure, subject: str, notes: NotePrinter
) -> None:
    edits = human.plural(report["erased"], "edit")
    lines = [f"{report['journal']}: {edits} of {subject} erased here"]
    lines += [f"{name}: confirmed" for name in report["confirmed"]]
    lines += [f"{peer['name']}: {peer['reason']}" for peer in report["keeping"]]
    session.answer(report, text=lines)
    notes.print(report)
