"""A user's recipe file can only install registry packages into the agent's own directory."""

import json
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import recipes
from akshi_mesh.features.agents.recipes.files import describe, read_recipe
from akshi_mesh.process import npm
from tests.howto.page import Page
from tests.promises.world import ROOT

VALID = {"title": "It", "version": "1.0.0", "packages.any": "it", "program": "agent"}
KEYS = (*VALID, "node", "pinned", "arguments", "executables", "home", "home.a", "environment.A")


def read(folder, changes):
    lines = (f"{key} = {json.dumps(value)}\n" for key, value in (VALID | changes).items())
    (folder / "it.toml").write_text("".join(lines))
    return read_recipe(folder / "it.toml")


def test_the_built_in_recipes_and_the_example_are_valid(tmp_path):
    for name in recipes.names():
        path = Path(recipes.__file__).with_name(f"{name}.toml")
        assert read_recipe(path) == recipes.CodingRecipe.named(name)
    path = tmp_path / "claude.toml"
    path.write_text(Page.read(ROOT / "examples/claude_agent/README.md").files[path.name])
    assert json.loads(read_recipe(path).home[".claude/settings.json"])


@pytest.mark.parametrize(
    ("key", "value", "why"),
    [
        ("version", "latest", "exact version"),
        ("version", "1.0.0-a.tgz", "exact version"),
        ("packages.any", "../it", "not an npm package"),
        ("pinned", ["a@file:/home"], "not an npm package"),
        ("program", "/bin/sh", "relative path"),
        ("program", "", "needs 'program'"),
        ("executables", ["../../*"], "relative path"),
        ('home."../../.bashrc"', "x", "relative path"),
        ("environment.LD_PRELOAD", "x", "reserved"),
        ("environment.DEBUG", 1, "table of strings"),
        ("allow", ["http_fetch"], "unknown key"),
    ],
)
def test_an_invalid_recipe_is_refused(tmp_path, key, value, why):
    with pytest.raises(UsageError, match=why):
        read(tmp_path, {key: value})


@pytest.mark.parametrize("changes", [{"program": "link/key"}, {"executables": ["link/*"]}])
def test_a_symlink_in_the_package_cannot_reach_other_files(tmp_path, monkeypatch, changes):
    def install(_, folder, **__):
        (folder / npm.MODULES / "it").mkdir(parents=True)
        (folder / npm.MODULES / "it/link").symlink_to(tmp_path)

    monkeypatch.setattr(npm, "install", install)
    (tmp_path / "key").touch(0o600)
    with pytest.raises(UsageError, match="outside"):
        read(tmp_path, changes).install(tmp_path / "agent")
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600


@pytest.mark.job("long")
@settings(max_examples=60, derandomize=True, deadline=None)
@given(
    key=st.sampled_from(KEYS), value=st.recursive(st.text() | st.integers(), st.lists, max_leaves=3)
)
def test_any_value_gives_a_recipe_or_a_usage_error(tmp_path_factory, key, value):
    with suppress(UsageError):
        assert list(describe(read(tmp_path_factory.getbasetemp(), {key: value})))
