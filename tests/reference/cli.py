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
COMMON = "common-options"
EVERYWHERE = {"--home", "-c", "--config", "--json", "--debug", "-h", "--help"}


class Row(NamedTuple):
    """An argument or option, such as `--save DIR`, and its description in Markdown."""

    name: str
    about: str


def commands(group: Any, path: str) -> Iterator[tuple[str, Any]]:
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        if command.hidden:
            continue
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


def arguments_of(command: click.Command) -> list[str]:
    """Return a command's positional arguments in order, including those without a description."""
    context = click.Context(command)
    return [
        parameter.make_metavar(context)
        for parameter in command.params
        if isinstance(parameter, click.Argument)
    ]


def repeated(rows: Iterable[Row]) -> list[Row]:
    """Return the rows that occur several times, arguments first.

    Commands refer to these rows by name, so each name has only its most frequent description.
    """
    by_name: dict[str, Row] = {}
    for row, count in Counter(rows).most_common():
        if count > 1:
            by_name.setdefault(short_name(row), row)
    return [by_name[name] for name in sorted(by_name, key=lambda name: (name[0] == "-", name))]


def short_name(row: Row) -> str:
    """Return the argument's name, or the option's first long flag."""
    flag = re.search(r"--[a-z0-9-]+", row.name)
    return flag[0] if flag else row.name


def table(heading: str, rows: list[Row]) -> str:
    lines = [f"| `{row.name}` | {row.about} |" for row in rows]
    return "\n".join([f"| {heading} | Description |", "| --- | --- |", *lines])


def example_of(path: str, command: click.Command) -> str:
    """Return a command's example, unless it only fills in plain names and at most one option."""
    example = (command.epilog or "").replace("\b\n", "")
    name = r" \w[\w-]*(/[\w-]+)?"
    is_obvious = re.fullmatch(rf"Example: {path}({name})*( --[\w-]+({name})?)?", example)
    return "" if is_obvious else example


def link_to(row: Row, anchor: str) -> str:
    link = f"[`{short_name(row)}`](#{anchor})"
    return f"{link} (required)" if row.about.endswith("required]") else link


def synopsis(command: click.Command, anchors: dict[Row, str]) -> str:
    """Name the arguments and options that the command's own table does not account for."""
    rows = rows_of(command)
    links = {row.name: link_to(row, anchors[row]) for row in rows if row in anchors}
    arguments = arguments_of(command)
    sentences = []
    if not set(arguments) <= {row.name for row in rows if row not in anchors}:
        names = [links.get(name, f"`{name}`") for name in arguments]
        sentences.append(f"Arguments: {' '.join(names)}.")
    if options := [link for name, link in links.items() if name not in arguments]:
        sentences.append(f"Shared options: {', '.join(options)}.")
    return " ".join(sentences)


def described(path: str, command: click.Command, anchors: dict[Row, str]) -> Iterator[str]:
    """Yield a command's Markdown blocks. `anchors` locates the rows that it shares with others."""
    yield as_markdown(inspect.cleandoc(command.help))
    if example := example_of(path, command):
        yield f"```text\n{example}\n```"
    if line := synopsis(command, anchors):
        yield line
    if own_rows := [row for row in rows_of(command) if row not in anchors]:
        yield table("Argument", own_rows)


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
    rows = {
        group: [row for command in members.values() for row in rows_of(command)]
        for group, members in groups.items()
    }
    common = repeated(
        row for group in groups for row in dict.fromkeys(rows[group]) if row.name.startswith("-")
    )
    blocks = ["## Common options", "These apply to the commands that link here."]
    blocks.append(table("Option", common))
    for group, members in sorted(groups.items()):
        blocks.append(f"## {group}")
        if shared := repeated(row for row in rows[group] if row not in common):
            blocks.append(table("Shared argument", shared))
        anchors = dict.fromkeys(common, COMMON) | dict.fromkeys(shared, group)
        for path, command in members.items():
            name = path.removeprefix("akshi-node ")
            if name != group:
                blocks.append(f"### {name}")
            blocks += described(path, command, anchors)
            if name in notes:
                blocks.append(NOTES + notes.pop(name))
    assert not notes, f"cli.md has notes on unknown commands: {list(notes)}"
    return introduction + GENERATED + "\n" + "\n\n".join(blocks) + "\n"
