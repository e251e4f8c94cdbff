"""A grant that names no agent, or lets data out without approval, succeeds with a warning."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.changes import peers
from akshi_mesh.features.agents.changes.grant_warnings import warnings_for
from akshi_mesh.features.directory.operations import AgentListing, ListedAgent
from akshi_mesh.process.home import Home
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec
from tests.promises import world

BOB = str(SigningKey.from_seed(b"b" * 32).did)
NO_LABELS = "akshi-node agents labels assistant --on"
NO_EFFECT = "has no effect"


@pytest.fixture
def node(tmp_path):
    (tmp_path / "clerk.py").write_text("def answer(task):\n    return 'hi'\n")
    node = world.node(tmp_path, "ann", world.agent("clerk", tmp_path / "clerk.py"))
    node.must("agents", "add", "assistant", "--no-labels")
    node.must("trust", "add", BOB, "--name", "bob")
    return node


def allow(node, *rights, agent="assistant"):
    return node.must("agents", "allow", agent, *rights).err


@pytest.mark.parametrize("right", ["http_fetch:docs.example", "a2a:bob/coder"])
def test_way_out_without_labels_is_granted_with_the_remedy(node, right):
    assert NO_LABELS in allow(node, right)
    assert "agents.labels" not in node.process.config.read_text()
    node.must(*NO_LABELS.split()[1:])
    assert NO_LABELS not in allow(node, right)


@pytest.mark.parametrize("right", ["filesystem:~", "a2a:self/clerk"])
def test_source_of_private_data_is_only_a_risk_with_a_way_out(node, right):
    assert NO_LABELS not in allow(node, right)
    allow(node, "http_fetch:docs.example")
    assert NO_LABELS in allow(node, right)


def test_local_agent_with_the_web_is_a_way_out(node):
    assert "labels" not in allow(node, "http_fetch:docs.example", agent="clerk")
    assert NO_LABELS in allow(node, "a2a:self/clerk")


def test_agents_add_warns_too(node):
    rights = ("--cap", "http_fetch:docs.example", "--cap", "a2a:self/clerc")
    added = node.must("agents", "add", "assistant", "--name", "second", "--no-labels", *rights)
    assert "akshi-node agents labels second --on" in added.err
    assert f"a2a:self/clerc {NO_EFFECT}" in added.err
    source = node.home.parent / "asker.py"
    source.write_text("def answer(task):\n    return 'hi'\n")
    added = node.must("agents", "add", str(source), "--no-trial", "--cap", "a2a:self/clerc")
    assert f"a2a:self/clerc {NO_EFFECT}" in added.err


@pytest.mark.parametrize("agent", ["assistant", "clerk"])
def test_unknown_agent_or_node_is_granted_with_one_warning(node, agent):
    for target in ("self/clerc", "bop/coder"):
        told = allow(node, f"a2a:{target}", agent=agent)
        assert f"a2a:{target} {NO_EFFECT}" in told
        assert "description" not in told
        assert target in node.process.config.read_text()


def test_wildcard_pool_and_unreachable_peer_are_not_called_missing(node):
    targets = ("self/clerk", "self/x*", "bob/*", "bob/coder", f"{BOB}/coder", "@gpu/coder")
    assert NO_EFFECT not in allow(node, *(f"a2a:{target}" for target in targets))


@pytest.mark.parametrize(
    ("target", "why", "is_missing"),
    [
        ("bob/coder", "", False),
        ("bob/codr", "", True),
        ("bob/codr*", "", False),
        ("bob/codr", "not connected", False),  # the list is what it last reported
        ("@gpu/codr", "", False),
    ],
)
def test_agent_is_missing_only_if_its_node_has_just_listed_the_others(
    node, target, why, is_missing
):
    listing = AgentListing("bob", (ListedAgent("bob/coder", "", ()),), why)
    spec = AgentSpec("asker", "asker.wasm", capabilities=frozenset({"inference"}))
    running = SimpleNamespace(is_running=True, find=lambda _: spec, call=lambda *_: [listing])
    rights = [f"a2a:{target}"]
    listings = peers.listings_for(running, "asker", rights)
    assert bool(warnings_for(Home(node.home), [spec], "asker", rights, listings)) is is_missing
