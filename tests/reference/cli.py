"""Generate docs/reference/cli.md from the commands' help."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from akshi_mesh.program.commands import app

ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs" / "reference"
CLI = REFERENCE / "cli.md"
GENERATED = "<!-- `make reference` generates the rest from --help. Edit only the Notes. -->\n"
NOTES = "**Notes**\n\n"
EVERYWHERE = {"--home", "-c", "--config", "--json", "--debug", "-h", "--help", "--version"}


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


def described(path: str, command: click.Command) -> list[str]:
    """Return the Markdown blocks with a command's description, usage, example and options."""
    context = click.Context(command)
    usage = [path]
    rows = []
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            name = parameter.make_metavar(context)
            about = getattr(parameter, "help", None)
            usage.append(name)
        elif parameter.hidden or set(parameter.opts) & EVERYWHERE:
            continue
        else:
            name, about = parameter.get_help_record(context)
        if about:
            about = as_markdown(" ".join(about.split()))
            rows.append(f"| `{name.replace('|', ', ')}` | {about} |")
    blocks = [as_markdown(inspect.cleandoc(command.help))]
    example = (command.epilog or "").replace("\b\n", "")
    synopsis = " ".join(usage)
    lines = [f"Usage:   {synopsis}"]
    if example != f"Example: {synopsis}":
        lines.append(example)
    blocks.append("\n".join(["```text", *lines, "```"]))
    if rows:
        blocks.append("\n".join(["| Argument | Description |", "| --- | --- |", *rows]))
    return blocks


def regenerated(page: str) -> str:
    """Return cli.md with the current help, keeping its introduction and each command's notes."""
    introduction, _, generated = page.partition(GENERATED)
    notes = {
        section.partition("\n")[0]: section.partition(NOTES)[2].strip()
        for section in re.split(r"(?m)^###? ", generated)
        if NOTES in section
    }
    blocks = []
    for path, command in sorted(commands(app, "akshi-node"), key=lambda pair: pair[0].split()[1]):
        name = path.removeprefix("akshi-node ")
        group = name.split()[0]
        if f"## {group}" not in blocks:
            blocks.append(f"## {group}")
        if name != group:
            blocks.append(f"### {name}")
        blocks += described(path, command)
        if name in notes:
            blocks.append(NOTES + notes.pop(name))
    assert not notes, f"cli.md has notes on unknown commands: {list(notes)}"
    return introduction + GENERATED + "\n" + "\n\n".join(blocks) + "\n"
