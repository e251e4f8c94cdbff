"""What `agents remove` lists, and what a purge spares, on a stopped node."""

from contextlib import closing

import pytest

from akshi_mesh.process.home import Home
from akshi_mesh.process.server_folders import data_folders_of, server_data_folder
from akshi_mesh.program.main import main
from akshi_mesh.tables import TABLES
from identity.files import load_node_key
from sync.storage.database import Database

pytestmark = pytest.mark.slow
CHANNEL = """INSERT INTO channels
    VALUES (?, 'telegram', ?, 1, '', '', '', '', '', 0, 0, '', 0, 0, 0, 0)"""


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    return Home(tmp_path / "home")


@pytest.fixture
def run(home, tmp_path, capsys):
    def run(*words):
        code = main(["--home", str(home.path), *words])
        return code, " ".join("".join(capsys.readouterr()).split())

    run("init")
    for name in ("first", "second"):
        (tmp_path / f"{name}.py").write_text("def answer(task):\n    return 'hi'\n")
    assert run("agents", "add", str(tmp_path / "first.py"), "--name", "clerk")[0] == 0
    return run


def test_removal_lists_the_agents_channels(run, home):
    did = load_node_key(home.path).did
    with closing(Database.open(str(home.database_path), schemas=())) as database:
        database.create(TABLES)
        database.execute(CHANNEL, ("phone", f"{did}/clerk"))
        database.execute(CHANNEL, ("tablet", f"{did}/other"))
    _, output = run("agents", "remove", "clerk", "--yes")
    assert "channels remove phone" in output
    assert "tablet" not in output


def test_what_a_purge_has_kept_still_needs_inherit(run, home, tmp_path):
    assert run("agents", "remove", "clerk", "--purge", "--yes")[0] == 0
    (home.workspaces_path / "clerk/kept").mkdir(parents=True)
    code, output = run("agents", "add", str(tmp_path / "second.py"), "--name", "clerk")
    assert code
    assert "--inherit" in output
    assert run("agents", "remove", "clerk", "--purge", "--yes")[0] == 0
    assert run("agents", "remove", "clerc", "--purge", "--yes")[0]


def test_purge_keeps_a_data_folder_that_another_setting_names(run, home):
    own, shared = (server_data_folder(home, "clerk", name) for name in ("my-own", "shared"))
    for folder in (own, shared):
        folder.mkdir(parents=True)
    with home.config_path.open("a") as file:
        file.write(f'\n[[agents]]\nname = "other"\nsource = "{shared}/agent.py"\n')
    (shared / "agent.py").write_text("def answer(task):\n    return 'hi'\n")
    code, output = run("agents", "remove", "clerk", "--purge", "--yes")
    assert (code, own.exists(), shared.exists()) == (0, False, True)
    assert f"{shared} was kept" in output


def test_data_folders_are_found_under_another_data_home(home, tmp_path, monkeypatch):
    own = server_data_folder(home, "clerk", "git")
    own.mkdir(parents=True)
    server_data_folder(home, "other", "git").mkdir()
    server_data_folder(Home(tmp_path / "another"), "clerk", "git").mkdir()
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "elsewhere"))
    assert data_folders_of(home, "clerk", [str(own), str(tmp_path)]) == [own]
