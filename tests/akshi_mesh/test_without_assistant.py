"""The mesh works on nodes that cannot import the assistant's packages."""

import re
import subprocess
import sys

import httpx
import pytest

from akshi_mesh.errors import NO_ASSISTANT, Error
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.channels import operations as channel_operations
from akshi_mesh.features.chat import operations as chat_operations
from akshi_mesh.features.dashboard import operations as dashboard_operations
from akshi_mesh.features.memory import operations as memory_operations
from akshi_mesh.features.task import operations as task_operations
from testnet.processes import mesh_journal
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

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
ITEMS = mesh_journal("items")
AGENTS = (
    world.agent("scribe", "scribe", capabilities=["journal"])
    + world.agent("ticker", "echo")
    + '[agents.schedule]\nevery = "1s"\ntext = "tick"\n'
)


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as folder:
        laptop = world.node(folder, "laptop", JOURNAL)
        server = world.node(folder, "server", JOURNAL + mesh_journal("scribe") + ITEMS + AGENTS)
        for node in (laptop, server):
            node.process.command = ("env", sys.executable, "-c", PROGRAM)
        with world.running(laptop, server):
            server.trust(laptop, "a2a:scribe", "journal:notes", caps=("journal",))
            laptop.trust(server, "journal:notes")
            laptop.wait_linked(server)
            yield laptop, server


def texts(node, journal):
    return [entry["text"] for entry in node.must("journal", "read", journal, "--json").objects]


def command_line(node):
    """Return a function that runs a command which cannot import the assistant either."""

    def run(*words):
        command = [sys.executable, "-c", PROGRAM, "--home", str(node.home), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    return run


@pytest.mark.parametrize("option", ["--help", "--help-all"])
def test_help_lists_only_the_commands_of_the_mesh(nodes, option):
    listed = re.findall(r"(?m)^  (\w+)  ", command_line(nodes[1])(option).stdout)
    assert {"task", "records", "status", "doctor"} <= {*listed}
    assert not {"chat", "channels", "memory", "acp"} & {*listed}


def test_status_and_doctor_report_on_the_node(nodes):
    run = command_line(nodes[1])
    assert run("status").returncode == 0
    doctor = run("doctor", "--json")
    assert '"what"' in doctor.stdout
    assert "assistant" not in doctor.stderr


def test_records_are_written_and_read(nodes):
    run = command_line(nodes[1])
    assert run("records", "update", "items", "milk", "litres:=2").returncode == 0
    assert "litres" in run("records", "get", "items", "milk").stdout


def test_stopped_node_is_checked_and_refuses_the_assistants_operations():
    with world.directory() as folder:
        node = world.node(folder, "alone", JOURNAL)
        node.process.command = ("env", sys.executable, "-c", PROGRAM)
        with world.running(node):
            pass
        run = command_line(node)
        assert run("fsck").returncode == 0
        assert NO_ASSISTANT in run("chat").stderr
        assert NO_ASSISTANT in run("memory", "list").stderr


def test_assistants_operations_say_that_it_is_not_installed(nodes):
    call = nodes[1].process.client.call
    for operation, *arguments in (
        (channel_operations.list_,),
        (memory_operations.list_,),
        (chat_operations.is_assistant, "self/scribe"),
        (agent_operations.skills, "scribe"),
        (agent_operations.add_builtin, "assistant", "assistant"),
    ):
        with pytest.raises(Error, match=NO_ASSISTANT):
            call(operation, *arguments)


def test_dashboard_shows_its_pages(nodes):
    link = httpx.URL(nodes[1].process.client.call(dashboard_operations.open_).url)
    with httpx.Client(
        base_url=f"http://127.0.0.1:{link.port}",
        headers={"host": link.netloc.decode()},  # a name that only browsers resolve
        timeout=world.WAIT_S,
        trust_env=False,
    ) as browser:
        browser.headers["cookie"] = browser.get(link.path).headers["set-cookie"].partition(";")[0]
        for path in ("/", "/agents/scribe"):
            assert browser.get(path, follow_redirects=True).status_code == 200


def test_commands_for_agents_and_models_do_not_need_the_assistant(nodes):
    run = command_line(nodes[1])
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
