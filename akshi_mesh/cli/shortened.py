"""Say on stderr that a command has printed only part of a list, and how to get the rest."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

import click

from akshi_mesh.api.options import Option
from akshi_mesh.cli import output
from akshi_mesh.presentation import diagnostics, human

Before = Annotated[
    str | None, Option(metavar="CURSOR", help="Continue at this cursor, from the previous page.")
]


def note_shortened(shown: int, noun: str, rest: str, *, is_certain: bool = True) -> None:
    """Report that a list was cut after `shown` items. The hint `rest` leads to the others."""
    more = "there are more" if is_certain else "there may be more"
    output.note(f"showing only {human.plural(shown, noun)}; {more}")
    output.hint(rest)


def same_command(**changed: object) -> str:
    """Return the running command line with `changed` parameters. None leaves an option out."""
    context = click.get_current_context()
    values: dict[str, Any] = {**context.params, **changed}
    values |= {"home": None, "config": None}  # `hint` adds these two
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
            arguments += (value or ()) if parameter.nargs < 0 else [str(value)]
        elif value is True:
            options.append(flag)
        elif value is not None and value is not False and value != parameter.default:
            for item in value if isinstance(value, list | tuple) else [value]:
                options += [flag, str(item)]
    if any(argument.startswith("-") for argument in arguments):
        return shlex.join([diagnostics.PROGRAM, *names, *options, "--", *arguments])
    return shlex.join([diagnostics.PROGRAM, *names, *arguments, *options])


def page_at[RowT: Mapping[str, Any]](
    fetch: Callable[..., Sequence[RowT]], *, before: str | None, limit: int
) -> tuple[Sequence[RowT], str | None]:
    """Return the page at the cursor `before`, and the next page's cursor if there is one."""
    rows = fetch(before=before or "", limit=limit)
    cursor = rows[-1]["cursor"] if len(rows) == limit else None
    return rows, cursor if cursor and fetch(before=cursor, limit=1) else None
