"""An agent's missing model, secret, directory or server is reported until it is provided."""

import socket

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.running.needs import AgentNeeds
from tests.akshi_mesh.features.deploy.packing import package
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

ROUTE = """
[[router.routes]]
name = "small"
provider = "ollama"
model = "qwen3"
base_url = "http://127.0.0.1:{port}"
"""
SECRET = """
[[secrets]]
name = "weather"
endpoint = "https://weather.example"
"""
SERVER = '[[agents.mcp_servers]]\nname = "files"\nargv = ["no-such-program"]\n'
MODEST = {
    "lax": 'optional = ["model", "secret", "folder", "server"]',
    "modest": 'optional = ["model", "secret", "server"]',
    "strict": 'optional = ["secret", "folder", "server"]',
}


def test_missing_prerequisites_are_reported_until_provided(tmp_path):
    def lacks():
        found = node.process.client.call(operations.list_)
        return {agent["name"]: [lack["state"] for lack in agent["lacks"]] for agent in found}

    folder, hosts = tmp_path / "notes", '[agents.endpoints]\nallowed = ["weather.example"]\n'
    with socket.socket() as model, world.directory() as parent:
        model.bind(("127.0.0.1", 0))  # refuses connections until it listens
        config = [
            SECRET + ROUTE.format(port=model.getsockname()[1]),
            world.agent("plain", "echo"),
            world.agent("thinker", "echo", capabilities=["inference"]),
            world.agent("reader", "echo", capabilities=["filesystem"], files=[str(folder)]),
            world.agent("fetcher", "echo", capabilities=["http_fetch"]) + hosts,
            world.agent("tooler", "echo", capabilities=["mcp"]) + SERVER,
        ]
        rights = ["inference", "filesystem", "http_fetch", "mcp"]
        for name, key in MODEST.items():  # each is missing all four
            section = world.agent(name, "echo", capabilities=rights, files=[f"{folder}-2"])
            config.append(section.replace(f'"{name}"\n', f'"{name}"\n{key}\n', 1) + hosts + SERVER)
        node = world.node(parent, "ann", "\n".join(config))
        node.must("fleet", "init", "--no-broker")
        with world.running(node):
            wanted = {"thinker": ["no-model"], "reader": ["no-folder"], "fetcher": ["no-secret"]}
            wanted |= {"tooler": ["no-server"], "plain": []}
            wanted |= {"lax": [], "modest": ["no-folder"], "strict": ["no-model"]}
            world.wait_until(lambda: lacks() == wanted, "the lacks")
            listed = node.must("agents", "list")
            assert f"no-folder: its directory {folder} does not exist" in listed.out
            assert "akshi-node secrets set weather" in listed.err
            status = node.must("status")
            assert f"reader is not ready: its directory {folder} does not exist" in status.err
            assert "akshi-node secrets set weather" in status.err
            model.listen()
            folder.mkdir()
            assert not node.type("secrets", "set", "weather", stdin=b"k-9f8e7d6c5b4a3210").code
            wanted |= {"thinker": [], "reader": [], "fetcher": [], "strict": []}
            world.wait_until(lambda: lacks() == wanted, "the remedies")
            assert "reader is not ready" not in node.must("status").err


def test_packaged_agent_hints_missing_directory_and_mcp_server(tmp_path):
    node = world.node(tmp_path, "ann")
    file = package(tmp_path, "clerk", "1", "filesystem", "mcp", servers=frozenset({"files"}))
    node.must("agents", "add", file, "--no-trial")
    home = node.process.home
    (spec,) = load_config(home.config_path, home=home.path).agents
    assert [lack["hint"] for lack in AgentNeeds(home, ()).lacks(spec)] == [
        "akshi-node agents allow clerk filesystem:DIR",
        "akshi-node mcp add files --agent clerk -- COMMAND",
    ]


def test_pack_accepts_source_path_and_hints_ungranted_capability(tmp_path):
    node, source = world.node(tmp_path, "ann"), tmp_path / "clerk.py"
    source.write_text("import akshi\nanswer = akshi.Assistant('Be brief.')\n")
    pack = ("agents", "pack", str(source), "--version", "1", "--out", str(tmp_path / "c.akshi"))
    node.must(*node.type(*pack).err.rpartition("akshi-node ")[2].split(), "--no-trial")
    assert "hint: akshi-node agents allow clerk inference" in node.must(*pack).err
