"""`agents web`, and the notes of `agents allow` about grants without effect, on a stopped node."""

import tomllib

import pytest

from tests.promises import world

SEARX = "http://127.0.0.1:8888"


@pytest.fixture
def node(tmp_path):
    node = world.node(tmp_path, "ann")
    node.must("agents", "add", "assistant")
    return node


def config(node):
    return tomllib.loads(node.process.config.read_text())


def agents(node):
    return {agent["name"]: agent for agent in config(node)["agents"]}


def test_new_search_service_replaces_the_old_one_and_its_secret(node):
    node.must("agents", "web", "assistant", "--search", "brave:http://127.0.0.1:9/search")
    assert [secret["agent"] for secret in config(node)["secrets"]] == ["research"]
    node.must("agents", "web", "assistant", "--search", f"{SEARX}/search?q=test")
    research = agents(node)["research"]
    assert research["endpoints"]["allowed"] == ["public web", f"private GET {SEARX}/search"]
    assert research["labels"]["public"] == [SEARX]
    assert "secrets" not in config(node)


def test_remove_takes_only_the_web_and_research(node):
    node.must("agents", "allow", "assistant", "http_fetch:docs.example", "a2a:self/other")
    node.must("agents", "web", "assistant", "--search", SEARX)
    assert "needs [agents.labels]" in node.type("agents", "labels", "assistant", "--off").err
    node.must("agents", "web", "assistant", "--remove")
    assistant = agents(node)["assistant"]
    assert assistant["endpoints"]["allowed"] == ["docs.example"]
    assert assistant["peers"]["allowed"] == ["self/other"]


def test_own_agent_named_research_is_left_alone(node):
    node.must("agents", "add", "python", "--name", "research")
    node.must("agents", "web", "assistant", "--search", SEARX)
    assert agents(node)["assistant"]["peers"]["allowed"] == ["self/web-research"]


@pytest.mark.parametrize(
    "command",
    [
        ("web", "assistant", "--search", "localhost:8888"),
        ("allow", "research", "filesystem:/srv"),
        ("allow", "research", "http_fetch:private GET http://nas.lan"),
        ("web", "research"),
    ],
)
def test_refused_change_writes_nothing(node, command):
    node.must("agents", "web", "assistant", "--search", SEARX)
    before = config(node)
    assert node.type("agents", *command).code == 2
    assert config(node) == before


@pytest.mark.parametrize("right", ["journal", "filesystem", "http_fetch:POST hooks.example"])
def test_allow_says_when_a_grant_gives_the_assistant_no_tool(node, right):
    assert f"{right} has no effect" in node.must("agents", "allow", "assistant", right).err
