"""Each idea has one spelling in the help and the manual."""

import click
import pytest

from akshi_mesh.program.commands import app
from identity.trust import TrustStore
from sandbox.rules.permissions import read_scope
from tests.reference.cli import commands


def command_at(path):
    command = app
    for name in path.split():
        command = command.get_command(None, name)
    return command


def parsed(path, *arguments):
    return command_at(path).make_context(path, list(arguments)).params


@pytest.mark.parametrize(
    "path",
    ["agents add", "agents allow", "client add", "deploy allow", "grant make", "trust add"],
)
def test_budget_option_has_one_spelling(path):
    required = ["--allow", "a2a:x", "--until", "1h"] if path in {"grant make", "client add"} else []
    with_budget = parsed(path, "x", "--budget", "2USD", *required)
    assert "2USD" in with_budget.values()


@pytest.mark.parametrize("typed", ["2.50EUR", "2,50 EUR", "2.5EUR/day"])
def test_sender_budget_is_typed_like_an_agent_budget(typed):
    assert str(read_scope([], typed, TrustStore()).spend) == "2.50EUR/day"


def test_help_lists_everyday_options_before_rare_and_global_ones():
    command = command_at("agents add")
    printed = command.get_help(click.Context(command))
    positions = [
        printed.index(f"\n  {name} ") for name in ("--budget", "--accept-recipe", "--home")
    ]
    assert positions == sorted(positions)


def test_option_headings_name_existing_options():
    for path, command in commands(app, "akshi-node"):
        if not isinstance(command, click.Group):
            known = {name for parameter in command.params for name in parameter.opts}
            named = " ".join(getattr(command, "headings", {}).values()).split()
            assert set(named) <= known, path
