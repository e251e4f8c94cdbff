"""`records find`: print, count or add up the records that match conditions."""

import json
import shlex
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

from akshi_mesh.cli import output
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.commands.records.conditions import TypedCondition
from akshi_mesh.commands.records.display import group_row, record_row
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import PAGE_MAX, RecordInfo


def find(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    conditions: Annotated[
        list[str] | None, Argument("CONDITION", help="Such as 'qty < 5'. All must hold.")
    ] = None,
    *,
    order_by: Annotated[str, Option(metavar="NAME", help="Sort by a field; -NAME descends.")] = "",
    limit: Annotated[int | None, Option("-n", "--limit", min=1, help="Default: all.")] = None,
    count: Annotated[bool, Option(help="Print the number of matching records.")] = False,
    summed: Annotated[
        str | None, Option("--sum", metavar="NAME", help="Print the total of a field.")
    ] = None,
    by: Annotated[
        list[str] | None,
        Option(metavar="NAME", help="Print a total for each value of a field. Repeatable."),
    ] = None,
    min_count: Annotated[
        int | None, Option(min=1, help="With --by, omit the groups with fewer records.")
    ] = None,
) -> None:
    """Print, count or add up the records that match conditions.

    The operators are ==, <, <=, >, >=, in, prefix and has. A value is JSON if it parses, and text
    otherwise.

    Example: akshi-node records find items 'qty < 5' 'name prefix gen' --order-by name
    """
    parsed = [TypedCondition.parse(word) for word in conditions or ()]
    triples = [condition.triple for condition in parsed]
    if min_count and not by:
        raise UsageError("--min-count applies only to groups", hint="add --by NAME")
    if count or summed is not None:
        if order_by or limit:
            raise UsageError("--order-by and --limit do not apply to --count and --sum")
        totals: dict[str, Callable[..., Any]] = {}
        if count:
            totals["count"] = partial(session.call, operations.count, journal, triples)
        if summed is not None:
            totals["sum"] = partial(session.call, operations.sum_, journal, summed, triples)
        if by:
            has_matches = _print_groups(session, totals, by, min_count or 1)
        else:
            has_matches = _print_totals(session, totals)
    elif by:
        raise UsageError("--by needs a total", hint="add --count, or --sum NAME")
    else:
        has_matches = _print_records(session, journal, triples, order_by, limit)
    if not has_matches:
        explain_no_match(session, journal, parsed)


def explain_no_match(session: Session, journal: str, parsed: Sequence[TypedCondition]) -> None:
    """Print a note if a condition was probably meant differently."""
    _note_foreign_syntax(parsed)
    _note_other_reading(session, journal, parsed)


def _print_records(
    session: Session, journal: str, triples: list[list[Any]], order_by: str, limit: int | None
) -> bool:
    """Print the matching records, and return whether there were any."""
    found: dict[str, RecordInfo] = {}  # by ID, because an edit can move a record to a later page
    notes: list[Mapping[str, Any]] = []
    after = None
    # One more than the limit shows whether the list was shortened.
    page_size = PAGE_MAX if limit is None else min(limit + 1, PAGE_MAX)
    while limit is None or len(found) <= limit:
        page = session.call(
            operations.find, journal, triples, order_by=order_by, limit=page_size, after=after
        )
        for record in page["records"]:
            found.pop(record["id"], None)
            found[record["id"]] = record
        notes.append({"notes": page["notes"], "notices": page.get("notices", [])})
        after = page["after"]
        if after is None:
            break
    matching = "matching " if triples else ""
    empty = f"journal {journal!r} has no {matching}records here"
    session.rows(list(found.values())[:limit], record_row, empty=empty)
    NotePrinter().print(*notes)
    if limit is not None and len(found) > limit:
        note_shortened(limit, "record", same_command(limit=None))
    return bool(found)


def _print_totals(session: Session, calls: Mapping[str, Callable[..., Any]]) -> bool:
    """Print a count, a sum or both, and return whether any record matches."""
    results = {name: call() for name, call in calls.items()}
    totals = {name: result[name] for name, result in results.items()}
    # A single total stands alone, so that a script can use it as it is.
    lines = [
        f"{name}: {total}" if len(totals) > 1 else str(total) for name, total in totals.items()
    ]
    session.answer(totals, text=lines)
    NotePrinter().print(*results.values())
    return any(result["count"] for result in results.values())


def _print_groups(
    session: Session, calls: Mapping[str, Callable[..., Any]], by: list[str], min_count: int
) -> bool:
    """Print a line for each group, and return whether any record matches."""
    if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
        from akshi_schema.record_groups import GroupCollector, GroupsChanging
    else:
        from sandbox.sdk.python.akshi_schema.record_groups import GroupCollector, GroupsChanging

    groups: dict[str, dict[str, Any]] = {}
    last_pages = []
    for name, call in calls.items():
        collector = GroupCollector()
        try:
            while collector.add(page := call(by=by, min_count=min_count, **collector.request())):
                pass
        except GroupsChanging as error:
            raise Refused(str(error), hint=error.hint) from None
        last_pages.append(page)
        for values, total in collector.groups:
            # A group can appear or vanish between the count and the sum.
            empty = {"by": dict(zip(by, values, strict=True))} | dict.fromkeys(calls, 0)
            groups.setdefault(json.dumps(values), empty)[name] = total
    has_matches = any(page["count"] for page in last_pages)
    why = f"no group has {min_count} or more records" if has_matches else "no records match"
    session.rows(list(groups.values()), group_row, empty=why)
    NotePrinter().print(*last_pages)
    return has_matches


def _has_match(session: Session, journal: str, triples: list[list[Any]]) -> bool:
    return bool(session.call(operations.count, journal, triples)["count"])


def _note_foreign_syntax(parsed: Sequence[TypedCondition]) -> None:
    for condition in parsed:
        if condition.has_foreign_syntax:
            text = json.dumps(condition.value, ensure_ascii=False)
            output.note(f"the value for {condition.field!r} was read as the text {text}")
            output.hint('write each condition as one argument, with JSON: "text", true or null')
            return


def _note_other_reading(session: Session, journal: str, parsed: Sequence[TypedCondition]) -> None:
    """After a query without matches, say so if reading one value as text, or all, would match."""
    others = {
        number: other
        for number, condition in enumerate(parsed)
        if (other := condition.other_reading())
    }
    attempts = [{number: other} for number, other in others.items()]
    if len(others) > 1:
        attempts.append(others)
    for changed in attempts:
        conditions = [changed.get(number, condition) for number, condition in enumerate(parsed)]
        if _has_match(session, journal, [condition.triple for condition in conditions]):
            fields = ", ".join(repr(condition.field) for condition in changed.values())
            output.note(f"the value for {fields} was read as JSON, but only matches as text")
            output.hint(f"put it in double quotes: {shlex.join(map(str, changed.values()))}")
            return
