"""The reference pages cover every command, option, configuration key, event and dependency."""

import re
import tomllib
from dataclasses import dataclass, fields, is_dataclass
from itertools import chain
from typing import Annotated, Literal

import click
import pytest

from akshi_mesh.config import agents, model
from akshi_mesh.feature import each
from akshi_mesh.program.commands import app
from identity.cbor import Between
from identity.trust import Capability
from tests.akshi_mesh.config.reading import read, wrong
from tests.reference import events, runtime_toml, storage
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

SAMPLE_MAX = 1_500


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


@pytest.mark.parametrize("generator", [events, runtime_toml, storage])
def test_generated_tables_are_current(generator) -> None:
    page = generator.PAGE.read_text()
    assert page == generator.regenerated(page), "make reference"


def test_runtime_toml_example_is_valid_and_has_every_capability() -> None:
    (example,) = re.findall(r"```toml\n(.*?)```", runtime_toml.PAGE.read_text(), re.DOTALL)
    assert read(example).notes == ()
    (agent,) = tomllib.loads(example)["agents"]
    assert agent["capabilities"].keys() == set(Capability)


def test_loader_knows_every_listed_key_under_its_header() -> None:
    for name, table in runtime_toml.tables().items():
        header = name.split()[0]
        above = "[[agents]]" if "[agents." in header else ""
        for key in runtime_toml.rows(table):
            problems = wrong(f"{above}\n{header}\n{key} = 1\nbogus = 1")
            assert re.findall(r"unknown key '(\w+)'", str(problems)) == ["bogus"], (name, key)


def test_keys_of_config_classes_without_a_table_are_mentioned() -> None:
    page = runtime_toml.PAGE.read_text()
    listed = tuple(table.shape for table in runtime_toml.tables().values())
    for module in (agents, model, *each("config")):
        for shape in filter(is_dataclass, vars(module).values()):
            if shape.__module__ == module.__name__ and shape not in (*listed, model.Config):
                for member in fields(shape):
                    assert re.search(rf"[`{{] ?{member.name}\b", page), shape


@dataclass
class Sample:
    #: How many,
    #: at most {SAMPLE_MAX}.
    count: Annotated[int, Between(1, 2_000)]
    #: The mode. Default: by `count`
    mode: Literal["a", "b"] | None = None
    #: Whether it is on.
    is_on: bool = True
    undescribed: str = ""


def test_rows_come_from_fields_and_their_comments() -> None:
    table = runtime_toml.Table(Sample, {"is_on": "on"}, frozenset({"count", "mode", "is_on"}))
    assert list(runtime_toml.rows(table).values()) == [
        "| `count` (1 to 2,000) | required | How many, at most 1,500. |\n",
        '| `mode` (`"a"`, `"b"`) | by `count` | The mode. |\n',
        "| `on` | `true` | Whether it is on. |\n",
    ]
    with pytest.raises(AssertionError, match="undescribed needs"):
        runtime_toml.rows(runtime_toml.Table(Sample))


def events_page(source: str) -> str:
    page = f"{events.HEADER}| `a.b` | old | old | Described. |\n\n"
    return events.with_table(page, events.log_calls(source, "sample.py"))


def test_event_row_merges_direct_and_wrapped_calls() -> None:
    page = events_page('log.error("a.b", why=1, did=2)\ncontained("a.b")')
    assert "| `a.b` | warning, error | *did*, why | Described. |" in page


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ('log.info("a.b"); contained("a.c")', r"describe \['a.c'\]"),
        ("", r"nothing logs \['a.b'\]"),
        ('log.info("a.b"); log.info(event)', "not in WRAPPERS"),
    ],
)
def test_events_that_differ_from_the_page_are_refused(source: str, error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        events_page(source)


def test_every_dependency_is_listed_in_reference() -> None:
    page = (REFERENCE / "dependencies.md").read_text()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    groups = [project["project"]["dependencies"], *project["dependency-groups"].values()]
    for requirement in chain.from_iterable(groups):
        name = re.split(r"[><=\[]", requirement)[0]
        assert name in page, name
