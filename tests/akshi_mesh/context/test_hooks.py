"""Features interact only through operations and typed protocols."""

import re
from pathlib import Path

import pytest

from akshi_mesh.context.providers import Providers
from akshi_mesh.program.hook_providers import home_hooks
from sync.hook import Hook

FEATURES = Path(__file__).parents[3] / "akshi_mesh" / "features"
ASSISTANT = FEATURES.with_name("assistant")
HOOK_SLOTS = 22  # may only fall: use a protocol in `context/providers`, or a list of listeners


def test_hook_uses_default_until_filled_and_can_be_filled_only_once():
    hook = Hook(lambda name: f"no {name}")
    assert hook("budget") == "no budget"
    hook.fill(str.upper)
    with pytest.raises(AssertionError, match="already set"):
        hook.fill(str.lower)
    assert hook("budget") == "BUDGET"


def test_every_provider_is_the_hooks_module_of_its_feature():
    hooks = home_hooks()
    features = type(hooks).__annotations__.keys() - {"tables", "build_offline"}
    assert features
    for feature in features:
        assert getattr(hooks, feature).__name__.endswith(f".{feature}.hooks")


def find_all(pattern, *folders):
    paths = [path for folder in folders for path in folder.rglob("*.py")]
    return [found for path in paths for found in re.findall(pattern, path.read_text(), re.M)]


def test_no_feature_loads_another_by_name():
    assert find_all(r"akshi_mesh\.feature import .*\bload\b", FEATURES, ASSISTANT) == []


def test_features_set_each_provider_once_and_nothing_else_in_their_context():
    # A command may replace the configuration of a stopped node.
    assigned = find_all(r"^ +node\.(?!config )(\w+) = ", FEATURES, ASSISTANT)
    set_by_the_node = ["journal", "permissions", "task"]
    assert sorted(assigned + set_by_the_node) == sorted(Providers.__annotations__)


def test_number_of_hook_slots_only_falls():
    assert len(find_all(r"^.*\bHook[\[(]", FEATURES.parent)) == HOOK_SLOTS
