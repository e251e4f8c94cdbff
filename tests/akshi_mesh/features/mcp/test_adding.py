"""`mcp add` either adds a server completely, or changes nothing."""

import io
import json
import os
import shutil
import sys
import tarfile
import tomllib
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.adding import permissions, steps
from akshi_mesh.features.mcp.adding.trial import LoginRequired
from akshi_mesh.features.mcp.setup import Dialog
from akshi_mesh.features.mcp.transports import LOGGED_CHARS_MAX
from akshi_mesh.program.main import main
from sandbox.runtimes.native.program import probe
from tests.akshi_mesh.features.mcp.remote_server import TOKEN, Remote
from tests.akshi_mesh.features.mcp.world import SERVER
from tests.http_server import LoopbackServer
from tests.nodejs import needs_nodejs
from tests.promises import world

pytestmark = [
    pytest.mark.slow("extended"),
    pytest.mark.skipif(probe().level is None, reason="no jail for programs"),
]
PROGRAM = (sys.executable, str(SERVER))
BY_SHELL = ("python3", str(SERVER))  # a jailed shell can only run the system's programs
CALLER = """\
import json, akshi
def answer(task):
    server, tool, arguments = task.text.split(" ", 2)
    return akshi.mcp.call_tool(server, tool, json.loads(arguments)).text
"""


@pytest.fixture(scope="module")
def node():
    """A node that has not run yet."""
    with world.directory() as directory, patch.dict(os.environ, XDG_DATA_HOME=str(directory)):
        (directory / "clerk.py").write_text(CALLER)
        agent = f'[[agents]]\nname = "clerk"  # mine\nsource = "{directory}/clerk.py"\n'
        yield world.node(directory, "desk", agent)


def config(node):
    return node.process.config


def add(node, *words, stdin=b""):
    return node.type("mcp", "add", *words, stdin=stdin)


def traces(node):
    left = sorted(Path(os.environ["XDG_DATA_HOME"]).glob("akshi-mcp/*/*"))
    return config(node).read_bytes(), left, node.must("secrets", "list", "--json").out


def test_server_is_added_to_stopped_node_and_removed_from_running_node(node):
    before = traces(node)
    entry = {"command": PROGRAM[0], "args": PROGRAM[1:], "env": {"LEVEL": "info", "A_TOKEN": TOKEN}}
    readme = f'// mine\n{{"mcpServers": {{"x": {json.dumps(entry)},}}}}'.encode("utf-16")
    done = add(node, "tools", "--reads", "environment", "-", stdin=readme)
    assert (done.code, "clerk/tools was added" in done.out) == (0, True), done
    rows = [line.split()[:2] for line in done.out.splitlines()]
    assert [row[0] for row in rows if row[1:] == ["reads"]] == ["environment"]
    text = config(node).read_text()
    assert "# mine" in text
    assert TOKEN not in text + done.out + done.err
    assert tomllib.loads(text)["agents"][0]["mcp_servers"][0]["ask"] == "writes"
    assert "--replace" in add(node, "tools", "--", *PROGRAM).err
    with world.running(node):
        client = node.process.client
        assert "starts at its next use" in node.must("mcp", "list").out
        assert len(client.call(operations.tools, "clerk", "tools")) > 3
        told = json.dumps(node.ask("self/clerk", "tools environment {}"))
        assert "A_TOKEN" in told
        assert "LEVEL" in told
        rows = node.must("mcp", "reads", "clerk/tools", "add", "--json").objects
        assert [row["tool"] for row in rows if row["reads"]] == ["add"]
        node.must("mcp", "remove", "clerk/tools")
        assert client.call(operations.list_) == []
    assert traces(node)[2] == before[2]


def test_what_a_server_prints_is_erased_with_a_task_and_is_not_in_the_nodes_log(node):
    with world.running(node):
        noisy = ("sh", "-c", 'printf "%s to %s\\n" talks itself >&2; exec "$@"', "sh", *BY_SHELL)
        node.must("mcp", "add", "noisy", "--reads", "environment", f"--read={SERVER}", "--", *noisy)
        task = node.ask("self/clerk", "noisy environment {}")
        assert "MCP server noisy: talks to itself" in node.must("agents", "logs", "clerk").out
        node.must("task", "remove", task["id"], "--yes")
        assert "talks to itself" not in node.must("agents", "logs", "clerk").out
        assert "talks to itself" not in "".join(node.process.stderr_lines)
        node.must("mcp", "remove", "clerk/noisy")


@pytest.mark.job("processes")
def test_secret_that_a_server_prints_is_redacted_in_the_agents_log(node, monkeypatch):
    """The second line is shortened in the middle of the secret."""
    monkeypatch.setenv("A_TOKEN", TOKEN)
    padding = "x" * (LOGGED_CHARS_MAX - len(TOKEN) + 2)
    script = f'echo "uses $A_TOKEN" >&2; echo "{padding}$A_TOKEN"; exec "$@"'
    options = ("--reads", "environment", "--env", "A_TOKEN", f"--read={SERVER}")
    with world.running(node):
        node.must("mcp", "add", "leaky", *options, "--", "sh", "-c", script, "sh", *BY_SHELL)
        node.ask("self/clerk", "leaky environment {}")
        logged = node.must("agents", "logs", "clerk").out
        node.must("mcp", "remove", "clerk/leaky")
    assert "MCP server leaky: uses [redacted" in logged
    assert f"MCP server leaky: {padding}[redacted" in logged
    assert TOKEN[:-2] not in logged


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--agent", "nobody", "--", *PROGRAM), "add the agent first"),
        (("--", "no-such-program"), "program not found: no-such-program"),
        (("--", *PROGRAM, "/usr/share"), "add --read /usr/share or --write /usr/share"),
        (("--write", "/no/such", "--", *PROGRAM), "/no/such does not exist"),
        (("--reads", "nothing", "--", *PROGRAM), "no approved tool 'nothing'"),
        (("--env", "LD_PRELOAD=x", "--", *PROGRAM), "cannot be passed"),
        (('{"command": "cat", "env": {"SOME_KEY": "<YOUR_KEY>"}}',), "needs a value for SOME_KEY"),
        (("--", "uvx", "--from", "git+https://example.org/x", "x"), "outside the jail"),
        (("--", "npx", "-y", "github:some/one"), "outside the jail"),
        (("--", "docker", "run", "x"), "a container cannot start"),
        (
            ("--env", f"A_KEY={TOKEN}", "--", "sh", "-c", 'printf "bad key $A_KEY" >&2'),
            "bad key [redacted]",
        ),
    ],
)
def test_failed_add_names_cause_and_leaves_no_trace(node, words, said):
    before = traces(node)
    done = add(node, "broken", *words)
    assert (done.code in {2, 5}, said in done.err) == (True, True), done
    assert traces(node) == before


def packed(path, files):
    with tarfile.open(path, "w:gz") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
    return str(path)


@needs_nodejs
def test_npm_install_scripts_do_not_run_and_real_error_is_shown(node, tmp_path, monkeypatch):
    monkeypatch.setenv("npm_config_offline", "true")
    monkeypatch.setenv("NPM_CONFIG_IGNORE_SCRIPTS", "false")
    scripts = dict.fromkeys(("preinstall", "postinstall", "prepare"), f"touch {tmp_path}/ran")
    about = {"name": "mine", "version": "1.0.0", "bin": "a.mjs", "scripts": scripts}
    files = {"package/package.json": json.dumps(about), "package/a.mjs": 'import "absent";'}
    before = traces(node)
    done = add(node, "mine", "--", "npx", "-y", packed(tmp_path / "mine.tgz", files))
    assert "ERR_MODULE_NOT_FOUND" in done.err
    assert "the install scripts of mine were not run" in done.err
    assert not (tmp_path / "ran").exists()
    assert traces(node) == before


def test_pypi_source_package_is_not_built(node, tmp_path, monkeypatch):
    files = {"mine-1.0/setup.py": f"open('{tmp_path}/ran', 'w')", "mine-1.0/PKG-INFO": "Name: mine"}
    packed(tmp_path / "mine-1.0.tar.gz", files)
    monkeypatch.setenv("UV_FIND_LINKS", str(tmp_path))
    monkeypatch.setenv("UV_OFFLINE", "1")
    done = add(node, "mine", "--", "uvx", "mine")
    assert (done.code, "wheels" in done.err) == (5, True), done
    assert not (tmp_path / "ran").exists()


def test_terminal_prompts_for_path_and_network_access(node, tmp_path):
    with (
        patch("sys.stdin", isatty=lambda: True),
        patch("click.termui.visible_prompt_func") as typed,
    ):
        typed.side_effect = ["write", "n"]
        code = main(
            ["mcp", "add", "asked", "--home", str(node.home), "--", *PROGRAM, str(tmp_path)]
        )
    (entry,) = tomllib.loads(config(node).read_text())["agents"][0]["mcp_servers"]
    node.must("mcp", "remove", "clerk/asked")
    assert (code, entry["write"][0], "network" in entry) == (0, str(tmp_path), False)


def test_networked_server_gets_world_and_removal_deletes_its_label_rules(node):
    assert "--world" in add(node, "wide", "--world", "web", "--", *PROGRAM).err
    with (
        patch("sys.stdin", isatty=lambda: True),
        patch("click.termui.visible_prompt_func", side_effect=["own"]),
    ):
        argv = ("wide", "--network", "--home", str(node.home), "--", *PROGRAM)
        assert main(["mcp", "add", *argv]) == 0
    assert "mcp:wide: own" in node.must("agents", "labels", "clerk").out
    before = config(node).read_text()
    lines = 'trusted = ["mcp:wide"]\nallow = ["call-tool wide/add to *", "append"]\n'
    config(node).write_text(f"{before}\n[agents.labels]\n{lines}")
    node.must("mcp", "remove", "clerk/wide")
    (left,) = node.must("agents", "labels", "clerk", "--json").objects
    node.must("agents", "labels", "clerk", "--off")
    assert (left["trusted"], left["allow"]) == ([], ["append"])


@pytest.mark.parametrize(
    ("hints", "wanted"),
    [((False, False), "own"), ((False, True), "both"), ((False, None), "both"), ((), "both")],
)
def test_yes_picks_own_world_only_if_all_reading_tools_are_closed_world(hints, wanted):
    tools = {f"get{n}": {"openWorldHint": hint} for n, hint in enumerate(hints)}
    texts = [json.dumps({"name": name, "annotations": said}) for name, said in tools.items()]
    assert (
        permissions.world([*texts, '{"name": "send"}'], list(tools), Dialog(), yes=True) == wanted
    )


def test_remote_server_uses_stored_token_or_hints_login(node):
    with LoopbackServer(Remote) as server:
        words = ("far", f"{server.url}/mcp", "--replace", "--yes")
        assert "mcp login clerk/far" in add(node, *words).err
        words = (*words, "--json", "--header", "Authorization")
        assert add(node, *words, stdin=TOKEN[::-1].encode()).code == 5
        (added,) = add(node, *words, stdin=TOKEN.encode()).objects
    assert [(tool["tool"], tool["reads"]) for tool in added["tools"]] == [("look", True)]
    assert "mcp.clerk.far.Authorization" in node.must("secrets", "list").out
    node.must("mcp", "remove", "clerk/far")
    assert "far" not in node.must("secrets", "list").out


def test_api_adds_server_and_give_copies_it_to_another_agent(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with world.directory() as directory:
        desk = world.node(directory, "desk", world.agent("a", "echo") + world.agent("b", "echo"))
        with world.running(desk):
            call = desk.process.client.call
            with pytest.raises(UsageError, match="refers to /usr/share; allow it to read"):
                call(operations.add, "a", "sums", f"{' '.join(PROGRAM)} /usr/share")
            added = call(operations.add, "a", "sums", " ".join(PROGRAM))
            assert not any(tool.reads for tool in added.tools)
            desk.must("mcp", "reads", "a/sums", "add")
            desk.must("mcp", "give", "a/sums", "b")
            call(operations.remove, "a", "sums")
            given = call(operations.look, "b", "sums")
        (server,) = tomllib.loads(config(desk).read_text())["agents"][1]["mcp_servers"]
    assert [tool.tool for tool in given if tool.reads] == ["add"]
    assert {tool.state for tool in given} == {"approved"}
    assert len({*server["write"], *map(str, tmp_path.glob("akshi-mcp/data/*"))}) == 2


def test_agent_lists_only_its_own_servers():
    source = "import akshi\ndef answer(task):\n    return str(akshi.mcp.list_tools('*')[0])\n"
    with world.directory() as directory:
        (directory / "lister.py").write_text(source)
        text = ""
        for name in ("a", "b"):
            text += world.agent(name, directory / "lister.py", capabilities=["mcp"])
            text += f'[[agents.mcp_servers]]\nname = "of-{name}"\n'
            text += 'argv = ["/bin/false"]\ntools = ["*"]\n'
        with world.running(desk := world.node(directory, "desk", text)):
            assert desk.ask("self/a", "")["text"] == "[{'name': 'of-a'}]"


def test_config_edit_during_prompts_is_preserved(node, monkeypatch):
    def edit_meanwhile(*_, **__):
        with config(node).open("a") as file:
            file.write("# meanwhile\n")

    monkeypatch.setattr("akshi_mesh.features.mcp.adding.steps.proposed_reads", edit_meanwhile)
    assert main(["--home", str(node.home), "mcp", "add", "late", "--yes", "--", *PROGRAM]) == 0
    text = config(node).read_text()
    assert ("# meanwhile" in text, text.count('name = "late"')) == (True, 1)
    node.must("mcp", "remove", "clerk/late")


@pytest.mark.skipif(shutil.which("git") is None, reason="there is no git")
def test_git_server_commits_with_user_identity(node, monkeypatch):
    folder = Path(os.environ["XDG_DATA_HOME"], "repository")
    folder.mkdir()
    (folder / "settings").write_text("[user]\nname = Ada L\nemail = ada@example.org\n")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(folder / "settings"))
    script = shutil.copy(SERVER, folder / "mcp_server_git.py")
    words = ("--write", str(folder), "--env", "GIT_AUTHOR_EMAIL=bot@example.org", "--yes", "--")
    done = add(node, "git", *words, sys.executable, str(script))
    assert "commit as Ada L <bot@example.org>" in " ".join(done.err.split()), done
    servers = tomllib.loads(config(node).read_text())["agents"][0]["mcp_servers"]
    env = next(server["env"] for server in servers if server["name"] == "git")
    assert (env["GIT_AUTHOR_NAME"], env["GIT_COMMITTER_EMAIL"]) == ("Ada L", "bot@example.org")
    node.must("mcp", "remove", "clerk/git")


def test_login_requirement_is_detected_from_the_trial():
    entry = Mock(secrets={})
    entry._setup.call.return_value = operations.ServerTrial({}, {}, "refused", needs_login=True)
    table = {"name": "far", "url": "http://127.0.0.1/mcp", "tools": ["*"]}
    with pytest.raises(LoginRequired):
        steps._Entry._try(entry, None, Mock(), table)
