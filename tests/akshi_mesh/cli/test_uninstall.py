"""`uninstall` removes what it lists, and deletes keys and data only when told to."""

import io
import json
import os
from contextlib import ExitStack
from pathlib import Path

import pytest
from nacl.signing import SigningKey

from akshi_mesh.commands.service import commands as service
from akshi_mesh.features.agents.recipes import folder_of
from akshi_mesh.features.backups import store
from akshi_mesh.process.home import Home, shared_cache
from akshi_mesh.process.server_folders import server_data_folder, servers_folder
from akshi_mesh.program.main import main


def create(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("x")
    return path


def files(folder):
    return {path for path in folder.rglob("*") if path.is_file()}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch, capsys):
    for name in ("HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path / name))
    monkeypatch.delenv("AKSHI_HOME_DIR", raising=False)
    monkeypatch.setattr(service, "_scope", lambda: ["--user"])
    monkeypatch.setattr(service, "_require_systemd", lambda: None)
    monkeypatch.setattr(service, "_systemctl", lambda *words: None)
    assert main(["init"]) == 0
    capsys.readouterr()
    return Home.find(None, os.environ)


@pytest.fixture(autouse=True)
def programs(home):
    server = create(servers_folder() / "packages/time-abc/bin/time")
    home.config_path.write_text(
        f'[[agents]]\nname = "a"\n[[agents.mcp_servers]]\nargv = ["{server}"]'
    )
    create(server_data_folder(home, "a", "time") / "memory.json")
    create(home.databases_path / "a.db")
    create(home.sources_path / "version.json")
    others = (
        service.unit_path(home),
        shared_cache(os.environ) / "a",
        home.environments_path / "libraries/key/pyvenv.cfg",
        folder_of(home, "a-b") / "node_modules/a",
        servers_folder() / "packages/time-abc/pyvenv.cfg",
    )
    return {server, *map(create, others)}


def type_at_terminal(monkeypatch, text):
    terminal = io.StringIO(text + "\n")
    terminal.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", terminal)


def test_uninstall_yes_keeps_keys_and_data(tmp_path, programs):
    before = files(tmp_path)
    assert main(["uninstall", "--yes"]) == 0
    assert before - files(tmp_path) == programs


def test_uninstall_keeps_files_added_to_installed_programs_until_delete_data(home, programs):
    added = {
        create(folder_of(home, "a-b") / "home/.agents/skills/review/SKILL.md"),
        create(folder_of(home, "a-b") / "notes.md"),
        create(servers_folder() / "packages/time-abc/zones.json"),
    }
    assert main(["uninstall", "--yes"]) == 0
    assert {path for path in added | programs if path.exists()} == added
    assert main(["uninstall", "--yes", "--delete-data"]) == 0
    assert not any(path.exists() for path in added)


def test_delete_data_removes_sealed_copies_and_messenger_accounts(home):
    create(home.copies_path / "held/a")
    create(home.channels_path / "phone/accounts/1/dc.db")
    assert main(["uninstall", "--yes", "--delete-data"]) == 0
    assert not home.path.exists()


@pytest.mark.parametrize(("options", "warns"), [(["--delete-data"], True), ([], False)])
def test_deleting_another_devices_backups_is_announced_first(home, capsys, options, warns):
    device = SigningKey.generate().verify_key.encode()
    create(store.folder_of(store.held_folder(home), device) / "20261230T221500.123Z/full")
    assert main(["uninstall", "--dry-run", *options]) == 0
    assert ("backups of 1 other device" in capsys.readouterr().err) == warns


def test_confirmed_deletion_leaves_nothing_and_can_be_repeated(tmp_path, monkeypatch):
    type_at_terminal(monkeypatch, "delete")
    assert main(["uninstall", "--delete-data"]) == 0
    assert list(tmp_path.rglob("akshi*")) == []
    assert main(["uninstall", "--delete-data", "--yes"]) == 0


@pytest.mark.parametrize(
    ("options", "answer", "code"),
    [
        ("", None, 2),
        ("", "", 130),
        ("--delete-data", None, 2),
        ("--delete-data", "y", 2),
        ("--delete-data --yes --dry-run", None, 0),
    ],
)
def test_nothing_is_removed_without_confirmation(tmp_path, monkeypatch, options, answer, code):
    before = files(tmp_path)
    if answer is not None:
        type_at_terminal(monkeypatch, answer)
    assert main(["uninstall", *options.split()]) == code
    assert files(tmp_path) == before


def test_uninstall_keeps_user_files_and_other_nodes_files(tmp_path, home, capsys):
    other = Home(tmp_path / "other")
    kept = {
        create(home.path / "notes.txt"),
        create(home.databases_path / "agent.py"),
        create(servers_folder() / "packages/time-ab"),
        create(server_data_folder(other, "a", "time")),
        create(folder_of(other, "a")),
    }
    linked = create(tmp_path / "photos/a.jpg")
    home.workspaces_path.symlink_to(linked.parent)
    (home.cache_path / "link").symlink_to(linked.parent)
    assert main(["uninstall", "--delete-data", "--yes", "--json"]) == 0
    listed = map(json.loads, capsys.readouterr().out.splitlines())
    assert {Path(item["path"]) for item in listed if item["action"] == "keep"} == kept
    assert files(tmp_path) == {*kept, linked}


def test_a_directory_without_a_node_is_not_deleted(tmp_path):
    project = tmp_path / "project"
    for folder in (project, project / "security"):
        folder.mkdir(mode=0o700)
    kept = {create(project / "security/policy.md"), create(project / "packages/a.py")}
    main(["uninstall", "--delete-data", "--yes", "--home", str(project)])
    assert files(project) >= kept


def test_a_home_inside_the_cache_is_kept(home, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(home.path.parent))
    inner = shared_cache(os.environ) / "inner"
    assert main(["init", "--home", str(inner)]) == 0
    assert main(["uninstall", "--yes", "--home", str(inner)]) == 0
    assert Home(inner).exists


def test_another_nodes_home_inside_the_cache_is_kept():
    other = shared_cache(os.environ) / "other"
    assert main(["init", "--home", str(other)]) == 0
    assert main(["uninstall", "--yes"]) == 0
    assert Home(other).exists


def test_a_running_node_is_stopped_first(home, monkeypatch, programs):
    with ExitStack() as node:
        node.enter_context(home.lock())
        monkeypatch.setattr("akshi_mesh.commands.node.commands.stop", lambda _: node.close())
        assert main(["uninstall", "--yes"]) == 0
    assert not any(path.exists() for path in programs)
