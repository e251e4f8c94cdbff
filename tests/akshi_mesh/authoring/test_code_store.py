"""What the jail of a tier 2 Python agent sees, and how long it is kept."""

import errno
import hashlib
import json
import os
import shutil
import tracemalloc
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.assistant.documents.notes.planning import Planner
from akshi_mesh.authoring.environments import source
from akshi_mesh.authoring.environments import store as store_module
from akshi_mesh.authoring.environments.lock import Lock, lock_path
from akshi_mesh.authoring.environments.source import SourceVersion
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.mcp.local import hidden_paths
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent, MalformedInput
from sandbox.jail.policy import CannotJail, JailPolicy, grants
from sandbox.mcp_server_spec import McpServerSpec
from sandbox.runtimes.python.source import HOME_MARK

OWN = {"agent.py", "model/weights.bin"}


def write(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"# {name}")


def names_in(folder):
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if not path.is_dir()}


@pytest.fixture
def project(tmp_path):
    write(tmp_path / "project", *OWN)
    return tmp_path / "project"


@pytest.fixture
def spec(project):
    return AgentSpec(name="a", wasm_path="", source=str(project), tier=2)


@pytest.fixture
def home(project):
    write(project / "home", HOME_MARK)
    return Home(project / "home")


@pytest.fixture
def store(home):
    return CodeStore(home)


@pytest.mark.parametrize(
    "private",
    [
        ["site-packages/library.py"],
        ["venv/pyvenv.cfg", "venv/library.py"],
        [".env", ".git/config", "model/.token"],
        [f"other/{HOME_MARK}", "other/node.db", "other/packages/secret.py"],
    ],
)
def test_copy_leaves_out_private_files(store, spec, project, private):
    write(project, *private)
    assert names_in(store.copy(spec).source) == OWN


def test_copy_leaves_out_links_and_pipes(store, spec, project, home):
    (project / "key.py").symlink_to(home.path / HOME_MARK)
    (project / "keys").symlink_to(home.security)
    os.mkfifo(project / "pipe")
    assert names_in(store.copy(spec).source) == OWN


def test_single_file_is_copied_alone(store, spec, project):
    code = store.copy(replace(spec, source=str(project / "agent.py")))
    assert (names_in(code.source), code.main) == ({"agent.py"}, "agent")


def test_home_is_refused_as_source(store, spec, home):
    write(home.path, "agent.py")
    with pytest.raises(InvalidAgent, match="a node's home"):
        store.copy(replace(spec, source=str(home.path)))


def test_source_among_databases_has_only_modules(store, spec, home):
    write(home.databases_path, "agent.py", "other.db")
    code = store.copy(replace(spec, source=str(home.databases_path)))
    assert names_in(code.source) == {"agent.py"}


def test_granted_folder_is_left_out_and_revoking_it_changes_cid(store, spec, project, tmp_path):
    write(project, "patients/a.csv", "patients/b.py")
    (tmp_path / "alias").symlink_to(project / "patients")
    code = store.copy(replace(spec, filesystem_allowed=(str(tmp_path / "alias"),)))
    assert names_in(code.source) == OWN
    assert file_cid(spec) != code.cid


@pytest.mark.parametrize("access", ["read", "write"])
def test_folder_of_an_mcp_server_is_left_out(store, spec, project, access):
    write(project, "mail/a.txt")
    server = McpServerSpec("mail", argv=("server",), **{access: (str(project / "mail"),)})
    assert names_in(store.copy(replace(spec, mcp_servers=(server,))).source) == OWN


def test_source_within_granted_folder_has_only_modules(store, spec, project):
    code = store.copy(replace(spec, filesystem_allowed=(str(project),)))
    assert names_in(code.source) == {"agent.py"}


def test_folder_granted_to_another_agent_is_refused(store, spec, project):
    other = replace(spec, name="b", filesystem_allowed=(str(project / "model"),))
    with pytest.raises(InvalidAgent, match="another agent"):
        store.copy(spec, [other])


def test_cid_depends_on_names_bytes_and_pins_but_not_on_place(store, spec, project, tmp_path):
    first = store.copy(spec).cid
    moved = shutil.copytree(project, tmp_path / "moved")
    lock_path(moved).write_text(str(Lock(made_for="other")))
    assert file_cid(replace(spec, source=str(moved))) == first
    assert first == "bafkreifuhszalokips47wdvlzjvxv5ap65bhzs7mj7vvciodqxavmdj6ei"
    lock_path(project).write_text(str(Lock(python=">=3.10")))
    cids = {first, file_cid(spec)}
    (project / "model/weights.bin").write_text("other")
    cids.add(file_cid(spec))
    (project / "model").rename(project / "renamed")
    assert len(cids | {file_cid(spec)}) == 4


def test_edit_does_not_reach_copy(store, spec, project):
    code = store.copy(spec)
    (project / "agent.py").write_text("edited")
    assert (code.source / "agent.py").read_text() == "# agent.py"


def test_file_that_changes_after_hashing_is_refused(store, spec, project, monkeypatch):
    hashed = store.current(spec)
    monkeypatch.setattr(store, "current", lambda _: hashed)
    (project / "agent.py").write_text("edited")
    with pytest.raises(InvalidAgent, match="changed"):
        store.copy(spec)


@pytest.mark.parametrize("is_other_disk", [False, True])
def test_weights_are_streamed_once(home, spec, project, monkeypatch, is_other_disk):
    link, digest = Path.hardlink_to, hashlib.file_digest

    def link_on_one_disk(path, target):
        if is_other_disk and target.is_relative_to(home.path):
            raise OSError(errno.EXDEV, "another disk")
        link(path, target)

    def digest_of_small_file(file, name):
        assert os.fstat(file.fileno()).st_size < source.LARGE_BYTES
        return digest(file, name)

    monkeypatch.setattr(source, "SETTLED_NS", 0)
    monkeypatch.setattr(Path, "hardlink_to", link_on_one_disk)
    weights = "model/weights.bin"
    os.truncate(project / weights, 20 << 20)
    tracemalloc.start()
    try:
        first = CodeStore(home).copy(spec)
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
    (project / "agent.py").write_text("edited")
    source.known_digests.clear()  # as in a new process
    with monkeypatch.context() as patch:
        patch.setattr(hashlib, "file_digest", digest_of_small_file)
        second = CodeStore(home).copy(spec)
    assert (first.source / weights).samefile(second.source / weights)
    assert first.environment == second.environment
    with (project / weights).open("r+b") as file:
        file.write(b"same size")
    assert CodeStore(home).copy(spec).cid != second.cid


def test_moved_home_rebuilds_version_without_original(store, spec, home, project, tmp_path):
    cid = store.copy(spec).cid
    moved = CodeStore(Home(home.path.rename(tmp_path / "moved")))
    shutil.rmtree(project)
    code = moved.kept(cid)
    assert not moved.is_installed(code)
    moved.install(code)
    assert moved.is_installed(code)
    assert names_in(code.source) == OWN


def test_mcp_servers_and_notes_cannot_write_to_copy(store, spec, home):
    folder = str(store.copy(spec).source)
    with pytest.raises(CannotJail, match="private files"):
        grants(JailPolicy(argv=("/bin/true",), write=(folder,), hidden=tuple(hidden_paths(home))))
    with pytest.raises(MalformedInput, match="belongs to the node"):
        Planner([], str(home.path)).file(folder, "note.md").clear()


def test_store_does_not_create_home(spec, tmp_path):
    assert names_in(CodeStore(Home(tmp_path / "none")).copy(spec).source) == OWN
    assert not (tmp_path / "none").exists()


def test_folder_of_another_user_is_refused(store, spec, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(InvalidAgent, match="another user"):
        store.copy(spec)


@pytest.mark.parametrize("reason", ["listed", "referenced", "recent", "adding"])
def test_version_is_removed_only_when_unneeded(store, spec, home, monkeypatch, reason):
    code = store.copy(spec)
    store.install(code)
    cid = code.cid
    before = names_in(home.environments_path)
    if reason != "referenced":
        code = None
    if reason != "recent":
        monkeypatch.setattr(store_module, "UNUSED_S", 0)
    with store._locked() if reason == "adding" else nullcontext():
        CodeStore(home).remove_unused({cid} if reason == "listed" else ())
    assert names_in(home.environments_path) == before

    del code
    monkeypatch.setattr(store_module, "UNUSED_S", 0)
    store.remove_unused(())
    assert names_in(home.environments_path) <= {".gitignore", "digests.json"}
    assert not names_in(home.sources_path)


def test_version_that_does_not_match_its_cid_is_refused(store, spec, home):
    cid = store.copy(spec).cid
    (home.sources_path / f"{cid}.json").write_bytes(SourceVersion("a", {}, Lock()).encode())
    with pytest.raises(InvalidAgent, match="does not match"):
        store.kept(cid)
    assert store.copy(spec).cid == cid


def stored(**changes):
    return json.dumps(json.loads(SourceVersion("a", {}, Lock()).encode()) | changes).encode()


@pytest.mark.parametrize(
    "changes",
    [{"format": 2}, {"files": {"../a": "00"}}, {"files": {"/a": "00"}}, {"files": {"a": "../b"}}],
)
def test_parse_refuses_newer_format_and_escaping_paths(changes):
    with pytest.raises(InvalidAgent):
        SourceVersion.parse(stored(**changes), "path")


SCALARS = st.none() | st.integers() | st.text()


@given(
    st.sampled_from(["format", "main", "files", "lock"]),
    SCALARS | st.lists(SCALARS) | st.dictionaries(st.text(), SCALARS),
)
def test_parse_yields_version_or_own_error(key, value):
    with suppress(InvalidAgent):
        version = SourceVersion.parse(stored(**{key: value}), "path")
        assert SourceVersion.parse(version.encode(), "path") == version
