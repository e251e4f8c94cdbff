"""The reference pages say what the program does: no command, option, key or event is missing."""

import ast
import inspect
import re
import tomllib
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from itertools import chain
from pathlib import Path
from typing import Any

import click
import pytest

from akshi_mesh.config import agents, model
from akshi_mesh.config.load import read_config
from akshi_mesh.feature import each
from akshi_mesh.program.commands import app
from identity.trust import Capability
from tests.akshi_mesh.config.test_read import FakeFiles

ROOT = Path(__file__).parents[3]
REFERENCE = ROOT / "docs" / "reference"
CLI = REFERENCE / "cli.md"
GENERATED = "<!-- `make picture` generates the rest from --help. Edit only the Notes. -->\n"
NOTES = "**Notes**\n\n"
EVERYWHERE = {"--home", "-c", "--config", "--json", "--debug", "-h", "--help", "--version"}


def commands(group: Any, path: str) -> Iterator[tuple[str, Any]]:
    for name in group.list_commands(None):
        command = group.get_command(None, name)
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
    blocks.append(f"```text\nUsage:   {' '.join(usage)}\n{example}\n```")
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


def test_the_options_of_every_command_are_in_the_reference() -> None:
    page = CLI.read_text()
    assert page == regenerated(page), "make picture"


def test_regenerating_never_drops_notes() -> None:
    assert "Keep this." in regenerated(f"{GENERATED}### task send\n\n{NOTES}Keep this.")
    with pytest.raises(AssertionError, match="task sned"):
        regenerated(f"{GENERATED}### task sned\n\n{NOTES}Keep this.")


def test_the_example_of_runtime_toml_is_understood_and_holds_every_key() -> None:
    page = (REFERENCE / "runtime-toml.md").read_text()
    (example,) = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
    assert read_config(example, file="runtime.toml", files=FakeFiles()).notes == ()
    (agent,) = tomllib.loads(example)["agents"]
    # Each key of each section is named in the page.
    keys = {key for place in agents.AGENT_KEYS.values() for key in place}
    for module in (agents, model, agents, *each("config")):
        for shape in vars(module).values():
            if (
                is_dataclass(shape)
                and shape.__module__ == module.__name__
                and shape is not model.Config
            ):
                keys |= {field.name for field in fields(shape)}
    assert {key for key in keys if key not in page} == set()
    assert agent["capabilities"].keys() == set(Capability)


@pytest.mark.parametrize("package", ["akshi_mesh", "sandbox", "sync"])
def test_every_event_is_in_the_reference(package: str) -> None:
    page = (REFERENCE / "events.md").read_text()
    methods = {"debug", "info", "warning", "error", "exception", "note", "_note"}
    for path in (ROOT / package).rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text())):
            if (
                isinstance(call, ast.Call)
                and isinstance(call.func, ast.Attribute)
                and call.func.attr in methods
                and call.args
                and isinstance(call.args[0], ast.Constant)
                and re.fullmatch(r"[a-z]+\.[a-z_]+", str(call.args[0].value))
            ):
                assert f"`{call.args[0].value}`" in page, f"{path.name}: {call.args[0].value}"


def test_every_dependency_has_its_reason() -> None:
    page = (REFERENCE / "dependencies.md").read_text()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [project["project"]["dependencies"], *project["dependency-groups"].values()]
    for requirement in chain.from_iterable(groups):
        name = re.split(r"[><=\[]", requirement)[0]
        assert name in page, name


if __name__ == "__main__":
    CLI.write_text(regenerated(CLI.read_text()))
