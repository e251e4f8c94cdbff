"""`records export`: save the records of a journal or a query as CSV or JSON Lines."""

import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import IO, Annotated, Any, Final, Literal

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.transfers import Destination
from akshi_mesh.commands.records.conditions import TypedCondition
from akshi_mesh.commands.records.find_command import explain_no_match
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.export import ExportFormat, RecordExport, page_call
from akshi_mesh.presentation import human

EXTENSIONS: Final = {".csv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl"}


def export(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    conditions: Annotated[
        list[str] | None, Argument("CONDITION", help="As for `find`. Default: all records.")
    ] = None,
    *,
    destination: Destination,
    file_format: Annotated[
        Literal["jsonl", "csv"] | None, Option("--format", help="Default: by its extension.")
    ] = None,
    semicolons: Annotated[
        bool, Option(help="Write CSV with semicolons and decimal commas.")
    ] = False,
    history: Annotated[
        bool, Option(help="Write a row for each change, with its time, writer and user.")
    ] = False,
) -> None:
    """Save records as CSV or JSON Lines, in the order of their IDs.

    Files, history and the losing side of conflicts are left out. In CSV, text that could be a
    formula gets a leading apostrophe. An existing file is replaced only by a complete export.
    With --history and no conditions, the changes of deleted records are included.

    Example: akshi-node records export items 'qty < 5' --output low.csv
    """
    parsed = [TypedCondition.parse(word) for word in conditions or ()]
    chosen = _format_of(destination, file_format, semicolons=semicolons)
    if destination == "-" and session.as_json:
        raise UsageError("--output - cannot be combined with --json")
    with _opened(destination) as (file, spool):
        result = RecordExport(spool, chosen, is_history=history)
        read = _read_histories if history else _read
        read(session, journal, [condition.triple for condition in parsed], result)
        if not result.count:  # usually a misspelling, which must not replace a good file
            if parsed:
                explain_no_match(session, journal, parsed)
            matching = "matching " if parsed else ""
            raise NotFound(f"nothing was exported: {journal!r} has no {matching}records here")
        with output.progress("writing") as advance:
            result.write(file, lambda done: advance(f"{done:,} of {result.count:,} {result.noun}s"))
    if history:
        if destination != "-":
            text = f"saved {human.plural(result.count, 'change')} to {destination}"
            session.answer({"file": destination, "changes": result.count}, text=text)
        for note in result.notes():
            output.note(note)
        return
    path = f"./{destination}" if destination.startswith("-") and destination != "-" else destination
    command = result.import_command(journal, path)
    if destination != "-":
        saved = {"file": destination, "records": result.count, "import_command": command}
        noun = "record" if result.count == 1 else "records"
        session.answer(saved, text=f"saved {result.count:,} {noun} to {destination}")
    for note in result.notes():
        output.note(note)
    output.hint(f"to import it again: {command}")


def _format_of(destination: str, file_format: str | None, *, semicolons: bool) -> ExportFormat:
    file_format = file_format or EXTENSIONS.get(Path(destination).suffix.lower())
    if file_format is None:
        raise UsageError(
            f"could not tell the format of {destination!r} from its extension",
            hint="end its name with .csv, which spreadsheets open, or .jsonl; or add --format",
        )
    if semicolons and file_format != "csv":
        raise UsageError("--semicolons does not apply to JSON Lines")
    return ExportFormat.SEMICOLONS if semicolons else ExportFormat(file_format)


@contextmanager
def _opened(destination: str) -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    """Yield the output, which replaces `destination` if the block succeeds, and a spool file."""
    from identity.files import replacing

    path = Path(destination)
    try:
        if destination == "-":
            if sys.stdout.isatty():  # peers choose the text, which could control the terminal
                raise UsageError("--output - needs a pipe", hint="name a file, or use `find`")
            with tempfile.TemporaryFile() as spool:
                yield sys.stdout.buffer, spool
                sys.stdout.buffer.flush()
            return
        if path.exists() and not path.is_file():
            raise UsageError(f"could not write {destination!r}: it is not a regular file")
        # The spool is beside the output, because the temporary directory may be in memory.
        with (
            replacing(path, mode=0o666, like_old=True) as file,
            tempfile.TemporaryFile(dir=path.parent) as spool,
        ):
            yield file, spool
    except BrokenPipeError:
        raise
    except OSError as failure:
        why = str(failure.strerror or failure).lower()
        raise UsageError(f"could not write {destination!r}: {why}") from failure


def _reader(session: Session) -> AbstractContextManager[Callable[..., Any]]:
    session.require_home()
    if session.home.is_held():
        return nullcontext(session.call)
    from akshi_mesh.context.stopped_node import reading_offline

    return reading_offline(session.home_hooks, session.home, session.last_config)


def _read(session: Session, journal: str, triples: Sequence[Any], result: RecordExport) -> None:
    """Add all matching records to `result`, and print the notes of their first and last page."""
    after = None
    noted: list[Mapping[str, Any]] = []
    with _reader(session) as call, output.progress("reading") as advance:
        while True:
            page = page_call(call, journal, triples, after)
            result.add(page["records"])
            noted[1:] = [page]
            advance(f"{result.count:,} records")
            after = page["after"]
            if after is None:
                break
    NotePrinter().print(*noted)


def _read_histories(
    session: Session, journal: str, triples: Sequence[Any], result: RecordExport
) -> None:
    """Add the changes of all records to `result`, or of those that match now."""
    from akshi_mesh.commands.records.history_export import history_rows

    noted: dict[str, Mapping[str, Any]] = {}  # most pages have the same notes
    with _reader(session) as call, output.progress("reading") as advance:
        matching = set(_matching_ids(call, journal, triples)) if triples else None
        after = None
        while True:
            page = call(operations.histories, journal, after=after)
            parts = [page]
            for item in page["histories"]:
                if matching is None or item["id"] in matching:
                    parts.append(item["history"])
                    for row in history_rows(item["history"]):
                        result.add_row(item["id"], row)
            for part in parts:
                notes = {"notes": part["notes"], "notices": part.get("notices", [])}
                noted[repr(notes)] = notes
            advance(f"{result.count:,} changes")
            after = page["after"]
            if after is None:
                break
    NotePrinter().print(*noted.values())


def _matching_ids(call: Callable[..., Any], journal: str, triples: Sequence[Any]) -> Iterator[str]:
    after = None
    while True:
        page = page_call(call, journal, triples, after)
        yield from (record["id"] for record in page["records"])
        after = page["after"]
        if after is None:
            return
