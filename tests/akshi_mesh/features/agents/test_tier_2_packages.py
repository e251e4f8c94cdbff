"""An agent with libraries is packed, added, updated and rolled back."""

import tomllib

import pytest

from akshi_mesh.features.agents.packages.format import read_package
from tests.akshi_mesh.features.deploy.packing import WORKS
from tests.environments import agent_needing, publish, use_wheels
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

HELPER = "WORD = 'native'"


@pytest.fixture(scope="module")
def wheels():
    with world.directory() as folder, pytest.MonkeyPatch.context() as patch:
        yield use_wheels(patch, folder / "wheels")


@pytest.fixture(scope="module")
def bob(wheels):
    node = world.node(wheels.parent, "bob")
    with world.running(node):
        yield node


def answer(node, name):
    return node.must("task", "send", f"self/{name}", "hi").out.strip()


def section(node, name):
    agents = tomllib.loads(node.process.config.read_text()).get("agents", [])
    return next((agent for agent in agents if agent["name"] == name), None)


def test_packed_agent_runs_elsewhere_only_with_consent(bob, wheels):
    ann = world.node(wheels.parent, "ann")
    publish(wheels, "helper", code=HELPER)
    folder = wheels.parent / "model"
    source = WORKS.replace("' VERSION'", "str(len(open('weights.txt').read()) >> 20)")
    agent_needing(folder, "helper==1.0").write_text(source)
    (folder / "weights.txt").write_bytes(bytes(17 << 20))
    (folder / "private.csv").write_text("private")
    ann.must("agents", "add", str(folder), "--tier", "2", "--no-trial")
    file = wheels.parent / "model.akshi"
    packed = ann.must("agents", "pack", "model", "--out", str(file), "--include", "*.txt")
    assert "private.csv" in packed.err
    assert "not packed" not in packed.err
    assert [*read_package(file.read_bytes()).files] == [
        "agent.py",
        "agent.tier2.lock",
        "weights.txt",
    ]

    refused = bob.type("agents", "add", str(file))
    assert refused.code == 2
    assert all(words in refused.err for words in ("helper 1.0", "kernel bug", "--tier 2"))
    assert "fetching" not in refused.err
    assert section(bob, "model") is None
    bob.must("agents", "add", str(file), "--tier", "2")
    assert section(bob, "model")["default_limits"] == section(ann, "model")["default_limits"]
    bob.must("agents", "reload", "model", "--approve")  # must not resolve the lock again
    assert answer(bob, "model") == "native17"
