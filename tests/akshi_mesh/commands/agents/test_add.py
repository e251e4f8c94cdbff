"""`agents add` grants nothing without consent, and writes only the intended configuration."""

import io
import re
import shutil
import socket
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.commands.agents.add import _asked, _uses, uses_of
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.rights import entry, read_allowed, refuse_journal_of_others
from akshi_mesh.program.main import main
from identity.trust import Capability
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import read_source
from tests.promises import world
from tests.promises.world import Node
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes")

CLERK = """\
from akshi import journal

def answer(task):
    journal.append("seen", task.text)
    return task.text.upper()
"""
PROGRAM = Path(__file__).parents[3] / "agents" / "program.wasm"
BEFORE = "# mine\r\n[mesh]  # not yours\r\nnetwork = 'home'"


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with world.directory() as directory:
        node = world.node(directory, "host")
        with world.running(node):
            yield node


def test_add_to_running_node_grants_only_allowed_capabilities(node: Node) -> None:
    config, before = node.home / "runtime.toml", (node.home / "runtime.toml").read_bytes()
    for name in ("shy", "clerk"):
        (node.home / f"{name}.py").write_text(CLERK)
    done = node.must("agents", "add", str(node.home / "shy.py"))
    assert "shy.py uses journal, which was not granted: --cap journal" in done.err
    assert "capability-denied" in node.ask("self/shy", "hi")["why"]
    node.must("agents", "add", str(node.home / "clerk.py"), "--cap", "journal")
    assert node.ask("self/clerk", "hi")["text"] == "HI"
    written = config.read_bytes()
    assert written.startswith(before)
    again = node.type("agents", "add", str(node.home / "clerk.py"), "--cap", "journal")
    assert (again.code, config.read_bytes()) == (2, written)
    node.start()
    assert node.ask("self/clerk", "more")["text"] == "MORE"


@needs_jail
def test_add_binary_requires_explicit_tier_2(node: Node) -> None:
    folder = node.home.parent / "parrot"
    folder.mkdir()
    shutil.copy("/bin/cat", folder)
    proposed = node.type("agents", "add", str(folder))
    assert "is a binary: ./cat" in proposed.err
    assert "add --tier 2" in proposed.err
    for place in (node.home.parent, node.home / "security"):
        assert node.type("agents", "add", str(place), "--tier", "2", "--command", "cat").code == 2
    assert "tier" not in (node.home / "runtime.toml").read_text()
    node.must("agents", "add", str(folder), "--tier", "2")
    assert node.ask("self/parrot", "hello")["text"] == "hello"


def test_add_wasm_program_to_running_node(node: Node) -> None:
    shutil.copy(PROGRAM, node.home / "loud.wasm")
    node.must("agents", "add", str(node.home / "loud.wasm"))
    assert node.ask("self/loud", "hello")["text"] == "hello"


@pytest.mark.parametrize(
    ("source", "options"),
    [
        ("def answer(task", ()),
        (f"x = {'-' * 100_000}1", ()),
        ("", ("--cap", "everything")),
        ("", ("--cap", "database:notes")),
        ("", ("--cap", "http_fetch:user:word@host")),
        ("", ("--name", "../x")),
    ],
)
def test_add_writes_nothing_for_an_invalid_agent(
    source: str, options: tuple[str, ...], tmp_path: Path
) -> None:
    with world.directory() as directory:
        node = world.node(directory, "host")
        config = node.home / "runtime.toml"
        config.write_bytes(BEFORE.encode())
        (tmp_path / "clerk.py").write_text(source)
        done = node.type("agents", "add", str(tmp_path / "clerk.py"), *options)
        assert done.code == 2, done
        assert config.read_bytes() == BEFORE.encode()


HOSTILE = ['a".py', "a\n[[agents]]\nname = 'evil'\n.py", "\\u0022\\.py", "\x7f\x1b.py", "~/ü🐙.py"]


@pytest.mark.parametrize("source", HOSTILE)
def test_hostile_path_is_written_as_single_toml_string(source: str, tmp_path: Path) -> None:
    edit = ConfigEdit(tmp_path / "runtime.toml")
    edit.append(("agents",), entry("clerk", source, {Capability.HTTP_FETCH: (source,)}))
    assert tomllib.loads(edit.text) == {
        "agents": [
            {
                "name": "clerk",
                "source": source,
                "capabilities": {"http_fetch": True},
                "endpoints": {"allowed": [source]},
            }
        ]
    }


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_capability_prompts_default_to_no(monkeypatch: pytest.MonkeyPatch) -> None:
    uses = uses_of(["import akshi\nakshi.journal\nakshi.database\nakshi.mcp"])
    monkeypatch.setattr("sys.stdin", Terminal("\ny\nn\n"))
    assert _asked(Path("a.py"), uses, {}) == {Capability.JOURNAL: ()}


def test_add_prompts_for_each_host_in_source(monkeypatch: pytest.MonkeyPatch) -> None:
    uses = uses_of(["import requests\nA = 'https://a.example/x'\nB = 'http://b.example:80'"])
    monkeypatch.setattr("sys.stdin", Terminal("y\n\n"))
    assert _asked(Path("a.py"), uses, {}) == {Capability.HTTP_FETCH: ("a.example",)}


@pytest.mark.parametrize(
    ("source", "capabilities"),
    [
        ("import akshi as a\na.spend.charge()", {"spend"}),
        ("from akshi import Assistant, Task", {"inference"}),
        ("from akshi import Assistant as A\nA('', memory='chat')", {"inference", "journal"}),
        ("import akshi\nakshi.Assistant('', memory=None)", {"inference"}),
        ("import akshi\nakshi.agents('bob/reader')", {"a2a"}),
        ("from urllib import request", {"http_fetch"}),
        ("akshi = {}\njournal = 1\nakshi.get", set()),
    ],
)
def test_uses_of_detects_capabilities_in_source(source: str, capabilities: set[str]) -> None:
    assert set(uses_of([source])) == capabilities


def test_add_reads_only_regular_files_among_the_libraries(tmp_path: Path) -> None:
    """A cloned project may contain a symlink to a device, which would be read forever."""
    source, info = tmp_path / "clerk.py", tmp_path / "site-packages" / "x.dist-info"
    source.write_text("def answer(task): return akshi.journal.read()\nimport akshi")
    info.mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as device:
        device.bind(str(info / "RECORD"))  # `open` fails here, instead of reading forever
        assert set(_uses(source, read_source(source))) == {Capability.JOURNAL}


def test_capability_detection_ignores_data_files(tmp_path: Path) -> None:
    (tmp_path / "agent.py").write_text("import akshi\nakshi.journal.append('', '')\n")
    (tmp_path / "requirements.txt").write_text("six\n")
    assert list(_uses(tmp_path, read_source(tmp_path))) == [Capability.JOURNAL]


def test_add_refuses_name_of_journal_with_other_writers() -> None:
    """The name may come from an untrusted file name, such as `diary.py`."""

    def refuse(*writers: str, allow: Sequence[str] = ("journal",)) -> None:
        found = [{"writer": writer} for writer in writers]
        session: Any = SimpleNamespace(call=lambda _, journal: found if journal == "diary" else [])
        session.last_config = lambda: SimpleNamespace(agents=())
        refuse_journal_of_others(session, "diary", read_allowed(allow))

    for writers in (["self"], ["self/diary", "self/other"], ["ben/diary"]):
        with pytest.raises(UsageError, match="choose another --name"):
            refuse(*writers)
    refuse("self/diary")
    refuse()
    refuse("self", allow=["database"])


@pytest.mark.parametrize("name", ["client.editor", "Client.editor"])
def test_agent_name_with_client_prefix_is_rejected(name: str) -> None:
    """`agents dev` bypasses runtime.toml, whose parser rejects these names."""
    with pytest.raises(BadRequest, match="API clients"):
        spec_of(name, "/clerk.py", {})


def test_add_and_reload_list_readable_paths_outside_agent_folder(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    other, folder, home = tmp_path / "other", tmp_path / "clerk", str(tmp_path / "home")
    for place in (other / "bin", other / "lib", folder):
        place.mkdir(parents=True)
    (other / "pyvenv.cfg").write_text("")
    (folder / "run").write_text(f"#!{shutil.copy('/bin/true', other / 'bin')}\n")
    (folder / "run").chmod(0o755)
    assert main(["init", "--home", home]) == 0
    cid = ProgramFolder(folder).cid(("./run",))
    for argv in (
        ("add", str(folder), "--tier", "2"),
        ("reload", "clerk", "--approve"),
        ("reload", "clerk", "--cid", cid),
    ):
        capsys.readouterr()
        assert main(["agents", *argv, "--home", home]) == 0
        told = re.findall(r"the agent may also read (.*)", capsys.readouterr().err)
        assert told == [str(other / name) for name in ("bin", "lib", "pyvenv.cfg")]


@pytest.mark.parametrize("command", [("add",), ("dev", "--once")])
def test_add_refuses_directory_that_mcp_server_could_replace(
    command: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    home, work, source = tmp_path / "home", tmp_path / "work", tmp_path / "clerk.py"
    assert main(["init", "--home", str(home)]) == 0
    for place in (work, tmp_path / "private" / "notes"):
        place.mkdir(parents=True)
    (work / "out").symlink_to(tmp_path / "private")
    source.write_text(CLERK)
    server = f'[[agents.mcp_servers]]\nname = "a"\nargv = ["/a"]\nwrite = ["{work}"]\n'
    other = '[[agents]]\nname = "other"\nsource = "other.py"\ncapabilities.mcp = true\n'
    (home / "runtime.toml").write_text(other + server)
    allow = ("--cap", f"filesystem:{work}/out/notes")
    assert main(["agents", *command, str(source), *allow, "--home", str(home)]) == 2
    assert "could replace it with a symlink" in capsys.readouterr().err
