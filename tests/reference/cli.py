"""Generate docs/reference/cli.md from the commands' help."""

import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import click

from akshi_mesh.program.commands import app

ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs" / "reference"
CLI = REFERENCE / "cli.md"
GENERATED = "<!-- `make reference` generates the rest from --help. Edit only the Notes. -->\n"
NOTES = "**Notes**\n\n"
EVERYWHERE = {"--home", "-c", "--config", "--json", "--debug", "-h", "--help"}


class Row(NamedTuple):
    """An argument or option, such as `--save DIR`, and its description in Markdown."""

    name: str
    about: str


def commands(group: Any, path: str) -> Iterator[tuple[str, Any]]:
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        if command.hidden and name != "accept-runtime":
            continue  # an earlier name of another command
        if hasattr(command, "commands"):
            if command.invoke_without_command:
                yield f"{path} {name}", command
            yield from commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def as_markdown(help_text: str) -> str:
    """Escape the help text outside its code spans, and format flags as code."""
    parts = help_text.replace(str(ROOT), ".").replace("\b\n", "").split("`")
    for index in range(0, len(parts), 2):
        escaped = re.sub(r"([*|])", r"\\\1", parts[index]).replace("<", "&lt;")
        parts[index] = re.sub(r"--[a-z][a-z0-9-]*", r"`\g<0>`", escaped)
    return "`".join(parts)


def rows_of(command: click.Command) -> list[Row]:
    """Return a command's described arguments and options, except the global ones."""
    context = click.Context(command)
    rows = []
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            name = parameter.make_metavar(context)
            about = getattr(parameter, "help", None)
        elif (
            parameter.hidden
            or set(parameter.opts) & EVERYWHERE
            or (parameter.is_flag and "--version" in parameter.opts)
        ):
            continue
        else:
            name, about = parameter.get_help_record(context)
        if about:
            rows.append(Row(name.replace("|", ", "), as_markdown(" ".join(about.split()))))
    return rows


def shared_rows(group: Iterable[click.Command]) -> list[Row]:
    """Return the rows that several commands have in common, arguments first.

    Commands refer to these rows by name, so a name with two such descriptions is left out.
    """
    uses = Counter(row for command in group for row in rows_of(command))
    repeated = [row for row, count in uses.items() if count > 1]
    meanings = Counter(short_name(row) for row in repeated)
    shared = [row for row in repeated if meanings[short_name(row)] == 1]
    return sorted(shared, key=lambda row: row.name.startswith("-"))


def short_name(row: Row) -> str:
    """Return the argument's name, or the option's first long flag."""
    flag = re.search(r"--[a-z0-9-]+", row.name)
    return flag[0] if flag else row.name


def table(heading: str, rows: list[Row]) -> str:
    lines = [f"| `{row.name}` | {row.about} |" for row in rows]
    return "\n".join([f"| {heading} | Description |", "| --- | --- |", *lines])


def synopsis(path: str, command: click.Command) -> list[str]:
    """Return a command's usage and example, where they add to its heading and its table."""
    context = click.Context(command)
    arguments = [
        parameter.make_metavar(context)
        for parameter in command.params
        if isinstance(parameter, click.Argument)
    ]
    usage = f"Usage:   {path} {' '.join(arguments)}".rstrip()
    example = (command.epilog or "").replace("\b\n", "")
    only_fills_in_names = re.fullmatch(rf"Example: {path}( \w[\w-]*)*", example)
    if not example or only_fills_in_names:
        return [usage] if arguments else []
    if set(arguments) <= {row.name for row in rows_of(command)}:
        return [example]
    return [usage, example]


def described(path: str, command: click.Command, shared: list[Row]) -> list[str]:
    """Return the Markdown blocks with a command's description, usage, example and options."""
    rows = rows_of(command)
    own_rows = [row for row in rows if row not in shared]
    shared_names = [f"`{short_name(row)}`" for row in rows if row in shared]
    lines = synopsis(path, command)
    blocks = [as_markdown(inspect.cleandoc(command.help))]
    if lines:
        blocks.append("\n".join(["```text", *lines, "```"]))
    if own_rows:
        blocks.append(table("Argument", own_rows))
    if shared_names:
        group = path.split()[1]
        blocks.append(f"[Shared arguments](#{group}): {', '.join(shared_names)}")
    return blocks


def regenerated(page: str) -> str:
    """Return cli.md with the current help, keeping its introduction and each command's notes."""
    introduction, _, generated = page.partition(GENERATED)
    notes = {
        section.partition("\n")[0]: section.partition(NOTES)[2].strip()
        for section in re.split(r"(?m)^###? ", generated)
        if NOTES in section
    }
    groups: dict[str, dict[str, click.Command]] = {}
    for path, command in commands(app, "akshi-node"):
        groups.setdefault(path.split()[1], {})[path] = command
    blocks = []
    for group, members in sorted(groups.items()):
        blocks.append(f"## {group}")
        if shared := shared_rows(members.values()):
            blocks.append(table("Shared argument", shared))
        for path, command in members.items():
            name = path.removeprefix("akshi-node ")
            if name != group:
                blocks.append(f"### {name}")
            blocks += described(path, command, shared)
            if name in notes:
                blocks.append(NOTES + notes.pop(name))
    assert not notes, f"cli.md has notes on unknown commands: {list(notes)}"
    return introduction + GENERATED + "\n" + "\n\n".join(blocks) + "\n"
