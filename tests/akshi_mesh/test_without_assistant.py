"""The mesh works on nodes that cannot import the assistant's packages."""

import subprocess
import sys

import pytest

from akshi_mesh.features.task import operations as task_operations
from testnet.processes import mesh_journal
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

# Python refuses to import a name that maps to None. The nodes start through `env`, so that they are
# not forked from a process that has already loaded the assistant.
PROGRAM = """
import sys
assert "akshi_mesh.feature" not in sys.modules
sys.modules["akshi_mesh.assistant"] = sys.modules["sandbox.assistant"] = None
from akshi_mesh.program.main import main
sys.exit(main())
"""
JOURNAL = mesh_journal("notes")
AGENTS = (
    world.agent("scribe", "scribe", capabilities=["journal"])
    + world.agent("ticker", "echo")
    + '[agents.schedule]\nevery = "1s"\ntext = "tick"\n'
)


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as folder:
        laptop = world.node(folder, "laptop", JOURNAL)
        server = world.node(folder, "server", JOURNAL + mesh_journal("scribe") + AGENTS)
        for node in (laptop, server):
            node.process.command = ("env", sys.executable, "-c", PROGRAM)
        with world.running(laptop, server):
            server.trust(laptop, "a2a:scribe", "journal:notes", caps=("journal",))
            laptop.trust(server, "journal:notes")
            laptop.wait_linked(server)
            yield laptop, server


def texts(node, journal):
    return [entry["text"] for entry in node.must("journal", "read", journal, "--json").objects]


def test_nodes_do_not_serve_the_assistants_operations(nodes):
    for node in nodes:
        assert node.type("status").code == 0
        assert node.type("channels", "list").code != 0


def test_commands_for_agents_and_models_do_not_need_the_assistant(nodes):
    _, server = nodes

    def run(*words):
        command = [sys.executable, "-c", PROGRAM, "--home", str(server.process.home.path), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert "scribe" in run("agents", "list").stdout
    assert "no such file" in run("agents", "add", "missing.py").stderr
    assert "is not installed" in run("agents", "add", "assistant", "--python").stderr
    assert "is not installed" in run("models", "test", "--assistant").stderr


def test_task_from_peer_makes_a_host_call_and_completes(nodes):
    laptop, server = nodes
    assert laptop.ask("server/scribe", "noted")["state"] == "TASK_STATE_COMPLETED"
    assert texts(server, "scribe") == ["noted"]


def test_journal_entry_reaches_peer(nodes):
    laptop, server = nodes
    server.must("journal", "append", "notes", "buy milk")
    world.wait_until(lambda: texts(laptop, "notes") == ["buy milk"], "the entry")


def test_schedule_runs_its_agent(nodes):
    _, server = nodes

    def results():
        tasks = server.process.client.call(task_operations.list_, limit=100)
        return [task["text"] for task in tasks if task["state"] == "TASK_STATE_COMPLETED"]

    world.wait_until(lambda: "tick" in results(), "a scheduled run")
