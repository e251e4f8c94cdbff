"""An agent is packed on one node, and added, updated, rolled back and removed on another."""

import tomllib
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import BadRequest, ControlError, Denied, NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.install import _put_back
from akshi_mesh.features.agents.packages.format import (
    PACKAGE_BYTES_MAX,
    Manifest,
    listed,
    read_package,
    write_package,
)
from akshi_mesh.process.config_change import changing
from akshi_mesh.program.main import main
from identity.keys import SigningKey
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.http_server import FolderHandler, LoopbackServer
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SOURCE = '''"""Says its number."""
import time, akshi, helper
def answer(task):
    if task.text == "slow":
        print("begun", flush=True)
        while "now" not in [entry.text for entry in akshi.journal.read()[0]]:
            time.sleep(0.1)
    if task.text == "keep":
        akshi.journal.append("note", "kept")
        akshi.database.execute("CREATE TABLE notes (text)")
    return f"{helper.WORD} NUMBER"
'''
SECRET = "kq83hd7sLw02mZpa91Xc"


@pytest.fixture(scope="module")
def nodes():
    """Two nodes. The author's node is stopped."""
    with world.directory() as parent:
        ann, bob = world.node(parent, "ann"), world.node(parent, "bob", "[clients]\nport = 0\n")
        with world.running(bob):
            yield ann, bob


def project(node, name, *allow):
    folder = node.home.parent / f"{node.name}-{name}"
    (folder / "site-packages/helper-2.1.dist-info").mkdir(parents=True)
    (folder / "site-packages/helper-2.1.dist-info/METADATA").write_text("Name: helper")
    (folder / "site-packages/helper.py").write_text("WORD = 'number'")
    (folder / "agent.py").write_text(SOURCE)
    rights = [word for right in allow for word in ("--cap", right)]
    node.must("agents", "add", str(folder), "--name", name, "--no-trial", *rights)
    return folder


def packed(node, name, number, *options, source=SOURCE):
    (node.home.parent / f"{node.name}-{name}/agent.py").write_text(source.replace("NUMBER", number))
    out = str(node.home.parent / f"{node.name}-{name}-{number}.akshi")
    node.must("agents", "pack", name, "--version", number, "--out", out, *options)
    return out


def did(node):
    return node.must("whoami", "--json").objects[0]["did"]


def section(node, name):
    agents = tomllib.loads(node.process.config.read_text()).get("agents", [])
    return next((agent for agent in agents if agent["name"] == name), None)


@pytest.mark.job("processes")
def test_pack_is_reproducible_and_excludes_data_and_secrets(nodes, tmp_path):
    ann, _ = nodes
    folder = project(ann, "tidy", f"filesystem:{tmp_path}", "http_fetch:example.org")
    for name in (".env", "customers.csv", "prompt.txt"):
        (folder / name).write_text("private")
    (folder / "link.py").symlink_to(ann.process.config)
    out = tmp_path / "tidy"
    command = ("agents", "pack", "tidy", "--out", str(out), "--include", "*.txt")
    assert "customers.csv" in ann.must(*command).err
    first = out.read_bytes()
    (folder / "agent.py").touch()
    ann.must(*command)
    assert out.read_bytes() == first
    package = read_package(first)
    assert [path for path in package.files if "/" not in path] == ["agent.py", "prompt.txt"]
    assert package.manifest.wants == {"filesystem", "http_fetch:example.org"}
    assert package.manifest.libraries == ["helper 2.1"]
    assert package.manifest.description == "Says its number."
    assert ann.type("agents", "pack", "tidy", "--out", str(folder / "agent.py")).code == 2
    inside = ann.type("agents", "pack", "tidy", "--out", str(folder / "tidy.akshi"))
    assert "would change the files of the agent tidy" in inside.err
    secret = ("secrets", "set", "key", "--endpoint", "https://example.org")
    assert ann.type(*secret, stdin=SECRET.encode()).code == 0
    (folder / "settings.py").write_text(f"KEY = '{SECRET}'")
    assert "settings.py contains one of this node's secrets" in ann.type(*command).err
    assert out.read_bytes() == first


def test_package_add_update_and_rollback_grant_nothing_implicitly(nodes):
    ann, bob = nodes
    project(ann, "clerk", "journal")
    added = bob.must("agents", "add", packed(ann, "clerk", "1"), "--no-trial")
    assert f"{did(ann)} (unknown" in " ".join(added.err.split())
    assert "akshi-node agents allow clerk journal" in added.err
    assert "capabilities" not in section(bob, "clerk")
    assert bob.ask("self/clerk", "hi")["text"] == "number 1"
    assert bob.type("agents", "rollback", "clerk").code == 2
    bob.must("agents", "allow", "clerk", "journal")
    slow = bob.must("task", "send", "self/clerk", "slow", "--no-wait", "--json").objects[0]["id"]
    world.wait_until(lambda: "begun" in bob.type("agents", "logs", "clerk").out, "begun task")

    ann.must("agents", "allow", "clerk", "http_fetch:example.org")
    second = packed(ann, "clerk", "2")
    (changes,) = bob.must("agents", "update", second, "--dry-run", "--json").objects
    assert (changes["wants_more"], changes["files"]) == (["http_fetch:example.org"], ["agent.py"])
    assert section(bob, "clerk")["version"] == "1"
    assert "1 -> 2" in bob.must("agents", "update", second, "--no-trial").out
    assert section(bob, "clerk")["capabilities"] == {"journal": True}
    bob.must("journal", "append", "clerk", "now")
    assert "number 1" in bob.must("task", "watch", slow).out
    assert bob.ask("self/clerk", "hi")["text"] == "number 2"

    broken = packed(ann, "clerk", "3", source="import nothing_like_it\ndef answer(task): ...")
    assert "nothing_like_it" in bob.type("agents", "update", broken).err
    assert section(bob, "clerk")["version"] == "2"
    assert len(list((bob.home / "packages/clerk").glob("*.head"))) == 2
    bob.must("agents", "rollback", "clerk")
    assert bob.ask("self/clerk", "hi")["text"] == "number 1"
    assert bob.must("agents", "show", "clerk", "--json").objects[0]["version"] == "1"


@pytest.mark.job("processes")
def test_terminal_prompts_for_each_permission_that_package_requests(nodes):
    ann, bob = nodes
    project(ann, "polite", "journal", "http_fetch:a.example", "http_fetch:b.example")
    add = ["agents", "add", packed(ann, "polite", "1"), "--no-trial", "--home", str(bob.home)]
    with terminal("n", "y", "n"):
        assert main(add) == 0
    assert section(bob, "polite")["capabilities"] == {"http_fetch": True}
    assert section(bob, "polite")["endpoints"] == {"allowed": ["b.example"]}
    update = ["agents", "update", packed(ann, "polite", "2"), "--home", str(bob.home)]
    with terminal("n"):
        assert main(update) != 0
    assert section(bob, "polite")["version"] == "1"


def test_signer_change_needs_flag_and_rollback_refuses_modified_code(nodes):
    ann, bob = nodes
    project(ann, "mine")
    own, file = project(bob, "mine"), packed(ann, "mine", "1")
    assert bob.type("agents", "update", file, "--yes").code == 3
    assert bob.type("agents", "update", file, "--signer", bob.did).code == 3
    bob.must("agents", "update", "mine", file, "--signer", did(ann), "--no-trial")
    assert bob.type("agents", "update", packed(bob, "mine", "2"), "--yes").code == 3
    before = bob.process.config.read_text()
    (own / "agent.py").write_text("def answer(task): return 'never approved'")
    assert bob.type("agents", "rollback", "mine").code != 0
    assert bob.process.config.read_text() == before
    assert bob.ask("self/mine", "hi")["text"] == "number 1"


def test_add_downloads_package_from_url_and_rejects_oversized_file(nodes, tmp_path):
    ann, bob = nodes
    ann.must("agents", "add", str(world.EXAMPLES / "echo.wasm"))
    (tmp_path / "new").mkdir()  # the server redirects to new/, and serves its index
    ann.must("agents", "pack", "echo", "--out", str(tmp_path / "new/index.html"))
    with (tmp_path / "large.akshi").open("wb") as file:
        file.truncate(PACKAGE_BYTES_MAX + 1)
    handler = partial(FolderHandler, directory=tmp_path)
    with LoopbackServer(handler) as server:
        url = server.url
        assert "status 404" in bob.type("agents", "add", f"{url}/none").err
        assert "over" in bob.type("agents", "add", f"{url}/large.akshi").err
        bob.must("agents", "add", f"{url}/new", "--signer", did(ann), "--name", "far")
    assert "larger than" in bob.type("agents", "add", str(tmp_path / "large.akshi")).err
    assert "hello" in bob.ask("self/far", "hello")["text"]


def test_remove_lists_references_and_purge_deletes_data(nodes):
    ann, bob = nodes
    project(ann, "gone")
    add = ("agents", "add", packed(ann, "gone", "1"), "--no-trial")
    add += ("--cap", "journal", "--cap", "database")
    bob.must(*add)
    assert bob.ask("self/gone", "keep")["text"] == "number 1"
    project(bob, "asker", "a2a:self/gone")
    with bob.process.config.open("a") as file:
        file.write('[agents.schedule]\non_journal = "gone"\n')
    bob.must("trust", "add", did(ann), "--name", "ann", "--allow", "a2a:gone")
    bob.must("client", "add", "editor", "--allow", "a2a:gone")
    assert "--yes" in bob.type("agents", "remove", "gone").err
    assert section(bob, "gone")
    removed = bob.must("agents", "remove", "gone", "--yes").err
    assert "akshi-node trust remove ann --right a2a:gone" in removed
    bob.must("trust", "remove", "ann")
    assert "akshi-node agents deny asker a2a:self/gone" in removed
    assert "schedule of asker" in removed
    assert "client editor" in removed
    assert "gone" not in bob.must("agents", "list").out
    assert (bob.home / "agents/gone.db").exists()
    bob.must("agents", "remove", "gone", "--purge", "--yes")
    assert not [*bob.home.glob("agents/gone*"), *bob.home.glob("packages/gone")]
    bob.must(*add)
    assert bob.ask("self/gone", "keep")["text"] == "number 1"  # its table was created again
    assert bob.type("agents", "remove", "../security", "--purge", "--yes").code == 2


def test_purge_deletes_the_journal_that_only_the_agent_used(nodes):
    _, bob = nodes
    folder = project(bob, "diary", "journal", "database")
    bob.ask("self/diary", "keep")
    (done,) = bob.must("agents", "remove", "diary", "--purge", "--yes", "--json").objects
    assert done["purged"] == ["database", "journal"]
    assert "kept" not in bob.type("journal", "read", "diary").out
    assert (folder / "agent.py").exists()


def test_deny_removes_target_or_capability_and_reports_ineffective_deny(nodes):
    _, bob = nodes
    hosts = ("GET a.example/x", "b.example", "*.c.example")
    project(bob, "web", "journal", *(f"http_fetch:{host}" for host in hosts))
    bob.must("agents", "deny", "web", "http_fetch:A.example", "journal")
    caps = bob.must("agents", "caps", "web", "--json").objects[0]["capabilities"]
    assert caps == {"http_fetch": ["b.example", "*.c.example"]}
    assert (
        "*.c.example also allows" in bob.type("agents", "deny", "web", "http_fetch:x.c.example").err
    )
    assert bob.type("agents", "deny", "web", "http_fetch:d.example").code == 2
    bob.must("agents", "deny", "web", "http_fetch")
    bob.must("agents", "allow", "web", "http_fetch:e.example")
    assert section(bob, "web")["endpoints"] == {"allowed": ["e.example"]}


def test_config_stays_appendable_after_last_agent_is_removed(tmp_path):
    node = world.node(tmp_path, "cy", world.agent("echo", "echo"))
    node.must("agents", "remove", "echo", "--yes")
    text = node.process.config.read_text() + world.agent("echo", "echo")
    assert len(tomllib.loads(text)["agents"]) == 1


def test_api_adds_package_in_chunks_and_is_restricted_to_owner(nodes):
    ann, bob = nodes
    project(ann, "piecemeal", "journal")
    data, call = Path(packed(ann, "piecemeal", "1")).read_bytes(), bob.process.client.call
    upload = call(operations.upload, data[:100])
    with pytest.raises(BadRequest, match="not a valid package"):
        call(operations.preview, upload)
    call(operations.upload, data[100:], more_of=upload)
    assert call(operations.preview, upload).wishes.rights == ("journal",)
    with pytest.raises(BadRequest, match="absolute path"):
        call(operations.add, upload, allow=["filesystem:notes"])
    with pytest.raises(NotFound):
        call(operations.preview, "../../runtime.toml")
    assert section(bob, "piecemeal") is None
    assert call(operations.add, upload).lacks.rights == ("journal",)
    assert bob.ask("self/piecemeal", "hi")["text"] == "number 1"
    client = Caller("editor", frozenset({"*"}), agents=frozenset())
    for name in ("upload", "preview", "add", "update", "rollback", "allow", "deny", "remove"):
        with pytest.raises(Denied, match="restricted to the owner"):
            getattr(operations, name).admit(client)


def test_pack_warns_about_lower_limits_unless_memory_is_requested(nodes):
    ann, _ = nodes
    project(ann, "hungry")
    pack = ("agents", "pack", "hungry", "--out", str(ann.home.parent / "hungry.akshi"))
    assert "when deployed" not in " ".join(ann.must(*pack).err.split())
    with changing(ann.process.config) as edit:
        edit.set((*edit.agent("hungry"), "default_limits"), {"memory_mb": 512, "fuel": 10**11})
    said = " ".join(ann.must(*pack).err.split())
    assert "--memory 512" in said
    assert "fuel = 100000000000" in said
    said = " ".join(ann.must(*pack, "--memory", "384").err.split())
    assert "--limit memory_mb=384" in said
    assert "--memory 512" not in said
    assert [ann.type(*pack, "--memory", size).code for size in ("0", "2049")] == [2, 2]


def test_memory_limit_above_default_is_not_packed(nodes):
    ann, bob = nodes
    project(ann, "roomy")
    with ann.process.config.open("a") as file:
        file.write("[agents.limits]\nmemory_mb = 2048\n")
    package = str(ann.home.parent / "roomy.akshi")
    said = ann.must("agents", "pack", "roomy", "--out", package).err
    assert "memory_mb = 2048" in " ".join(said.split())
    bob.must("agents", "add", package, "--settings", "--no-trial")
    assert "limits" not in section(bob, "roomy")
    assert ConfigEdit(bob.process.config).check().agent("roomy").memory_mb == 256


def test_pack_carries_limits_schedule_and_servers_as_requests_only(nodes, tmp_path):
    ann, bob = nodes
    project(ann, "timed", f"filesystem:{tmp_path}")
    with ann.process.config.open("a") as file:
        file.write('[agents.limits]\nwall_clock_s = 90\n[agents.schedule]\nevery = "30d"\n')
        file.write('[[agents.mcp_servers]]\nname = "files"\nargv = ["/bin/true"]\ntools = ["a"]\n')
    said = " ".join(ann.must("agents", "pack", "timed", "--out", str(tmp_path / "x")).err.split())
    assert "its directories; the commands, tools and paths of its MCP servers" in said
    file = packed(ann, "timed", "1")
    assert b"/bin/true" not in Path(file).read_bytes()
    added = " ".join(bob.must("agents", "add", file, "--no-trial").err.split())
    assert "the limit wall_clock_s=90, the schedule every '30d', the MCP server files" in added
    assert "akshi-node mcp add files --agent timed" in added
    assert not {"limits", "schedule", "mcp_servers"} & section(bob, "timed").keys()
    bob.must("agents", "update", file, "--settings", "--no-trial")
    assert section(bob, "timed")["limits"] == {"wall_clock_s": 90}
    assert bob.must("agents", "show", "timed", "--json").objects[0]["schedule"] == "every 30d"


def test_deployed_version_that_cannot_start_is_rolled_back(nodes):
    ann, bob = nodes
    project(ann, "sturdy")
    bob.must("agents", "add", packed(ann, "sturdy", "1"), "--no-trial")
    key, files, call = SigningKey(bytes(32)), {"x.wasm": b"no component"}, bob.process.client.call
    manifest = Manifest(key.public_key, "sturdy", "2", "", "x.wasm", frozenset(), "", listed(files))
    upload = call(operations.upload, write_package(manifest, files, key))
    before, did = bob.process.config.read_text(), str(key.did)
    for budget in (None, "1USD"):  # reload only the agent, then the whole file
        with pytest.raises(BadRequest, match="sturdy 2 cannot start"):
            call(operations.update, upload, signer=did, budget=budget, trial=False, deployer=did)
        assert bob.process.config.read_text() == before
        assert bob.ask("self/sturdy", "hi")["text"] == "number 1"


def test_rollback_preserves_concurrent_config_edits(tmp_path):
    path, old = tmp_path / "runtime.toml", '[[agents]]\nname = "a"\nsource = "one.py"\n'
    path.write_text(old)
    edit = ConfigEdit(path)
    before = edit.get(("agents", 0))
    edit.set(("agents", 0, "source"), "two.py")
    edit.set(("agents", 0, "capabilities", "journal"), True)
    edit.write()
    path.write_text(path.read_text() + '[[journals]]\nname = "notes"\n')
    _put_back(SimpleNamespace(edit=lambda: ConfigEdit(path)), edit, "a", before)
    assert tomllib.loads(path.read_text()) == {"agents": [before], "journals": [{"name": "notes"}]}


def test_common_package_mistakes_get_command_hints(nodes, tmp_path):
    ann, _ = nodes
    folder = project(ann, "slip")
    for mistake in (("update", "slip"), ("deploy", str(folder), "--to", "bob")):
        refused = ann.type("agents", *mistake)
        assert refused.code == 2
        assert "akshi-node agents pack slip" in refused.err
    out = tmp_path / "new folder/slip.akshi"
    ann.must("agents", "pack", "slip", "--out", str(out))
    assert f"akshi-node agents update slip '{out}'" in ann.type("agents", "add", str(out)).err


def test_cli_and_api_apply_same_rules_when_adding_file(nodes, tmp_path):
    _, bob = nodes
    (file := tmp_path / "teller/agent.py").parent.mkdir()
    file.write_text("def answer(task): return 'told'")
    add_file = partial(bob.process.client.call, operations.add_file, str(file), trial=False)
    bob.must("agents", "add", str(file), "--no-trial", "--cap", "journal", "--budget", "1USD")
    assert section(bob, "agent")["spend"] == {"daily": "1.00USD"}
    assert (
        "is already configured as agent agent in"
        in bob.type("agents", "add", str(file), "--name", "other").err
    )
    with pytest.raises(ControlError, match="is already configured as agent agent in"):
        add_file(name="other", once=True)
    with pytest.raises(ControlError, match="changed while it was being added"):
        add_file(cid="another")
    native = operations.NativeStart(("sh",))
    with pytest.raises(ControlError, match="must not see the node's home"):
        bob.process.client.call(operations.add_file, str(bob.home / "security"), native=native)
    assert add_file().name == "teller"  # the defaults of release 0.2
    for name in ("agent", "teller"):
        bob.must("agents", "remove", name, "--yes")
