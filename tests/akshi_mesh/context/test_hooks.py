"""Features interact only through operations and typed hooks."""

import re
from pathlib import Path

import pytest

from akshi_mesh.cli.hooks import command_hooks
from akshi_mesh.context.home_hooks import home_hooks
from sync.hook import Hook

FEATURES = Path(__file__).parents[3] / "akshi_mesh" / "features"


def test_hook_uses_default_until_filled_and_can_be_filled_only_once():
    hook = Hook(lambda name: f"no {name}")
    assert hook("budget") == "no budget"
    hook.fill(str.upper)
    with pytest.raises(AssertionError, match="already set"):
        hook.fill(str.lower)
    assert hook("budget") == "BUDGET"


@pytest.mark.parametrize("get_hooks", [home_hooks, command_hooks])
def test_every_provider_is_the_hooks_module_of_its_feature(get_hooks):
    hooks = get_hooks()
    features = type(hooks).__annotations__
    assert features
    for feature in features:
        assert getattr(hooks, feature).__name__.endswith(f".{feature}.hooks")


def test_no_feature_loads_another_by_name_or_assigns_to_its_context():
    hidden = re.compile(r"akshi_mesh\.feature import .*\bload\b|^    node\.\w+ = ", re.M)
    paths = [*FEATURES.rglob("*.py"), *FEATURES.with_name("assistant").rglob("*.py")]
    assert [str(path) for path in paths if hidden.search(path.read_text())] == []
