"""The commands for Python agents in tier 2, and the errors that lead there."""

import errno
import json
import os
import re
import shlex
import subprocess
import tomllib
from pathlib import Path
from unittest import mock

import pytest

from akshi_mesh.authoring.project import is_sdk_agent
from akshi_mesh.commands.agents import add
from akshi_mesh.config.load import load_config
from akshi_mesh.errors import UsageError
from testnet.processes import COMMAND
from tests import machines
from tests.attacks.jail_helpers import IS_ROOT, ORDINARY, world_executable_python
from tests.cli.runner import run
from tests.environments import pip_variables, publish, use_wheels
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

ECHO = "def answer(task):\n    return task.text\n"
SELF_TEST = "if __name__ == '__main__':\n    print(answer(None))\n"
COUNTER = """\
import sys, akshi
def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text)")
    akshi.database.execute("INSERT INTO seen VALUES (1)")
    return f"{sys.platform} {len(akshi.database.query('SELECT * FROM seen').rows)}"
"""
TIER_2 = ("--tier", "2")


@pytest.fixture(scope="module")
def node():
    with world.directory() as folder:
        node = world.node(folder, "node")
        with world.running(node):
            yield node


@pytest.fixture(autouse=True)
def wheels(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return use_wheels(monkeypatch, tmp_path / "wheels")


def written(node, name):
    agents = tomllib.loads((node.home / "runtime.toml").read_text()).get("agents", [])
    return next((agent for agent in agents if agent["name"] == name), None)


def hint_of(errors):
    return re.findall(r"hint: (.*)", errors)[-1]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (ECHO, True),
        (f"async {ECHO}", True),
        ("from other import reply as answer", True),
        ("def answer(:", True),
        (f"{ECHO}# no stdin, and no __main__\nwarm_up()", True),
        (f"{ECHO}def helper(input):\n    answer = input\n    return answer", True),
        (f"import akshi\n{ECHO}WitWorld = akshi.agent(answer)", True),
        (f"import akshi\n{ECHO}{SELF_TEST}", True),
        (ECHO + SELF_TEST, False),
        (f"import akshi, akshi_agent\n{ECHO}akshi_agent.serve(answer)", False),
        (f"from akshi_agent import serve\n@serve\n{ECHO}", False),
        (f"import akshi_agent\n@akshi_agent.serve\n{ECHO}", False),
        (f"{ECHO}def main():\n    print(*map(answer, open(0)))\nmain()", False),
        (f"@app.command\n{ECHO}if __name__ == '__main__':\n    app()", False),
        (f"app = Typer()\n@app.command()\n{ECHO}app()", False),
        ("answer = 42\nprint(answer)", False),
        ("print(input())", False),
    ],
)
def test_sdk_agents_are_told_from_programs(tmp_path, text, expected):
    (tmp_path / "agent.py").write_text(text)
    assert is_sdk_agent(tmp_path / "agent.py") == expected
    assert is_sdk_agent(tmp_path) == expected


def test_directory_that_starts_from_another_file_stays_a_program(tmp_path):
    (tmp_path / "agent.py").write_text(ECHO)
    (tmp_path / "main.py").write_text("from agent import answer\nprint(answer(input()))")
    assert not is_sdk_agent(tmp_path)


def test_main_that_serves_an_agent_with_an_optional_sdk_answers_tasks(node, tmp_path):
    (tmp_path / "served").mkdir()
    (tmp_path / "served/agent.py").write_text(
        "try:\n    import akshi\nexcept ImportError:\n    akshi = None\n"
        "def answer(text):\n    return text.upper()\n"
    )
    (tmp_path / "served/main.py").write_text(
        "import agent, akshi_agent\nakshi_agent.serve(lambda task: agent.answer(task.text))\n"
    )
    node.must("agents", "add", "served", *TIER_2)
    assert node.ask("self/served", "hello")["text"] == "HELLO"
    node.must("agents", "remove", "served", "--purge", "--yes")


def test_refusal_of_a_library_gives_the_whole_command(node, tmp_path, wheels):
    publish(wheels, "stone", code="import ctypes")
    (tmp_path / "requirements.txt").write_text("stone")
    (tmp_path / "my agent.py").write_text(f"import stone\n{ECHO}")
    options = "--name mason --cap journal --cap database --no-labels"
    code, _, errors = run(
        f"akshi-node agents add 'my agent.py' {options} --tier 1 --home {node.home}"
    )
    assert (code, written(node, "mason")) == (2, None)
    assert "import stone" in errors
    assert "one kernel bug" in errors

    assert run(hint_of(errors))[0] == 0
    agent = written(node, "mason")
    spec = load_config(node.process.config, home=node.home).agent("mason")
    assert (spec.tier, spec.memory_mb, spec.scratch_mb) == (2, 2_048, 256)
    assert agent["capabilities"] == {"journal": True, "database": True}
    assert node.ask("self/mason", "hello")["text"] == "hello"
    (facts,) = node.must("agents", "inspect", "my agent.py", "--json").objects
    assert (facts["files"], facts["libraries"]) == (["my agent.py"], ["stone==1.0"])
    assert facts["cid"] in node.must("agents", "list", "--json").out
    node.must("config", "check")
    node.must("agents", "remove", "mason", "--purge", "--yes")
    assert written(node, "mason") is None


def test_agent_changes_its_tier_only_on_request_and_keeps_its_data(node, tmp_path):
    (tmp_path / "counter.py").write_text(COUNTER)
    node.must("agents", "add", "counter.py", "--cap", "database")
    hints = {
        hint_of(node.type("agents", verb, "counter.py", *TIER_2).err) for verb in ("add", "dev")
    }
    assert node.type("agents", "reload", "counter", *TIER_2).code == 2
    assert node.ask("self/counter", "hi")["text"] == "wasi 1"

    (hint,) = hints
    node.must(*shlex.split(hint)[1:])
    assert node.ask("self/counter", "hi")["text"] == "linux 2"
    assert "linux 3" in node.must("agents", "dev", "counter.py", "--check").out
    node.must("agents", "reload", "counter", "--approve", "--tier", "1")
    assert node.ask("self/counter", "hi")["text"] == "wasi 4"


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        ("import absent", TIER_2, "hint: add the package that provides absent to "),
        ("import sklearn", TIER_2, "hint: add scikit-learn to "),
        ("import helper", TIER_2, "and not helper beside it"),
        ("import os; os._exit(7)", TIER_2, "exited with code 7"),
        ("1 / 0", TIER_2, "ZeroDivisionError"),
        ("import akshi", (*TIER_2, "--command", "python3 broken.py"), "cannot import the SDK"),
    ],
)
def test_agent_that_cannot_answer_is_not_added(node, tmp_path, text, options, expected):
    tmp_path.chmod(0o755)
    (tmp_path / ("helper.py" if "helper" in text else "requirements.txt")).touch()
    (tmp_path / "broken.py").write_text(f"{text}\n{ECHO}")
    done = node.type("agents", "add", "broken.py", *options)
    assert (done.code, written(node, "broken")) == (2, None)
    assert expected in done.err


def test_silent_command_is_added_with_a_warning(node, tmp_path):
    tmp_path.chmod(0o755)
    Path("requirements.txt").touch()
    Path("silent.py").write_text(ECHO)
    done = node.must("agents", "add", "silent.py", *TIER_2, "--command", "python3 silent.py")
    assert "every answer would be empty; define `answer`" in done.err
    assert written(node, "silent")["command"] == ["python3", "silent.py"]
    assert load_config(node.process.config, home=node.home).agent("silent").scratch_mb == 256


def test_sdk_agent_is_a_program_in_tier_3_with_a_warning(node):
    Path("requirements.txt").touch()
    Path("boxed.py").write_text(ECHO)
    with mock.patch.object(add, "write_program", side_effect=UsageError("no microVM")) as write:
        done = node.type("agents", "add", "boxed.py", "--tier", "3")
    assert "only runs in tiers 1 and 2" in done.err
    _, project, choices = write.call_args.args
    assert (project.command[-1], choices.tier) == ("boxed.py", 3)


def test_dev_installs_only_when_the_requirements_change(node, tmp_path, wheels):
    first = publish(wheels, "plain", "1.0")
    publish(wheels, "plain", "2.0")
    requirements = tmp_path / "requirements.txt"
    requirements.write_text("plain==1.0")
    source = tmp_path / "draft.py"
    source.write_text("import plain\ndef answer(task): return 'old ' + plain.VERSION")
    command = [*COMMAND, "agents", "dev", "draft.py", *TIER_2, "--json", "--home", node.home]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as dev:
        results = (line for line in map(json.loads, dev.stdout) if "kind" not in line)
        try:
            assert next(results)["text"] == "old 1.0"
            first.unlink()  # so that an installation would fail
            source.write_text(source.read_text().replace("old", "new"))
            assert next(results)["text"] == "new 1.0"
            requirements.write_text("misspelled")
            assert "misspelled" in next(results)["error"]
            requirements.write_text("plain==2.0")
            assert next(results)["text"] == "new 2.0"
        finally:
            dev.kill()


@pytest.fixture
def without_namespaces(monkeypatch):
    """Yield a function that runs a command in a new folder, as an ordinary user."""
    python, *program = machines.command(
        machines.filtered(machines.failing("unshare", errno.ENOSPC))
    )
    user = {"user": ORDINARY, "group": ORDINARY, "extra_groups": ()} if IS_ROOT else {}
    with world.directory() as folder:
        monkeypatch.chdir(folder)
        if IS_ROOT:
            python = world_executable_python()
            os.chown(folder, ORDINARY, ORDINARY)
        settings = {"env": {"HOME": str(folder), **pip_variables(folder)}, "text": True, **user}
        yield lambda *words: subprocess.run(
            [python, *program, *words], input="", capture_output=True, check=False, **settings
        )


def test_user_without_namespaces_gets_the_remedy_and_downloads_nothing(without_namespaces):
    assert without_namespaces("init").returncode == 0
    Path("requirements.txt").write_text("numpy")
    Path("stats.py").write_text(f"import numpy\n{ECHO}")
    before = set(Path().iterdir())
    for words in (("add", "--no-trial", *TIER_2), ("dev", *TIER_2), ("test", *TIER_2), ("add",)):
        assert set(Path().iterdir()) == before
        done = without_namespaces("agents", *words, "stats.py")
        assert done.returncode == 2, done
        assert "cannot run tier 2" in done.stderr
        assert "user.max_user_namespaces" in hint_of(done.stderr)
        assert "agents dev --tier 2 --plain" in hint_of(done.stderr)
    assert "to use numpy" in done.stderr


def test_node_that_requires_microvms_refuses_before_it_locks(tmp_path):
    Path("requirements.txt").write_text("absent")
    Path("stats.py").write_text(ECHO)
    strict = world.node(tmp_path, "strict", '[sandbox]\nminimum = "microvm"\n')
    for verb in ("add", "dev"):
        assert "refuses tier 2" in strict.type("agents", verb, "stats.py", *TIER_2).err


def test_no_hint_suggests_a_package_for_our_own_modules(node):
    Path("caller.py").write_text(f"import akshi_mesh\n{ECHO}")
    errors = node.type("agents", "add", "caller.py").err
    assert "No module named 'akshi_mesh'" in errors
    assert "requirements.txt" not in errors


@pytest.mark.job("night")
@pytest.mark.parametrize(("before", "after", "platform"), [("1", "2", "wasi"), ("2", "1", "linux")])
def test_waiting_task_finishes_in_its_own_tier_after_a_restart(node, before, after, platform):
    name = f"asker{before}"
    text = "import sys\ndef answer(task):\n    task.ask('Sure?')\n    return sys.platform"
    Path(f"{name}.py").write_text(text)
    node.must("agents", "add", f"{name}.py", "--tier", before)
    reply = hint_of(node.type("task", "send", f"self/{name}", "hello").err)
    moved = node.type("agents", "reload", name, "--approve", "--tier", after)
    assert ("has unfinished tasks" in moved.err) == (after == "1")
    assert written(node, name)["tier"] == 2
    node.start()
    assert node.must(*shlex.split(reply)[1:]).out.strip() == platform
