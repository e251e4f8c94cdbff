"""The committed agents match their committed sources, according to the lock file."""

import hashlib
import json
from pathlib import Path

import pytest

from examples import build

ROOT = build.ROOT
LOCK = json.loads(build.LOCK.read_text())


LARGE = {recipe.component for recipe in build.RECIPES if recipe.is_slow}


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@pytest.mark.parametrize("path", sorted(LOCK["sources"]))
def test_agent_source_hash_matches_lock(path: str) -> None:
    """A changed source needs a rebuild. This detects the change, and `make agents` verifies the
    build.
    """
    source = build.read(ROOT / path)
    assert sha256(source) == LOCK["sources"][path], "remedy: python -m examples.build"


@pytest.mark.parametrize("path", sorted(LOCK["components"]))
def test_component_hash_and_size_match_lock(path: str) -> None:
    component = LOCK["components"][path]
    data = build.read(ROOT / path)
    assert sha256(data) == component["sha256"], "remedy: python -m examples.build"
    assert len(data) == component["bytes"]
    assert component["bytes"] <= build.COMPONENT_BYTES_MAX or path in LARGE


def test_the_lock_names_every_recipe_and_nothing_else() -> None:
    recipes = {
        recipe.component: list(recipe.sources) for recipe in build.RECIPES if recipe.committed
    }
    assert recipes == {path: entry["sources"] for path, entry in LOCK["components"].items()}
    assert set(LOCK["sources"]) == {path for recipe in build.RECIPES for path in recipe.sources}


def test_every_committed_component_has_build_recipe() -> None:
    built = {recipe.component for recipe in build.RECIPES}
    found = [*ROOT.glob("examples/**/*.wasm"), *ROOT.glob("tests/agents/**/*.wasm")]
    assert {str(path.relative_to(ROOT)) for path in found} <= built


def test_the_lock_was_made_with_the_pinned_tools() -> None:
    pins = Path(ROOT, "tests/locks/agents.lock").read_text()
    for tool, version in LOCK["tools"].items():
        assert f"{tool}=={version} " in pins


@pytest.mark.job("long")
def test_components_contain_no_build_paths() -> None:
    for path in LOCK["components"]:
        data = build.read(ROOT / path)
        traces = (b"akshi-agents-",) if path in LARGE else (b".zig", b"/home/", b"akshi-agents-")
        assert not any(trace in data for trace in traces)
