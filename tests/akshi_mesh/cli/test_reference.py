"""The reference pages say what the program does: no command, option, key or event is missing."""

import ast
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
OPTIONS_BEGIN = "| command, option | meaning |\n| --- | --- |\n"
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


def options_table() -> str:
    """Return the last section of cli.md: each command, with its options below it."""
    lines = []
    for path, command in commands(app, "akshi-node"):
        context = click.Context(command)
        own = [one for one in command.params if not set(one.opts) & EVERYWHERE]
        names = [one.make_metavar(context) for one in own if isinstance(one, click.Argument)]
        usage = " ".join(filter(None, [path.partition(" ")[2], *names]))
        lines.append(f"| **`{usage}`** | {command.get_short_help_str(200)} |")
        for one in own:
            if isinstance(one, click.Option):
                if getattr(one, "hidden", False):
                    continue
                name, about = one.get_help_record(context)
                about = about.replace(str(ROOT), ".").replace("  [", " [")
                cells = (text.replace("|", r"\|") for text in (f"`{name}`", about))
                lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, ""])


def test_the_options_of_every_command_are_in_the_reference() -> None:
    assert CLI.read_text().partition(OPTIONS_BEGIN)[2] == options_table(), "make picture"


def test_every_command_that_the_reference_names_exists() -> None:
    page = (REFERENCE / "cli.md").read_text()
    known = {path for path, _ in commands(app, "akshi-node")}
    for named in re.findall(r"\*\*`(akshi-node [^`]*)`\*\*", page):
        words = [word for word in named.split() if word[:1] not in "[" and not word.isupper()]
        assert " ".join(words) in known, named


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
    CLI.write_text(CLI.read_text().partition(OPTIONS_BEGIN)[0] + OPTIONS_BEGIN + options_table())
