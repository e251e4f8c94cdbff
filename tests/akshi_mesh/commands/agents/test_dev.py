"""`agents dev` and `agents logs` on a real node, with the real jail."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.authoring.watch import FileWatch
from akshi_mesh.commands.agents.dev_plain import caller_of
from akshi_mesh.config.model import Config
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.features.agents import operations
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.program.hook_providers import home_hooks
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("extended")

CLERK = """\
import akshi

def answer(task):
    print("reading", task.text)
    akshi.journal.append("seen", task.text)
    return task.text.upper()
"""


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with world.directory() as directory:
        node = world.node(directory, "host")  # without any agent
        with world.running(node):
            yield node


def dev(node: Node, path: Path, *arguments: str) -> tuple[dict[str, Any], list[tuple[str, str]]]:
    """Run the agent once. Return the task, and the kind and text of each log line."""
    *lines, task = node.must("agents", "dev", str(path), *arguments, "--once", "--json").objects
    return task, [(line["kind"], line["remedy"] or line["text"]) for line in lines]


def test_dev_runs_unconfigured_agent_only_during_command(node: Node, tmp_path: Path) -> None:
    clerk = tmp_path / "clerk.py"
    clerk.write_text(CLERK)
    task, lines = dev(node, clerk, "hi")
    assert "capability-denied" in task["why"]
    assert lines[:2] == [
        ("info", "reading hi"),
        ("refused", "[agents.capabilities] journal = true"),
    ]
    task, lines = dev(node, clerk, "hi", "--cap", "journal")
    assert task["text"] == "HI"
    assert lines == [("info", "reading hi"), ("called", "journal.append")]
    names = [agent["name"] for agent in node.must("agents", "list", "--json").objects]
    assert "clerk" not in names, "it ends with the command"
    refused = node.type("task", "send", "self/clerk", "hi")
    assert "no agent 'clerk'" in refused.err


def test_dev_applies_new_capabilities_without_node_restart(node: Node) -> None:
    config, clerk = node.home / "runtime.toml", node.home / "scribe.py"
    clerk.write_text(CLERK)
    before = config.read_text()
    entry = f'{before}\n[[agents]]\nname = "scribe"\nsource = "scribe.py"\n'
    config.write_text(entry)
    node.must("agents", "reload", "scribe", "--approve")
    assert "capability-denied" in node.ask("self/scribe", "hi")["why"]
    entry += "[agents.capabilities]\njournal = true\n"
    config.write_text(entry)
    task, _ = dev(node, clerk, "hi")
    assert task["text"] == "HI"
    assert node.ask("self/scribe", "more")["text"] == "MORE", "it goes on after the command"
    said = node.must("agents", "logs", "scribe", "--task", task["id"][:8], "--json").objects
    assert [line["text"] for line in said] == ["reading hi", "journal.append"]
    config.write_text(f'{entry}[agents.schedule]\nevery = "1h"\n')
    assert "akshi-node reload" in node.type("agents", "reload", "scribe").err
    assert "schedule" in node.must("reload").out
    config.write_text("not toml")
    assert "not toml" in node.type("agents", "reload", "scribe").err
    assert node.ask("self/scribe", "still")["text"] == "STILL"
    config.write_text(before)


TYPED = """\
import akshi

@akshi.typed
def answer(count: KIND) -> str:
    return "VERSION"
"""


@pytest.mark.parametrize("tier", ["1", "2"])
def test_draft_of_configured_agent_serves_only_dev(node: Node, tmp_path: Path, tier: str) -> None:
    name = f"quoter{tier}"
    source = tmp_path / f"{name}.py"
    source.write_text(TYPED.replace("KIND", "float").replace("VERSION", "approved"))
    node.must("agents", "add", str(source), "--tier", tier)
    assert "approved" in node.must("task", "send", f"self/{name}", "--data", "1").out
    (before,) = node.must("agents", "show", name, "--json").objects

    source.write_text(TYPED.replace("KIND", "int").replace("VERSION", "draft"))
    command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "dev", str(source)]
    command += ["--data", "1", "--json", "--home", str(node.home)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, text=True, **pipes) as running:
        try:
            assert '"draft"' in running.stdout.readline()
            assert "approved" in node.must("task", "send", f"self/{name}", "--data", "1").out
        finally:
            running.send_signal(signal.SIGINT)
        assert f"agents reload {name} --approve" in running.communicate()[1]

    assert "approved" in node.must("task", "send", f"self/{name}", "--data", "1").out
    (after,) = node.must("agents", "show", name, "--json").objects
    assert (after["wasm_cid"], after["input_schema"]) == (
        before["wasm_cid"],
        before["input_schema"],
    )
    assert node.type("agents", "reload", name).code != 0, "the draft is not approved"
    node.must("agents", "remove", name, "--purge", "--yes")


def test_dev_runs_draft_on_a_node_that_starts_with_it(tmp_path: Path) -> None:
    source = tmp_path / "quoter.py"
    source.write_text("def answer(task): return 'approved'")
    with world.directory() as directory:
        node = world.node(directory, "host")
        node.must("agents", "add", str(source))
        source.write_text("def answer(task): return 'draft'")
        with world.running(node):
            assert dev(node, source)[0]["text"] == "draft"
            assert "draft" not in node.type("task", "send", "self/quoter", "hi").out


def test_dev_plain_runs_outside_jail_with_real_host_calls(node: Node, tmp_path: Path) -> None:
    plain = tmp_path / "plain.py"
    plain.write_text(f"import sys\n{CLERK}".replace("task.text.upper()", "sys.platform"))
    command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "dev", str(plain), "--plain"]
    command += ["--once", "--home", str(node.home)]
    refused = subprocess.run(command, capture_output=True, text=True, check=True)
    assert "capability-denied: agent plain has no capability journal" in refused.stdout
    allowed = [*command, "--cap", "journal"]
    done = subprocess.run(allowed, capture_output=True, text=True, check=True)
    assert f"  | {sys.platform}" in done.stdout, "it runs outside the jail"
    assert "hello" in node.must("journal", "read", "plain").out


def test_proxy_agent_makes_host_calls_only_for_its_owner(node: Node, tmp_path: Path) -> None:
    """Otherwise, any agent or node that can send it a task would gain all of its permissions."""
    caller, order = tmp_path / "caller.py", '["task.is-cancelled", []]'
    caller.write_text(caller_of("did:key:zSomebodyElse"))
    task, _ = dev(node, caller, order)
    assert "PermissionError" in task["why"]
    caller.write_text(caller_of(node.must("whoami").out.strip()))
    assert dev(node, caller, order)[0]["text"] == '["ok", "false"]'


def test_dev_fails_task_when_import_loops_forever(node: Node, tmp_path: Path) -> None:
    endless = tmp_path / "endless.py"
    endless.write_text("while True:\n    pass\n")
    task, _ = dev(node, endless)
    assert task["state"] == "TASK_STATE_FAILED"


@pytest.mark.parametrize("name", ["--home.py", "a\n[[agents]].py", "a b.py", "käse.py"])
def test_dev_rejects_file_name_that_is_invalid_agent_name(
    name: str, node: Node, tmp_path: Path
) -> None:
    file = tmp_path / name
    file.write_text(CLERK)
    done = node.type("agents", "dev", "--once", "--", str(file))
    assert done.code == 2, done
    assert "\n[[agents]]" not in done.err
    task, _ = dev(node, file, "--name", "fine", "--inherit", "--cap", "journal")
    assert task["text"] == "HELLO"


def test_dev_creates_home_and_reruns_on_each_save_until_sigint(tmp_path: Path) -> None:
    with world.directory() as directory:
        clerk = tmp_path / "clerk.py"
        clerk.write_text("def answer(task):\n    return 'one'\n")
        command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "dev", str(clerk), "--json"]
        process = subprocess.Popen(
            [*command, "--home", str(directory / "home")], stdout=subprocess.PIPE, text=True
        )
        assert process.stdout is not None
        answers = (json.loads(line) for line in process.stdout)
        assert "did" in next(answers), "the new node"
        assert next(answers)["text"] == "one"
        clerk.write_text("def answer(task):\n    return {}['two']\n")
        assert "KeyError: 'two'" in next(line for line in answers if "took_ms" in line)["why"]
        clerk.write_text("def answer(task):\n")
        assert "IndentationError" in next(answers)["error"]
        clerk.write_text("def answer(task):\n    return 'three'\n")
        assert next(answers)["text"] == "three"
        process.send_signal(signal.SIGINT)
        assert process.wait(world.WAIT_S) == 0
        process.stdout.close()
        status = world.typed(directory / "home", "status")
        assert "no node" in status.err


def test_dev_says_that_it_creates_a_node(tmp_path: Path) -> None:
    clerk = tmp_path / "clerk.py"
    clerk.write_text("def answer(task):\n    return 'one'\n")
    with world.directory() as directory:
        first, second = (
            world.typed(directory / "home", "agents", "dev", str(clerk), "--once") for _ in range(2)
        )
    assert (first.code, second.code) == (0, 0)
    assert "so it creates one" in first.err
    assert "so it creates one" not in second.err


def test_file_watch_detects_save_and_ignores_half_written_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("akshi_mesh.authoring.watch.EMPTY_NS", 60 * 10**9)
    (tmp_path / "agent.py").write_text("1")
    watch = FileWatch([tmp_path])
    assert not watch.has_changed()
    (tmp_path / "agent.py").write_text("")
    assert not watch.has_changed(), "an editor is about to write it"
    (tmp_path / "agent.py").write_text("22")
    assert watch.has_changed()
    assert not watch.has_changed()
    (tmp_path / "notes.txt").write_text("nothing that runs")
    assert not watch.has_changed()


def test_first_journal_entry_of_new_agent_records_writer_name(node: Node) -> None:
    """The node may exit immediately, and `agents add` refuses a journal with an unknown writer."""
    client, home = node.process.client, node.process.home
    source = str(world.EXAMPLES / "scribe.wasm")
    # The node's next tick could record one name by chance.
    for name in ("first", "second", "third"):
        client.call(operations.develop, name, source, allow=["journal"])
        node.ask(f"self/{name}", "hi")
        on_disk = call_offline(home_hooks(), home, Config, journal.writers, {"journal": name})
        assert [writer["writer"] for writer in on_disk] == [f"self/{name}"]
        client.call(operations.forget, name)


@pytest.mark.parametrize("mode", [(), ("--plain",)])
def test_check_exits_as_task_send_does(node: Node, tmp_path: Path, mode: tuple[str, ...]) -> None:
    source = tmp_path / "divide.py"
    source.write_text("def answer(task): return str(1 / int(task.text))")
    command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "dev", str(source), *mode]
    command += ["--home", str(node.home)]
    for words, code in (("0 --once", 0), ("0 --once --check", 5), ("2 --check", 0)):
        assert subprocess.run([*command, *words.split()], check=False).returncode == code
