"""`agents dev` for existing projects, and with `--tier 2 --plain`."""

import json
import os
import pty
import py_compile
import signal
import subprocess
import venv
from contextlib import contextmanager
from pathlib import Path

import pytest

from akshi_mesh import client
from akshi_mesh.authoring.editable import why_not_importable
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents import commands
from akshi_mesh.commands.agents.dev_plain import caller_of, service_notes
from akshi_mesh.features.agents import operations
from akshi_mesh.program import wiring
from sandbox.rules.s3_grants import BucketGrant
from sandbox.runtimes.native.bytecode import bytecode_note
from testnet.processes import COMMAND
from tests.promises import world
from tests.sandbox.fakes import spec

pytestmark = pytest.mark.slow("extended")

PLAIN = ("--tier", "2", "--plain")
STOPS = "    word = stone.WORD + text\n    breakpoint()\n    return word.upper()\n"
DEBUGGED = {
    "sdk": ("agent.py", f"import stone\ndef answer(task):\n    text = task.text\n{STOPS}"),
    "stdin": ("main.py", f"import stone\ndef reply(text):\n{STOPS}print(reply(input()))\n"),
    "serve": (
        "main.py",
        "import akshi_agent, stone\n@akshi_agent.serve\n"
        f"def reply(task):\n    text = task.text\n{STOPS}",
    ),
}
WRITER = """\
import akshi
def answer(task):
    akshi.journal.open("orders").append("new", task.text)
    return "written"
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as folder:
        node = world.node(folder, "node", "[clients]\nport = 0\n")
        with world.running(node):
            yield node


@pytest.fixture
def project(tmp_path):
    (tmp_path / "shop").mkdir()
    return tmp_path / "shop"


@pytest.fixture
def active(tmp_path, monkeypatch):
    """An active virtual environment, with a library that the node's own lacks."""
    venv.create(tmp_path / "active", symlinks=True)
    (libraries,) = (tmp_path / "active").glob("lib/*/site-packages")
    (libraries / "stone.py").write_text("WORD = 'granite '\n")
    monkeypatch.setenv("VIRTUAL_ENV", str(tmp_path / "active"))
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    return tmp_path / "active"


def dev(node, *words):
    command = [*COMMAND, "agents", "dev", *map(str, words), "--home", node.home]
    return subprocess.run(command, input="", capture_output=True, text=True, check=False)


@contextmanager
def results_of(node, *words):
    """Run the loop, and yield an iterator over the outcomes of its tasks."""
    command = [*COMMAND, "agents", "dev", *map(str, words), "--json", "--home", node.home]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as loop:
        try:
            yield (line for line in map(json.loads, loop.stdout) if "kind" not in line)
        finally:
            loop.send_signal(signal.SIGINT)


def read_until(terminal, expected):
    screen = b""
    while expected.encode() not in screen:
        try:
            screen += os.read(terminal, 4_096) or pytest.fail(screen.decode())
        except OSError:  # the command has exited
            pytest.fail(screen.decode())
    return screen.decode()


@pytest.mark.parametrize("kind", DEBUGGED)
def test_plain_stops_in_breakpoint_and_serves_nobody_else(node, project, active, kind):
    file, text = DEBUGGED[kind]
    (project / file).write_text(text)
    command = [*COMMAND, "agents", "dev", project, "milk", *PLAIN, "--check", "--home", node.home]
    terminal, theirs = pty.openpty()
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        os.close(theirs)
        try:
            assert "running without a jail" in read_until(terminal, "(Pdb)")
            assert "no agent 'shop'" in node.type("task", "send", "self/shop", "hi").err
            os.write(terminal, b"p word\n")
            read_until(terminal, "'granite milk'")
            os.write(terminal, b"c\n")
            read_until(terminal, "| GRANITE MILK")
            assert process.wait() == 0
        finally:
            process.kill()
            os.close(terminal)
    assert [path.name for path in project.iterdir()] == [file], "no lock and no bytecode"


GREETERS = {
    "sdk": (
        "agent.py",
        "import akshi, os\ndef answer(task):\n    return os.environ['GREETING'] + task.text\n",
    ),
    "program": ("main.py", "import os\nprint(os.environ['GREETING'] + input())\n"),
}


@pytest.mark.parametrize("kind", GREETERS)
def test_added_agent_keeps_its_environment(node, project, active, monkeypatch, kind):
    file, text = GREETERS[kind]
    (project / file).write_text(text)
    (project / "pyproject.toml").touch()
    (project / ".env").write_text("GREETING=hej-\n")
    node.must("agents", "add", str(project), "--name", kind, "--tier", "2", "--copy-env", ".env")
    monkeypatch.setenv("GREETING", "shell-")
    for options in (PLAIN, (*PLAIN, "--name", "other"), ("--tier", "2", "--name", "other")):
        done = dev(node, project, "ada", *options, "--check")
        assert "| hej-ada" in done.stdout, (options, done)
    if kind == "program":
        assert "| hej-ada" in dev(node, project / file, "ada", "--check").stdout
    assert node.ask(f"self/{kind}", "bob")["text"] == "hej-bob"


def test_plain_gives_an_added_agent_only_the_named_permissions(node, project, active):
    (project / "agent.py").write_text(WRITER.replace('.open("orders")', ""))
    node.must("agents", "add", str(project), "--name", "till", "--tier", "2", "--cap", "journal")
    refused = dev(node, project, *PLAIN, "--check")
    assert "till-dev has no capability journal" in refused.stdout
    for text in ("first", "second"):  # the second run needs no --inherit
        assert dev(node, project, text, *PLAIN, "--check", "--cap", "journal").returncode == 0
    assert node.ask("self/till", "real")["text"] == "written"
    assert "second" in node.must("journal", "read", "till-dev").out
    assert "second" not in node.must("journal", "read", "till").out
    stranger = project.with_name("stranger.py")
    stranger.write_text(WRITER)
    assert "--inherit" in dev(node, stranger, *PLAIN, "--check", "--name", "till-dev").stderr


def test_plain_says_that_an_added_agent_loses_its_services(node, project, active):
    (project / "agent.py").write_text("def answer(task):\n    return 'ran'\n")
    node.must("agents", "add", str(project), "--name", "sql", "--tier", "2", "--url-env", "DB_URL")
    assert "set $DB_URL yourself" in dev(node, project, *PLAIN, "--check").stderr


def test_plain_notes_name_each_service():
    bucket = BucketGrant("s3://prices/", "http://127.0.0.1:9", "eu-north-1", "key")
    assert list(service_notes(spec())) == []
    (note,) = service_notes(spec(s3=(bucket,)))
    assert "not at http://127.0.0.1:9" in note


def test_plain_reports_a_bug_from_the_agents_first_frame(node, project, active):
    (project / "agent.py").write_text("def answer(task):\n    return str(1 / int(task.text))\n")
    done = dev(node, project, "0", *PLAIN, "--check")
    assert done.returncode == 5
    assert done.stdout.count("File ") == 1
    assert "ZeroDivisionError" in done.stdout


@pytest.mark.parametrize("mode", [(), PLAIN], ids=["jailed", "plain"])
def test_write_grants_writing_to_the_named_journal(node, project, active, mode):
    (project / "agent.py").write_text(WRITER)
    text = f"order{len(mode)}"
    words = (project, text, *mode, "--check", "--inherit", "--cap", "journal:orders")
    refused = dev(node, *words)
    assert refused.returncode == 5
    assert mode or "add --write" in refused.stderr
    assert "written" in dev(node, *words, "--write").stdout
    assert node.must("journal", "read", "orders").out.count(text) == 1


@pytest.mark.parametrize("mode", [("--tier", "2"), PLAIN], ids=["jailed", "plain"])
def test_agent_imports_the_package_in_src(node, project, active, mode):
    (project / "src/prices").mkdir(parents=True)
    (project / "src/prices/__init__.py").write_text("TEA = 'cheap'\n")
    (project / "agent.py").write_text("import prices\ndef answer(task):\n    return prices.TEA\n")
    assert "| cheap" in dev(node, project, *mode, "--check", "--inherit").stdout


def test_jailed_agent_reads_the_version_of_its_project(node, project):
    settings = "project = {\nname = 'prices', version = '1.2',\n}\n[build-system]"  # TOML 1.1
    (project / "pyproject.toml").write_text(settings)
    (project / "agent.py").write_text(
        "from importlib.metadata import version\ndef answer(task):\n    return version('prices')\n"
    )
    assert "| 1.2" in dev(node, project, "--tier", "2", "--check", "--inherit").stdout


@pytest.mark.parametrize(
    ("options", "why"),
    [
        (("--write", "--cap", "journal"), "--write needs a named journal"),
        (("--tier", "1"), "needs tier 2"),
        (("--mount", "."), "has no mounts"),
        ((*PLAIN, "--mount", "."), "only the jail has mounts"),
        (("--command", "absent-program"), "no program 'absent-program'"),
    ],
)
def test_options_that_cannot_apply_are_refused(node, project, options, why):
    (project / "main.py").write_text("print(input())")
    refused = node.type("agents", "dev", str(project), "--once", *options)
    assert refused.code == 2
    assert why in refused.err


@pytest.mark.parametrize("is_added", [False, True], ids=["new", "added"])
def test_program_runs_in_its_jail_after_each_save(node, project, tmp_path, is_added):
    (tmp_path / "outside").touch()
    (project / "greeting.txt").write_text("hello")
    (project / "main.py").write_text(
        "import os\n"
        f"print(open('greeting.txt').read(), input(), os.path.exists('{tmp_path}/outside'))\n"
    )
    if is_added:
        node.must("agents", "add", str(project), "--tier", "2", "--inherit")
    with results_of(node, project, "ada", "--inherit") as results:
        assert next(results)["text"] == "hello ada False"
        (project / "greeting.txt").write_text("goodbye")
        assert next(results)["text"] == "goodbye ada False"
    if is_added:
        assert "goodbye" not in node.type("task", "send", "self/shop", "bob").out
        node.must("agents", "reload", "shop", "--approve")
        assert node.ask("self/shop", "bob")["text"] == "goodbye bob False"
        node.must("agents", "remove", "shop", "--purge", "--yes")
    assert "shop" not in node.must("agents", "list", "--json").out


def test_program_cannot_be_the_folder_of_the_home(node):
    refused = node.type("agents", "dev", str(node.home.parent), "--command", "true", "--once")
    assert "would be able to read" in refused.err


@pytest.mark.parametrize(
    ("record", "is_named"),
    [
        ({"url": "file:///elsewhere/rates", "dir_info": {"editable": True}}, True),
        ({"url": "file:///elsewhere/rates", "dir_info": {}}, False),
        ({"url": "file://PROJECT/rates", "dir_info": {"editable": True}}, False),
        ({"url": 1, "dir_info": []}, False),
        ([], False),
    ],
)
def test_editable_library_outside_the_project_is_named(project, record, is_named):
    info = Path(project, ".venv/lib/python3.11/site-packages/rates-1.0.dist-info")
    info.mkdir(parents=True)
    (info / "direct_url.json").write_text(json.dumps(record).replace("PROJECT", str(project)))
    remedy = why_not_importable(project, "No module named 'rates'")
    assert remedy.endswith("--no-editable-package rates") is is_named
    assert why_not_importable(project, "ZeroDivisionError") == ""


def test_bytecode_stops_a_project_and_is_named(node, project, capsys):
    (project / "main.py").write_text("print(input())")
    os.utime(project / "main.py", (1, 1))
    node.must("agents", "add", str(project), "--tier", "2", "--inherit", "--no-trial")
    assert node.ask("self/shop", "before")["text"] == "before"
    bytecode = Path(py_compile.compile(project / "main.py", project / "__pycache__/main.pyc"))
    (project / ".coverage").touch()
    session = Session(node.process.home, config_path=None, as_json=False, wiring=wiring)
    commands.note_changed(session, thorough=True)  # as `akshi-node restart` does
    for said in (node.ask("self/shop", "after")["why"], capsys.readouterr().err):
        assert "'__pycache__/main.pyc'" in said
        assert "PYTHONDONTWRITEBYTECODE=1" in said
    node.process.stop()
    node.start()
    assert "main.pyc" in node.must("agents", "list", "--json").out
    node.must("agents", "remove", "shop", "--purge", "--yes")

    os.utime(bytecode, (0, 0))
    assert bytecode_note(project) == "", "the source is newer"


def test_proxy_of_plain_refuses_an_api_client(node, tmp_path):
    """An API client's task has the owner's node as its sender."""
    caller = tmp_path / "caller.py"
    caller.write_text(caller_of(node.did))
    node.process.client.call(operations.develop, "caller", str(caller))
    (made,) = node.must("client", "add", "app", "--allow", "a2a:caller", "--json").objects
    order = '["task.is-cancelled", []]'
    assert node.ask("self/caller", order)["text"] == '["ok", "false"]'
    with client.connect(made["mcp_url"].removesuffix("/mcp"), token=made["token"]) as app:
        with pytest.raises(client.NotCompleted):
            app.ask("self/caller", order)
    node.process.client.call(operations.forget, "caller")
