"""Commands are easy to find: help has short lists, and common synonyms give a hint."""

import re
import shlex
from pathlib import Path

import click
import pytest

from akshi_mesh.program.commands import COMMON, HEADINGS, TRIED, app
from akshi_mesh.program.main import main


def groups(group, path=()):
    yield path
    for name in group.list_commands(None):
        if isinstance(command := group.get_command(None, name), click.Group):
            yield from groups(command, (*path, name))


def test_help_sections_are_short_with_one_line_summaries(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    wrong = []
    for words in (["--help-all"], *([*path, "--help"] for path in groups(app))):
        assert main(words) == 0
        sections = re.findall(r"^(\w[\w ]*):\n((?:  .*\n)+)", capsys.readouterr().out, re.M)
        lists = [text.splitlines() for name, text in sections if name != "Options"]
        assert lists, words
        assert max(map(len, lists)) <= 12, words
        rows = [row for rows in lists for row in rows]
        wrong += [row for row in rows if not re.fullmatch(r"  [a-z -]+ [A-Z].*[^.]\.", row)]
    assert wrong == []


def test_help_lists_the_commands_of_the_readme(capsys):
    assert main(["--help"]) == 0
    listed = set(re.findall(r"^  (\w+)  ", capsys.readouterr().out, re.M))
    readme = (Path(__file__).parents[3] / "README.md").read_text()
    assert {"testnet", "peers", *re.findall(r"^akshi-node (\w+)", readme, re.M)} <= listed


def test_help_fits_one_screen_and_points_to_the_full_list(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert main(["--help"]) == 0
    shown = capsys.readouterr().out
    assert len(shown.splitlines()) <= 50
    assert "\n  records  " in shown
    for phrase in ("A2A", "--peer", "must be trusted first", "`akshi-node --help-all`"):
        assert phrase in " ".join(shown.split())


def test_spend_help_names_the_command_that_sets_a_budget(capsys):
    assert main(["spend", "--help"]) == 0
    assert "akshi-node agents allow AGENT --budget 2.00USD" in capsys.readouterr().out


def test_help_all_lists_every_command(capsys):
    assert main(["--help-all"]) == 0
    listed = re.findall(r"^  ([a-z][a-z-]*)  ", capsys.readouterr().out, re.M)
    visible = [name for name in app.list_commands(None) if not app.get_command(None, name).hidden]
    assert sorted(listed) == sorted(visible)


def test_help_headings_and_synonym_hints_name_existing_commands():
    headed = " ".join([*HEADINGS.values(), *COMMON.values()])
    named = {name.split()[0] for name in shlex.split(headed)}
    named |= {command.split()[0] for command in TRIED.values()} - {"--help", "--version"}
    assert named <= set(app.list_commands(None))
    assert not TRIED.keys() & set(app.list_commands(None))


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("approve apr-1", "approvals approve"),
        ("model", "models"),
        ("agent add", "agents"),
        ("start", "run --detach"),
        ("help", "--help"),
        ("version", "--version"),
        ("ps", "agents list"),
        ("ask", "task send"),
        ("reply", "task reply"),
        ("Staus", "status"),
        ("agents rm clerk", "agents remove"),
        ("secrets add key", "secrets set"),
        ("deploy x.akshi --to bob", "agents deploy FILE --to NODE"),
        ("agents update", "agents update FILE"),
        ("frobnicate", "--help"),
    ],
)
def test_synonym_of_command_gives_hint_with_real_command(typed, hint, capsys):
    assert main(typed.split()) == 2
    assert capsys.readouterr().err.endswith(f"hint: akshi-node {hint}\n")


def test_no_group_help_refers_to_a_source_file(capsys):
    for path in groups(app):
        assert main([*path, "--help"]) == 0
        assert ".py`" not in capsys.readouterr().out, path
