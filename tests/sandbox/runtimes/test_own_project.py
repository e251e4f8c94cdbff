"""A tier 2 agent can read the version of its own project, which `uv run` would have installed."""

import sys
from importlib import metadata

import pytest

from sandbox.runtimes.native.in_jail.runner.library_hints import library_hint
from sandbox.runtimes.native.in_jail.runner.own_project import OwnProject

BUILT = "[build-system]\n[project]\n"


@pytest.fixture
def settings(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, OwnProject(tmp_path)])
    return tmp_path / "pyproject.toml"


def test_version_is_found_by_any_spelling_of_the_name(settings):
    settings.write_text(f"{BUILT}name = 'Tea-Shop'\nversion = '1.2'")
    assert metadata.version("tea_shop") == metadata.version("tea.shop") == "1.2"
    with pytest.raises(metadata.PackageNotFoundError):
        metadata.version("tea")


@pytest.mark.parametrize(
    "text",
    [
        None,
        "[",
        "project = 1\n[build-system]",
        "[project]\nname = 'tea-shop'\nversion = '1'",  # uv does not install it either
        f"{BUILT}name = 'tea-shop'\ndynamic = ['version']",
    ],
)
def test_other_projects_are_not_found_and_get_a_hint(settings, text):
    if text:
        settings.write_text(text)
    assert metadata.version("pytest") == pytest.__version__
    assert list(metadata.distributions())
    with pytest.raises(metadata.PackageNotFoundError) as failure:
        metadata.version("tea-shop")
    assert "static `version`" in library_hint(failure.value, "agent")
