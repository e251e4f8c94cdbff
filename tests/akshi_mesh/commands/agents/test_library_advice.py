"""Advice for the layouts and dependencies of a uv project."""

import pytest

from akshi_mesh.authoring.libraries import install_libraries
from akshi_mesh.commands.agents.library_advice import LibraryAdvice
from akshi_mesh.errors import UsageError


@pytest.mark.parametrize("below", ["src/shop", "shop", "src/shop/agents"])
def test_file_in_a_package_is_told_to_pass_the_project(tmp_path, capsys, below):
    (tmp_path / below).mkdir(parents=True)
    (tmp_path / "pyproject.toml").touch()
    source = tmp_path / below / "clerk.py"
    source.write_text("from shop.core import quote")
    LibraryAdvice(None, source, 2).note("ModuleNotFoundError: No module named 'shop'")
    said = " ".join(capsys.readouterr().err.split())
    assert "and not the package shop" in said
    assert f"from {below.removeprefix('src/').replace('/', '.')}.clerk import answer" in said
    assert str(tmp_path / "clerk_agent.py") in said


@pytest.mark.parametrize("source", ["a.path = '../a'", "a.git = 'https://example.org/a'"])
def test_tier_1_refusal_of_a_path_or_git_names_tier_2(tmp_path, source):
    settings = f"project.dependencies = ['a']\ntool.uv.sources.{source}"
    (tmp_path / "pyproject.toml").write_text(settings)
    (tmp_path / "agent.py").write_text("import a")
    with pytest.raises(UsageError, match="comes from a") as refusal:
        install_libraries(tmp_path)
    assert "--tier 2" in refusal.value.hint
