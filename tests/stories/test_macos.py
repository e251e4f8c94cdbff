"""Agents on simulated macOS, in every process: commands, nodes, workers and readers.

Most of these rerun Linux tests. The test process itself stays on Linux, to observe the others.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.node import operations as node_operations
from testnet.processes import NodeProcess
from tests import readme
from tests.agents.outside import serving
from tests.akshi_mesh.assistant.chat import world as chat
from tests.machines import macos_python
from tests.promises import kill_switches as switches
from tests.promises import world
from tests.promises.kill_switches import host, server  # noqa: F401 - fixtures
from tests.promises.world import ALL_CAPABILITIES, agent
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.strict_providers import TEXT, serving_providers

pytestmark = pytest.mark.slow("night")

ROOT = Path(__file__).parents[2]
BARRIER = "WebAssembly is the only barrier"
# The macOS job in the CI workflow runs the same files.
PORTABLE = (
    "tests/attacks/test_paths.py",
    "tests/sandbox/kernel/test_processes.py",
    "tests/sandbox/worker/test_zygote.py",
)


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    python = macos_python(tmp_path_factory.mktemp("macos"))
    program = python.with_name("akshi-node")
    program.write_text(f'#!/bin/sh\nexec {python} -I -m akshi_mesh "$@"\n')
    program.chmod(0o755)
    return python


@pytest.fixture(autouse=True)
def on_a_mac(python, monkeypatch):
    """Run the nodes and commands of `world` and the README on simulated macOS."""
    command, make = (str(python), "-I", "-m", "akshi_mesh"), world.node

    def typed(home, *arguments, stdin=b""):
        argv = [*command, "--home", str(home), *arguments]
        done = subprocess.run(argv, input=stdin, capture_output=True, check=False)
        return world.Typed(done.returncode, done.stdout.decode(), done.stderr.decode())

    def node(parent, name, config=""):
        made = make(parent, name, f'[sandbox]\nminimum = "wasm"\n{config}', process=NodeProcess)
        made.process.command = command
        return made

    monkeypatch.setattr(world, "typed", typed)
    monkeypatch.setattr(world, "node", node)
    monkeypatch.setattr(chat, "COMMAND", command)
    monkeypatch.setattr(readme, "COMMAND", command)


def test_worker_and_filesystem_tests_pass_on_macos(python):
    argv = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", *PORTABLE]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " ".join(PORTABLE) in (ROOT / ".github/workflows/ci.yml").read_text()


def test_readme_works_on_macos_after_wasm_only_opt_in(python, monkeypatch):
    with world.directory() as directory:
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        with chat.Terminal("wasm-only") as terminal:
            terminal.see(BARRIER)
            terminal.say("y", at="anyway?")
            terminal.see('minimum = "wasm"')
        monkeypatch.setattr(world, "directory", lambda: contextlib.nullcontext(directory))
        with readme.first_answer():
            pass
        monkeypatch.setattr(sys, "executable", str(python))
        readme.assert_two_node_example_works(directory)


def caller(name, code, shelf, url):
    """Return an agent that may use all eight capabilities without asking."""
    return agent(
        name,
        code,
        capabilities=ALL_CAPABILITIES,
        peers=["self/documents"],
        files=[str(shelf)],
        settings="labels = false",
    ) + (
        f'[agents.endpoints]\nallowed = ["private {url}"]\n'
        '[agents.spend]\ndaily = "1.00EUR"\nrails = ["ledger"]\n'
        "[agents.approval]\nhttp_fetch = false\nmcp = false\nspend = false\n"
        f'[[agents.mcp_servers]]\nname = "day"\nurl = "{url}/mcp"\ntools = ["events"]\n'
    )


def assert_all_capabilities_work(node, name, url):
    steps = [
        (["inference.prompt", '{"prompt": "Sky?"}'], TEXT),
        (["journal.append", "note", '"kept"'], ""),
        (["database.query", "SELECT 6 * 7", "[]"], "42"),
        (["http-fetch.fetch", json.dumps({"url": f"{url}/today"})], "Rain"),
        (["a2a.send", "self/documents", '[{"text": "boiler"}]'], ""),
        (["mcp.call-tool", "day", "events", '{"day": "Monday"}'], "Monday: dentist"),
        (["filesystem.read-file", "/shelf/note.txt"], "Buy salt."),
        (switches.charge("ledger"), "paid"),
    ]
    said = node.process.client.ask(f"self/{name}", json.dumps([call for call, _ in steps]))
    for (call, expected), answer in zip(steps, json.loads(said), strict=True):
        assert "ok" in answer, (call, answer)
        assert expected in str(answer["ok"]), call


def assert_programs_are_refused(node, folder):
    assert "in a Linux container" in node.ask("self/native", "hello")["why"]
    program = node.type("mcp", "add", "mine", "--agent", "component", "--yes", "--", "true")
    assert program.code == 5
    assert "add its URL" in program.err
    git = ["git", "-C", folder, "-c", "user.name=Ann", "-c", "user.email=ann@example.org"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "Begin"], check=True)
    coder = node.type("agents", "add", str(folder), "--workspace", str(folder), "--command", "true")
    assert coder.code == 2
    assert "in a Linux container" in coder.err


def page_of_the_machine(node):
    link = urlsplit(node.process.client.call(dashboard.open_).url)
    with contextlib.closing(HTTPConnection("127.0.0.1", link.port)) as connection:
        connection.request("GET", link.path, headers={"Host": link.netloc})
        (login := connection.getresponse()).read()
        cookie = login.headers["Set-Cookie"].partition(";")[0]
        connection.request("GET", "/machine", headers={"Host": link.netloc, "Cookie": cookie})
        return connection.getresponse().read().decode()


def test_wasm_agents_work_on_macos_and_native_programs_are_refused():
    with world.directory() as directory, serving_providers() as models, serving() as outside:
        (shelf := directory / "shelf").mkdir()
        write_pdf(shelf / "manual.pdf", "Fill it.", "Descale the boiler.")
        (shelf / "note.txt").write_text("Buy salt.")
        (folder := directory / "native").mkdir()
        config = f'[[agents]]\nname = "native"\ncommand = ["true"]\nsource = "{folder}"\ntier = 2\n'
        callers = dict(zip(("component", "python"), world.CALLERS, strict=True))
        config += "".join(caller(*entry, shelf, outside.url) for entry in callers.items())
        node = world.node(directory, "host", config + models.route("big", "ollama", "llama3.2"))
        with world.running(node):
            node.must("agents", "add", "documents", "--cap", f"filesystem:{shelf}")
            found = node.process.client.ask("self/documents", "descaling")
            assert "shelf/manual.pdf, page 2" in found
            for name in callers:
                assert_all_capabilities_work(node, name, outside.url)
            assert_programs_are_refused(node, folder)
            echo = str(world.EXAMPLES / "echo.wasm")
            assert "| hello" in node.must("agents", "dev", echo, "--once").out
            assert "yes: compiled in a child process" in node.must("agents", "inspect", echo).out
            assert f"wasm, minimum wasm ({BARRIER}" in node.must("status").out
            page = page_of_the_machine(node)
            assert f"{BARRIER} here" in page
            assert "WebAssembly in a jail" not in page
            report = json.loads(node.type("doctor", "--json").out)
        findings = {finding["what"]: finding for finding in report["findings"]}
        assert findings["isolation"]["why"].startswith(f"wasm: {BARRIER}")
        assert findings["test agent"]["ok"]
        assert findings["test database"]["ok"]


def test_spend_kill_and_stop_work_on_macos(host, server):  # noqa: F811
    switches.assert_spend_kill_interrupts_only_payments(host, server)
    switches.spins(host, server)
    family, workers = switches.family(host), host.workers()
    assert workers
    assert "all agents have exited" in host.process.client.call(node_operations.stop)["note"]
    assert not [process for process in family if process[0] in workers and switches.runs(process)]
    switches.assert_gone(family)


def test_stop_kills_hung_node_and_workers_exit_without_zygote(host, server):  # noqa: F811
    switches.spins(host, server)
    family = switches.family(host)
    (zygote,) = world.children(host.pid)
    os.kill(host.pid, signal.SIGSTOP)
    os.kill(zygote, signal.SIGKILL)
    try:
        switches.assert_gone({process for process in family if process[0] != host.pid})
        assert host.must("stop").out == "killed a node that did not answer\n"
    finally:
        host.process.process.kill()
