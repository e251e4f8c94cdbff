"""The reference pages cover every command, option, configuration key, event and dependency."""

import ast
import re
import tomllib
from dataclasses import fields, is_dataclass
from itertools import chain

import click
import pytest

from akshi_mesh.config import agents, model
from akshi_mesh.config.load import read_config
from akshi_mesh.feature import each
from akshi_mesh.program.commands import app
from identity.trust import Capability
from tests.akshi_mesh.config.reading import FakeFiles
from tests.reference.cli import (
    CLI,
    EVERYWHERE,
    GENERATED,
    NOTES,
    REFERENCE,
    ROOT,
    arguments_of,
    commands,
    regenerated,
    rows_of,
    short_name,
)


def test_cli_reference_page_is_current() -> None:
    page = CLI.read_text()
    assert page == regenerated(page), "make reference"


def sections_by_anchor() -> dict[str, str]:
    return {
        section.partition("\n")[0].lower().replace(" ", "-"): section.partition(NOTES)[0]
        for section in re.split(r"(?m)^###? ", CLI.read_text().partition(GENERATED)[2])
    }


def test_every_argument_is_described_under_its_command_or_behind_a_link() -> None:
    sections = sections_by_anchor()
    for path, command in commands(app, ""):
        anchor = "-".join(path.split())
        links = dict(re.findall(r"\[`([^`]+)`\]\(#([\w-]+)\)", sections[anchor]))
        rows = rows_of(command)
        for row in rows:
            section = sections[links.get(short_name(row), anchor)]
            assert f"| `{row.name}` | {row.about} |" in section, path
        flags = {flag for row in rows for flag in re.findall(r"-[\w-]+", row.name)}
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert set(option.opts) & {*flags, *EVERYWHERE, "--version"}, path


def test_positional_arguments_are_listed_in_order() -> None:
    sections = sections_by_anchor()
    for path, command in commands(app, ""):
        section = sections["-".join(path.split())]
        if line := re.search(r"(?m)^Arguments: (.*?)\.( Shared|$)", section):
            listed = re.findall(r"`(.*?)`", line[1])
        else:
            listed = re.findall(r"(?m)^\| `([^-].*?)`", section)
        assert listed == arguments_of(command), path


def test_regenerating_never_drops_notes() -> None:
    assert "Keep this." in regenerated(f"{GENERATED}### task send\n\n{NOTES}Keep this.")
    with pytest.raises(AssertionError, match="task sned"):
        regenerated(f"{GENERATED}### task sned\n\n{NOTES}Keep this.")


def test_runtime_toml_reference_has_valid_example_and_every_key() -> None:
    page = (REFERENCE / "runtime-toml.md").read_text()
    (example,) = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
    assert read_config(example, file="runtime.toml", files=FakeFiles()).notes == ()
    (agent,) = tomllib.loads(example)["agents"]
    # The page mentions every key of every section.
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
def test_every_log_event_is_in_reference(package: str) -> None:
    page = (REFERENCE / "events.md").read_text()
    methods = {"debug", "info", "warning", "error", "exception", "note", "_note"}
    may_log = re.compile(rf"""\.({"|".join(methods)})\(\s*(#|["'][a-z]+\.)""")
    for path in (ROOT / package).rglob("*.py"):
        source = path.read_text()
        if not may_log.search(source):
            continue
        for call in ast.walk(ast.parse(source)):
            if (
                isinstance(call, ast.Call)
                and isinstance(call.func, ast.Attribute)
                and call.func.attr in methods
                and call.args
                and isinstance(call.args[0], ast.Constant)
                and re.fullmatch(r"[a-z]+\.[a-z_]+", str(call.args[0].value))
            ):
                assert f"`{call.args[0].value}`" in page, f"{path.name}: {call.args[0].value}"


def test_every_dependency_is_listed_in_reference() -> None:
    page = (REFERENCE / "dependencies.md").read_text()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [project["project"]["dependencies"], *project["dependency-groups"].values()]
    for requirement in chain.from_iterable(groups):
        name = re.split(r"[><=\[]", requirement)[0]
        assert name in page, name
