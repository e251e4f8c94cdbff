"""An everyday command imports only what it needs, because imports are most of its CPU time."""

import json
import subprocess
import sys

import pytest

from testnet.processes import NodeProcess, agent, running_nodes

pytestmark = pytest.mark.slow("processes")

# An `akshi-node` command that prints the modules that it has loaded.
TELLING = (
    "import json, sys; given = set(sys.modules); from akshi_mesh.program.main import main\n"
    "code = main(); print(json.dumps(sorted(set(sys.modules) - given)), file=sys.__stderr__)\n"
    "sys.exit(code)"
)
OURS = {"akshi_mesh", "identity", "sandbox", "sync"}
LIBRARIES = {"click", "httptools", "base58", "cbor2", "nacl", "cython_runtime"}
# Each of these imports dozens of modules that only a node needs.
NODE_ONLY = {
    *("akshi_mesh.config.model", "akshi_mesh.context.stopped_node", "identity.attestation"),
    *("sandbox.agent_spec", "sandbox.capabilities", "sync.journal.entry", "sync.storage"),
}
# How many of our modules each command loads. A few more are fine, if it needs them.
MODULES = {
    "whoami": 73,
    "status": 159,
    "peers": 96,
    "trust list": 111,
    "agents list": 164,
    "agents logs echo": 164,
    "task list": 134,
    "task send self/echo hello": 126,
    "journal list": 119,
    "journal append notes hello": 119,
    "journal read notes": 119,
    "journal search notes hello": 119,
    "records get stock tent": 138,
    "records update stock tent qty:=2": 138,
    "records list stock": 138,
    "records find stock qty>0": 138,
}
SPARE_MODULES = 8


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeProcess.create("n", tmp_path_factory.mktemp("imports") / "n", agent("echo"))
    with running_nodes([node], listen="127.0.0.1:0"):
        node.client.records("stock").update("tent", {"qty": 1})
        loaded_by("journal append notes hello", node)
        yield node


def loaded_by(command, node):
    argv = [sys.executable, "-c", TELLING, *command.split(), "--home", str(node.home.path)]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(json.loads(done.stderr.splitlines()[-1]))


@pytest.mark.parametrize("command", MODULES)
def test_everyday_command_loads_only_what_it_needs(node, command):
    modules = loaded_by(command, node)
    packages = {name.partition(".")[0] for name in modules if not name.startswith("_")}
    assert packages - sys.stdlib_module_names - OURS <= LIBRARIES
    assert not modules & NODE_ONLY
    ours = sorted(name for name in modules if name.partition(".")[0] in OURS)
    assert len(ours) <= MODULES[command] + SPARE_MODULES, f"{command}: {len(ours)}: {ours}"


def test_command_on_a_stopped_node_closes_the_search_index_when_it_exits(tmp_path):
    node = NodeProcess.create("n", tmp_path / "n", "")
    with running_nodes([node], listen="127.0.0.1:0"):
        loaded_by("journal append notes hello", node)
    loaded_by("journal search notes hello", node)
    assert [file.suffix for file in node.home.cache_path.glob("search-*")] == [".db"]
