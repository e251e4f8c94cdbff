"""Say on stderr that a command has printed only part of a list, and how to get the rest."""

import re
import shlex
from collections.abc import Callable, Sequence
from typing import Annotated, Final, TypeVar

import click

from akshi_mesh.api.options import Option
from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError

RowT = TypeVar("RowT")
Before = Annotated[
    str | None, Option(metavar="CURSOR", help="Continue at this cursor, from the previous page.")
]
# A time, and how many rows with exactly that time were on earlier pages.
_CURSOR: Final = re.compile(r"([0-9]{1,18})\.([0-9]{1,6})")


def note_shortened(shown: int, noun: str, rest: str, *, is_certain: bool = True) -> None:
    """Report that a list was cut after `shown` items. The hint `rest` leads to the others."""
    more = "there are more" if is_certain else "there may be more"
    output.note(f"showing only {output.plural(shown, noun)}; {more}")
    output.hint(rest)


def same_command(**changed: object) -> str:
    """Return the running command line with `changed` parameters. None leaves an option out."""
    context = click.get_current_context()
    values = {**context.params, **changed, "home": None, "config": None}  # `hint` adds these two
    names: list[str] = []
    level = context
    while level.parent is not None:
        names.insert(0, level.info_name or "")
        level = level.parent
        values["json"] = values.get("json") or level.params.get("json")
    arguments: list[str] = []
    options: list[str] = []
    for parameter in context.command.params:
        value = values.get(parameter.name or "")
        flag = max(parameter.opts, key=len)
        if isinstance(parameter, click.Argument):
            arguments.append(str(value))
        elif value is True:
            options.append(flag)
        elif value is not None and value is not False and value != parameter.default:
            for item in value if isinstance(value, list | tuple) else [value]:
                options += [flag, str(item)]
    if any(argument.startswith("-") for argument in arguments):
        return shlex.join([output.PROGRAM, *names, *options, "--", *arguments])
    return shlex.join([output.PROGRAM, *names, *arguments, *options])


def page_by_time(
    fetch: Callable[..., Sequence[RowT]],
    time_of: Callable[[RowT], int],
    *,
    before: str | None,
    limit: int,
) -> tuple[Sequence[RowT], str | None]:
    """Return the page at the cursor `before`, and the next page's cursor if there is one.

    `fetch(before_ms=…, limit=…)` returns rows, newest first. Several rows may have the same time.
    """

    def rows_from(at_ms: int | None, skipped: int, count: int) -> Sequence[RowT]:
        before_ms = None if at_ms is None else at_ms + 1
        return fetch(before_ms=before_ms, limit=skipped + count)[skipped:]

    cursor = _CURSOR.fullmatch(before or "")
    if before is not None and cursor is None:
        raise UsageError(f"invalid cursor {before[:40]!r}", hint=same_command(before=None))
    start_ms = int(cursor[1]) if cursor else None
    skipped = int(cursor[2]) if cursor else 0
    rows = rows_from(start_ms, skipped, limit)
    if not rows or skipped + len(rows) < limit:
        return rows, None
    last_ms = time_of(rows[-1])
    ties = sum(time_of(row) == last_ms for row in rows) + (skipped if last_ms == start_ms else 0)
    return rows, f"{last_ms}.{ties}" if rows_from(last_ms, ties, 1) else None
