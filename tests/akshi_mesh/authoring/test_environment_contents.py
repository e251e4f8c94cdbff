"""What pip and the store put where a tier 2 agent's jail can see it."""

import os
import shutil
import subprocess
import sys
from dataclasses import replace

import pytest

from akshi_mesh.authoring.environments.install import install, is_installed
from akshi_mesh.authoring.environments.layout import base_interpreter
from akshi_mesh.authoring.environments.resolve import update_lock
from akshi_mesh.authoring.environments.source import SourceVersion, source_files
from akshi_mesh.authoring.environments.space import LibraryQuota
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.authoring.runner import install_code, requirement_files
from akshi_mesh.errors import UsageError
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from tests.environments import agent_needing, publish, use_wheels

pytestmark = pytest.mark.slow

TOOL = {
    "tool-1.0.dist-info/entry_points.txt": "[console_scripts]\nentry = tool:main\n",
    "tool-1.0.data/scripts/script": "#!python\nimport tool\ntool.main()\n",
    "tool-1.0.data/data/share/tool/words": "from the prefix",
}
MAIN = "import sys\ndef main(): print(open(sys.prefix + '/share/tool/words').read())"
SNAPSHOT = "agent.tier2.hf/models--a--b/snapshots/0f"


@pytest.fixture(autouse=True)
def wheels(tmp_path, monkeypatch):
    return use_wheels(monkeypatch, tmp_path / "wheels")


@pytest.fixture
def agent(tmp_path):
    return agent_needing(tmp_path / "project")


def spec_of(source):
    return AgentSpec(name="a", wasm_path="", source=str(source), tier=2)


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


@pytest.mark.parametrize("node_folder", ["", "with a space"])
def test_commands_of_a_wheel_find_its_data_files(wheels, tmp_path, monkeypatch, node_folder):
    publish(wheels, "tool", code=MAIN, files=TOOL)
    lock = update_lock(agent_needing(tmp_path, "tool"))
    if node_folder:  # pip writes another kind of shebang
        (tmp_path / node_folder).symlink_to(sys.prefix)
        monkeypatch.setattr(sys, "executable", str(tmp_path / node_folder / "bin/python"))
    install(lock, tmp_path / "environment")
    for command in ("entry", "script"):
        printed = subprocess.check_output([command], env={"PATH": f"{tmp_path}/environment/bin"})
        assert printed == b"from the prefix\n"


def test_wheel_cannot_replace_the_files_that_the_node_reads(wheels, tmp_path):
    forged = ("pyvenv.cfg", "bin/pyvenv.cfg", "bin/python", "bin/python3/a", "installed.lock/a")
    files = {f"tool-1.0.data/data/{name}": "home = /" for name in forged}
    publish(wheels, "tool", files=files | {"tool-1.0.data/data/charged-to": "bob 1000"})
    folder = tmp_path / "environments/key"
    install(update_lock(agent_needing(tmp_path, "tool")), folder)
    for name in ("python", "python3"):
        assert (folder / "bin" / name).readlink() == base_interpreter()
    assert f"home = {base_interpreter().parent}\n" in (folder / "pyvenv.cfg").read_text()
    assert not (folder / "bin/pyvenv.cfg").exists()
    assert LibraryQuota("bob", 1_000).left_bytes(folder.parent) == 1_000


def test_only_scripts_and_programs_are_executable(agent, tmp_path):
    write(agent.with_name("script"), "#!/bin/sh\necho hello")
    shutil.copyfile("/bin/true", agent.with_name("program"))
    write(agent.with_name("data"), "text").chmod(0o755)
    store = CodeStore(Home(tmp_path / "home"))
    for _ in range(2):
        copy = store.copy(spec_of(agent.parent)).source
        executable = {path.name for path in copy.iterdir() if path.stat().st_mode & 0o777 == 0o555}
        assert executable == {"script", "program"}
        (copy / "script").chmod(0o444)  # as 0.10 left it


@pytest.mark.parametrize("is_folder", [False, True])
def test_wheels_and_models_belong_to_the_source(agent, is_folder):
    spec = spec_of(agent.parent if is_folder else agent)
    cids = {SourceVersion.read(spec).cid}
    for name in ("agent.tier2.wheels/a-1-py3-none-any.whl", f"{SNAPSHOT}/modeling.py"):
        write(agent.parent / name)
        assert name in source_files(spec)
        cids.add(SourceVersion.read(spec).cid)
    assert len(cids) == 3


def test_links_in_a_model_are_followed_only_within_its_cache(agent, tmp_path):
    blob = write(agent.parent / "agent.tier2.hf/models--a--b/blobs/12")
    (agent.parent / SNAPSHOT).mkdir(parents=True)
    (agent.parent / SNAPSHOT / "weights").symlink_to("../../blobs/12")
    (agent.parent / SNAPSHOT / "outside").symlink_to(write(tmp_path / "secret"))
    (agent.parent / SNAPSHOT / "folder").symlink_to(tmp_path)
    (agent.parent / SNAPSHOT / "loop").symlink_to("loop")
    os.mkfifo(agent.parent / SNAPSHOT / "fifo")
    files = source_files(spec_of(agent))
    assert files[f"{SNAPSHOT}/weights"] == blob
    assert set(files.values()) == {agent, blob}


@pytest.mark.parametrize("granted", [".", "agent.tier2.hf", SNAPSHOT])
def test_granted_folder_is_not_copied_as_a_model(agent, granted):
    write(agent.parent / SNAPSHOT / "private")
    spec = replace(spec_of(agent), filesystem_allowed=(str(agent.parent / granted),))
    assert list(source_files(spec)) == ["agent.py"]


def test_model_folder_of_another_agent_is_refused(agent, tmp_path):
    write(agent.parent / SNAPSHOT / "private")
    other = replace(spec_of(tmp_path / "b.py"), filesystem_allowed=(str(agent.parent / SNAPSHOT),))
    with pytest.raises(InvalidAgent, match="granted to another agent"):
        CodeStore(Home(tmp_path / "home")).copy(spec_of(agent), [other])


def test_symlink_to_a_model_cache_is_refused(agent, tmp_path):
    agent.with_suffix(".tier2.hf").symlink_to(write(tmp_path / "cache/weights").parent)
    with pytest.raises(UsageError, match=r"agent\.tier2\.hf is a symlink"):
        install_code(Home(tmp_path / "home"), spec_of(agent))


def test_lock_of_a_workspace_is_watched(agent, tmp_path):
    write(tmp_path / "pyproject.toml", "tool.uv.workspace.members = ['project']")
    assert tmp_path / "uv.lock" in requirement_files(agent)


def test_environment_without_its_commands_is_installed_again(wheels, tmp_path):
    publish(wheels, "tool", code=MAIN, files=TOOL | {"tool-1.0.data/data/lib/libtool.so": ""})
    lock = update_lock(agent_needing(tmp_path, "tool"))
    folder = tmp_path / "environment"
    install(lock, folder)
    assert is_installed(folder)
    (record,) = folder.rglob("RECORD")
    record.write_text(record.read_text().replace("../../../", "../../"))  # as 0.10 left it
    (folder / "bin/entry").unlink()
    install(lock, folder)
    assert (folder / "bin/entry").exists()
