"""The commands for records. The larger ones have their own modules."""

import secrets
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Annotated, Any, Final

from akshi_mesh.api.errors import NotFound, RecordConflict
from akshi_mesh.cli import output
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.cli.transfers import Destination, save_file, write_with_files
from akshi_mesh.client import Client, NoNode
from akshi_mesh.client.record_pages import PagedList
from akshi_mesh.commands.records.display import field_cells, history_row, record_row, shown_name
from akshi_mesh.commands.records.erase_command import erase
from akshi_mesh.commands.records.export_command import export
from akshi_mesh.commands.records.find_command import find
from akshi_mesh.commands.records.importing.command import update_many
from akshi_mesh.commands.records.inputs import parse_by, parse_fields, parse_files, parse_operations
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal.operations import FileSource
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import RecordInfo, WriteInfo

Journal = Annotated[str, Argument("JOURNAL")]
RecordId = Annotated[str, Argument("ID")]
Version = Annotated[str | None, Option(metavar="VERSION", help="A version that `get` printed.")]
Force = Annotated[bool, Option(help="Write every field, to resolve a conflict or undo a delete.")]
Key = Annotated[str | None, Option(metavar="KEY", help="Write only once, if this is repeated.")]
By = Annotated[str | None, Option(metavar="NAME", help="The user to show in the history.")]
Fields = Annotated[
    list[str] | None,
    Argument("FIELD", help="NAME=TEXT, NAME:=JSON, a JSON object, or - to read one."),
]
Where = Annotated[list[str] | None, Option(metavar="FIELD", help="NAME=TEXT or NAME:=JSON.")]
Additions = Annotated[
    list[str] | None, Option("--add", metavar="NAME=NUMBER", help="Add to a counter. Repeatable.")
]
Included = Annotated[
    list[str] | None, Option("--include", metavar="NAME=TEXT", help="Put into a set. Repeatable.")
]
Excluded = Annotated[
    list[str] | None, Option("--exclude", metavar="NAME=TEXT", help="Take from a set. Repeatable.")
]
Replace = Annotated[bool, Option(help="Clear every other field, and undo a delete.")]
_OVERWRITING: Final = (
    "to overwrite it, add --force, or the --version that `get` prints; "
    "to change a counter or a set, use --add, --include or --exclude"
)


def register(app: CommandGroup) -> None:
    command(app, "list")(list_)
    command(app, "find")(find)
    command(app, "get")(get)
    command(app, "save")(save)
    command(app, "history")(history)
    command(app, "watch")(watch)
    command(app, "update")(update)
    command(app, "update-many")(update_many)
    command(app, "export")(export)
    command(app, "delete")(delete)
    command(app, "erase")(erase)


def list_(
    session: Session,
    journal: Journal,
    *,
    where: Where = None,
    order_by: Annotated[str, Option(metavar="NAME", help="Sort by a field; -NAME descends.")] = "",
    conflicts: Annotated[bool, Option(help="Only show records with a conflict.")] = False,
    unsynced: Annotated[
        str | None, Option(metavar="PEER", help="Only show records not yet there.")
    ] = None,
    limit: Annotated[int | None, Option("-n", "--limit", min=1, help="Default: all.")] = None,
) -> None:
    """List a journal's records.

    Example: akshi-node records list orders --where status=open --order-by due
    """
    wanted = parse_fields(where)
    # One more than the limit shows whether the list was shortened.
    listed = PagedList[RecordInfo](lambda record: record, order_by, limit and limit + 1)
    notes: list[Mapping[str, Any]] = []
    while not listed.is_complete:
        page = session.call(
            operations.list_,
            journal,
            where=wanted,
            order_by=order_by,
            conflicts=conflicts,
            unsynced=unsynced,
            after=listed.after,
        )
        listed.add(page)
        notes.append({"notes": page["notes"], "notices": page.get("notices", [])})
    records = listed.records()
    matching = "matching " if where or conflicts or unsynced else ""
    session.rows(
        records[:limit], record_row, empty=f"journal {journal!r} has no {matching}records here"
    )
    NotePrinter().print(*notes)
    if not records and any(":=" not in word for word in where or ()):
        output.hint("NAME=VALUE matches only text; for a number, true, false or null, use :=")
    if limit is not None and len(records) > limit:
        note_shortened(limit, "record", same_command(limit=None))


def get(
    session: Session, journal: Journal, record_id: RecordId, *, version: Version = None
) -> None:
    """Print a record, with each value of a field in conflict.

    Example: akshi-node records get orders 17
    """
    found = session.call(operations.get, journal, record_id, version=version)
    NotePrinter().print(found)
    record = found["record"]
    if record is None:
        raise NotFound(f"journal {journal!r} has no record {record_id!r} here, or it is deleted")
    if session.as_json:
        output.print_json(record)
        return
    output.print_lines(f"{record['id']}: version {record['version']}")
    output.print_table(field_cells(record), indent="  ")
    for name, rivals in record["conflicts"].items():
        if any(rival.get("is_operation") for rival in rivals):
            output.note(f"the first value of {name!r} may not reflect the change in parentheses")
            output.hint("check the value, and then set it with `records update` and --force")
    if "_deleted" in record["conflicts"]:
        output.hint("to keep the record, update it with --force and no fields; otherwise delete it")


def save(
    session: Session,
    journal: Journal,
    record_id: RecordId,
    field: Annotated[str, Argument("NAME")],
    *,
    destination: Destination,
) -> None:
    """Save the file in a field.

    Example: akshi-node records save orders 17 photo --output roof.jpg
    """
    found = session.call(operations.get, journal, record_id)
    NotePrinter().print(found)
    record = found["record"]
    if record is None or field not in record["files"]:
        raise NotFound(f"{journal!r} has no record {record_id!r} with a file in {field!r}")
    entry = {"journal": journal, "place": record["files"][field], "files": [record["value"][field]]}
    save_file(session, entry, 0, destination)


def history(session: Session, journal: Journal, record_id: RecordId) -> None:
    """Print who wrote each value of a record.

    Example: akshi-node records history orders 17
    """
    pages = [session.call(operations.history, journal, record_id)]
    while after := pages[-1]["after"]:
        pages.append(session.call(operations.history, journal, record_id, after=after))
    patches = [patch for page in pages for patch in page["patches"]]
    lines = [*patches, *pages[-1].get("undone", ())]
    session.rows(lines, history_row, empty=f"record {record_id!r} has no history here")
    NotePrinter().print(*pages)


def watch(
    session: Session,
    journal: Journal,
    *,
    after: Annotated[str, Option(metavar="POSITION", help="A position from --json, or now.")] = "",
    no_wait: Annotated[bool, Option("--no-wait", help="Exit after the last change.")] = False,
) -> None:
    """Print every record, and then each one that changes.

    Example: akshi-node records watch orders --no-wait
    """
    from akshi_mesh.client import connect

    session.node()  # waits for a node that is starting
    notes = NotePrinter()
    # This client reconnects after a restart.
    with notes.printing_logged(), connect(home=session.home.path) as node:
        for batch in node.call(operations.watch, journal, after=after, wait=not no_wait):
            for change in batch.changes:
                row = (
                    record_row(change["record"])
                    if change["record"]
                    else (shown_name(change["id"]), "(deleted)")
                )
                session.answer(change, text="  ".join(row))
            notes.print_batch(batch.notes)


def update(
    session: Session,
    journal: Journal,
    record_id: RecordId,
    fields: Fields = None,
    *,
    files: Annotated[
        list[str] | None, Option("--file", metavar="NAME=PATH", help="Attach a file. Repeatable.")
    ] = None,
    additions: Additions = None,
    included: Included = None,
    excluded: Excluded = None,
    create: Annotated[
        bool, Option(help="Let --add, --include or --exclude alone create the record.")
    ] = False,
    version: Version = None,
    force: Force = False,
    replace: Replace = False,
    by: By = None,
    idempotency_key: Key = None,
) -> None:
    """Create a record, or change some of its fields.

    Changes made with --add, --include and --exclude combine with those of other nodes.

    Example: akshi-node records update orders 17 status=done hours:=2.5
    """
    apply = parse_operations(additions or (), included or (), excluded or ())
    if not (fields or files or apply or force):
        raise UsageError("no fields were given", hint="add one as NAME=TEXT or NAME:=JSON")
    values = parse_fields(fields)
    user = parse_by(by)
    if apply and not (fields or files or create) and version is None:
        _check_exists(session, journal, record_id)

    def update_with(
        call: Callable[..., WriteInfo], files: dict[str, FileSource] | None, key: str | None
    ) -> WriteInfo:
        return call(
            operations.update,
            journal,
            record_id,
            values,
            files=files,
            version=version,
            force=force,
            apply=apply or None,
            replace=replace,
            idempotency_key=key,
            by=user,
        )

    def send(files: dict[str, FileSource] | None = None) -> WriteInfo:
        if not additions:
            return update_with(session.call, files, idempotency_key)
        node = session.node()
        with _adding_once(node, idempotency_key) as key:
            return update_with(node.call, files, key)

    with _hinting(conflict=_OVERWRITING):
        if files:
            paths = parse_files(files, values, is_stdin_used="-" in (fields or ()))
            write = write_with_files(session, journal, paths, send)
        else:
            write = send()
    _print_write(session, write, f"wrote {', '.join(write['fields']) or 'the record'}")


def _check_exists(session: Session, journal: str, record_id: str) -> None:
    """Refuse an ID that is probably mistyped. The node itself refuses a deleted record."""
    history = session.call(operations.history, journal, record_id)
    if not (history["patches"] or history["after"]):
        NotePrinter().print(history)
        raise NotFound(
            f"nothing was written: journal {journal!r} has no record {record_id!r} here",
            hint="check the ID, or add --create",
        )


@contextmanager
def _adding_once(node: Client, idempotency_key: str | None) -> Iterator[str]:
    """Yield the key for an update with additions, so that they count once if it is sent again.

    With a key, the client retries while the node restarts. If it gives up, the user gets the key.
    """
    key = secrets.token_hex(16) if idempotency_key is None else idempotency_key
    # If this fails, nothing was written. Besides, a client only waits for a node that has answered.
    node.call(node_operations.whoami)
    try:
        yield key
    except NoNode as silent:
        hint = f"to add only once, repeat the command with --idempotency-key={shlex.quote(key)}"
        raise NoNode(f"the update may have been written: {silent}", hint=hint) from silent


def delete(
    session: Session,
    journal: Journal,
    record_id: RecordId,
    *,
    version: Version = None,
    by: By = None,
    idempotency_key: Key = None,
) -> None:
    """Hide a record. Its values stay in its history.

    Example: akshi-node records delete orders 17
    """
    write = session.call(
        operations.delete,
        journal,
        record_id,
        version=version,
        idempotency_key=idempotency_key,
        by=parse_by(by),
    )
    _print_write(session, write, "deleted")


@contextmanager
def _hinting(**hints: str) -> Iterator[None]:
    """Replace the hint of a refusal, by its reason."""
    try:
        yield
    except RecordConflict as error:
        error.hint = hints.get(error.reason, error.hint)
        raise


def _print_write(session: Session, write: WriteInfo, outcome: str) -> None:
    if write["is_repeat"]:
        outcome = "already written" + (", and erased since" if write["is_erased"] else "")
    elif not write["places"]:
        outcome = "nothing changed"
    session.answer(write, text=f"{write['id']}: {outcome}")
    NotePrinter().print(write)
