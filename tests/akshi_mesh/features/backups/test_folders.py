"""A backup saves the folders that agents may write, and never chooses where they go."""

import errno
import os
import re
import shutil
import subprocess
import time
import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.commands.backups import installing
from akshi_mesh.config.load import load_config
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.backups import folders
from akshi_mesh.features.backups.snapshot import LEFT_OUT_MAX
from akshi_mesh.process.home import Home
from sync.storage.database import Database
from tests.akshi_mesh.features.backups.lost_machine import LostMachine, write


def names(snapshot):
    saved = (entry for entry in snapshot.entries if entry.name.startswith(".folders/"))
    return sorted("/".join(entry.parts) for entry in saved if not entry.is_folder)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    return LostMachine(tmp_path)


def test_nested_and_shared_folders_are_saved_once(machine):
    machine.grant(machine.notes, machine.notes / "lists", machine.notes)
    snapshot = machine.back_up()
    assert (names(snapshot), snapshot.left_out) == (["lists/todo.md"], [])


def test_backup_skips_links_hidden_files_and_the_home(machine):
    write(machine.notes / ".secret", "")
    (machine.notes / "key").symlink_to(machine.old.security / "node_key.pem")
    os.mkfifo(machine.notes / "pipe")
    machine.grant(machine.root)
    assert names(machine.back_up()) == ["user/notes/lists/todo.md"]


@pytest.mark.parametrize("source", [".agents/clerk.py", ".clerk.py"])
def test_agent_code_with_a_hidden_path_is_restored(machine, source):
    write(machine.old.path / source, "def answer(task): return 1")
    machine.old.config_path.write_text(f'[[agents]]\nname = "clerk"\nsource = "{source}"\n')
    machine.back_up()
    machine.restore()
    (agent,) = load_config(None, home=machine.new.path).agents
    assert Path(agent.path).is_relative_to(machine.new.path)
    assert Path(agent.path).read_text() == "def answer(task): return 1"


def test_backup_names_the_folders_that_it_lacks(machine):
    write(machine.notes / ".inner/a.md", "")
    machine.grant(machine.notes, machine.notes / ".inner", machine.user / "gone")
    gone, inner = machine.back_up().left_out
    assert "gone" in gone
    assert ".inner" in inner


@pytest.mark.parametrize("limit", [("FOLDER_BYTES_MAX", 60), ("FOLDER_FILES_MAX", 3)])
def test_largest_files_are_left_out_and_notes_last(machine, monkeypatch, limit):
    monkeypatch.setattr(folders, *limit)
    for name, size in {
        "long.md": 50,
        "small.jpg": 5,
        **{f"{n}.jpg": 9 + n for n in range(9)},
    }.items():
        write(machine.notes / name, "x" * size)
    snapshot = machine.back_up()
    assert names(snapshot) == ["lists/todo.md", "long.md", "small.jpg"]
    assert snapshot.left_out[0].endswith("'8.jpg', '7.jpg', '6.jpg' and 6 more")


def test_path_that_is_too_long_is_left_out_and_named(machine, monkeypatch):
    monkeypatch.setattr(folders, "_PATH_BYTES_MAX", len("lists/todo.md"))
    write(machine.notes / "lists/longer.md", "")
    snapshot = machine.back_up()
    assert names(snapshot) == ["lists/todo.md"]
    assert snapshot.left_out[0].endswith("too long: 'lists/longer.md'")


def test_unreadable_files_are_named_and_do_not_fail_the_backup(machine, monkeypatch):
    for name in ("before.md", *(f"after{number}.md" for number in range(30))):
        write(machine.notes / name, "")
    real_open = os.open

    def refuse(path, *args, **kwargs):
        if str(path).startswith("after"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return real_open(path, *args, **kwargs)

    monkeypatch.setattr(os, "access", lambda path, _: "before.md" not in path)
    monkeypatch.setattr(os, "open", refuse)
    left_out = machine.back_up().left_out
    assert "before.md" in left_out[0]
    assert len(left_out) == LEFT_OUT_MAX + 1


@pytest.mark.parametrize("copies_databases", [True, False])
def test_deltachat_account_is_saved_without_following_links(machine, copies_databases):
    saved = {"accounts.toml", "id/dc.db", "id/dc.db-blobs/photo"}
    accounts = machine.old.channels_path / "phone/accounts"
    for name in (*saved, "id/dc.db-shm", "accounts.lock"):
        write(accounts / name, name)
    (accounts / "id/dc.db-wal").symlink_to(machine.old.security / "node_key.pem")
    machine.back_up(copies_databases=copies_databases)
    machine.restore()
    restored = (machine.new.channels_path / "phone").rglob("*")
    assert {path.read_text() for path in restored if path.is_file()} == saved


def test_fingerprint_changes_only_with_saved_files(machine):
    def fingerprint():
        return folders.fingerprint(machine.old, machine.config)

    seen = {fingerprint()}
    write(machine.notes / "lists/.swap", "")
    write(machine.old.path / "node.log", "")
    assert fingerprint() in seen
    for path in (
        machine.notes / "lists/todo.md",
        machine.notes / "b",
        machine.old.path / "clerk.py",
    ):
        write(path, "changed")
        assert fingerprint() not in seen
        seen.add(fingerprint())


def test_fingerprint_changes_while_a_write_could_keep_the_timestamps(machine, monkeypatch):
    tick_s = 1_800_000_000

    os.utime(machine.notes / "lists/todo.md", (tick_s, tick_s))

    def fingerprint(age_s):
        monkeypatch.setattr(time, "time_ns", lambda: (tick_s + age_s) * 10**9)
        return folders.fingerprint(machine.old, machine.config)

    assert fingerprint(age_s=1) != fingerprint(age_s=300)
    assert fingerprint(age_s=300) == fingerprint(age_s=600)


@pytest.mark.parametrize("written", ["{}", "~/notes", "../user/notes"])
@pytest.mark.parametrize("state", ["absent", "empty", "same", "changed"])
def test_grants_and_undo_records_follow_the_folder(machine, written, state):
    machine.grant(written.format(machine.notes))
    with closing(Database.open(str(machine.old.database_path), schemas=())) as database:
        database.execute("CREATE TABLE note_changes (root TEXT)")
        for root in (machine.notes, f"{machine.notes}2"):
            database.execute("INSERT INTO note_changes VALUES (?)", (str(root),))
    os.utime(machine.notes / "lists/todo.md", (1, 1))
    machine.back_up()
    if state == "changed":
        write(machine.notes / "lists/todo.md", "eggs")
    elif state != "same":
        shutil.rmtree(machine.notes / "lists" if state == "empty" else machine.notes)
    machine.new = Home(machine.root / "deeper/new")
    machine.restore()
    expected = machine.fallback / "notes" if state == "changed" else machine.notes
    assert machine.granted() == [expected]
    assert [line.split()[0] for line in machine.shown] == [str(expected)]
    todo = expected / "lists/todo.md"
    assert (todo.read_text(), todo.stat().st_mtime) == ("milk", 1)
    with closing(Database.read_only(str(machine.new.database_path))) as database:
        roots = database.rows("SELECT root FROM note_changes")
    assert roots == [(str(expected),), (f"{machine.notes}2",)]


def test_mcp_server_follows_its_folder(machine):
    server = (
        '[[agents.mcp_servers]]\nname = "files"\nargv = ["/bin/true", "{0}"]\nwrite = ["{0}"]\n'
    )
    text = '[[agents]]\nname = "clerk"\nsource = "clerk.py"\n' + server.format(machine.notes)
    machine.old.config_path.write_text(text)
    machine.back_up()
    write(machine.notes / "newer.md", "")
    machine.restore()
    (table,) = tomllib.loads(machine.new.config_path.read_text())["agents"][0]["mcp_servers"]
    assert table["argv"][1:] == table["write"] == [str(machine.fallback / "notes")]


@pytest.mark.parametrize(
    "path",
    [
        "user/.ssh",
        "user/.config/autostart",
        "link",
        "link/below",
        "dangling",
        "new/security",
        "new",
        "user",
        "user/notes/lists/todo.md",
        "user/notes/lists/todo.md/below",
        "user/akshi-restored/laptop/other",
        "user/a\x1b[2J\nb",
        "user/\udcff",
        f"user/{'long' * 99}",
        f"user/absent/{'long' * 99}/notes",
    ],
    ids=lambda path: ascii(path[:40]),
)
def test_hostile_path_goes_to_the_shown_fallback(machine, path):
    (machine.root / "empty").mkdir()
    (machine.root / "link").symlink_to("empty")
    (machine.root / "dangling").symlink_to("nowhere")
    machine.back_up()
    before = machine.files()
    (folder,) = machine.restore(paths=[machine.root / path]).folders
    assert Path(folder.path).parent == machine.fallback
    assert not Path(folder.path).name.startswith(".")
    assert machine.files() - before == {Path(folder.path, "lists/todo.md")}
    assert machine.shown[-1].startswith(folder.path)
    assert all(line.isprintable() for line in machine.shown)


def test_hidden_files_of_a_hostile_backup_are_not_restored(machine):
    machine.back_up()
    shutil.rmtree(machine.notes)
    machine.restore(files=["{}/.envrc", "{}/lists/.git/config", ".envrc", ".folders/other/a"])
    assert machine.files() == {machine.notes / "lists/todo.md"}
    assert [path.name for path in machine.new.path.glob(".*")] == [".gitignore"]


def test_backup_with_the_name_of_the_staging_folder_is_refused(machine):
    machine.back_up()
    with pytest.raises(UsageError):
        machine.restore(files=["restoring/a"])


def test_fallback_follows_no_link_and_keeps_equal_names_apart(machine):
    write(machine.user / "work/notes/b.md", "b")
    machine.grant(machine.notes, machine.user / "work/notes")
    machine.back_up()
    (machine.root / "empty").mkdir()
    machine.fallback.parent.mkdir()
    machine.fallback.symlink_to(machine.root / "empty")
    made = machine.restore(paths=[machine.user / ".a/notes", machine.user / ".b/notes"])
    assert [folder.path for folder in made.folders] == [
        f"{machine.fallback}.{number}/notes" for number in (2, 3)
    ]


def test_link_that_appears_during_the_question_is_not_followed(machine):
    def confirm(lines):
        machine.shown += lines
        if not machine.notes.is_symlink():
            machine.notes.symlink_to(machine.root / "empty")

    (machine.root / "empty").mkdir()
    machine.back_up()
    shutil.rmtree(machine.notes)
    machine.restore(confirm=confirm)
    assert machine.files() == {machine.fallback / "notes/lists/todo.md"}
    assert len(machine.shown) == 2


def test_declined_restore_writes_nothing(machine):
    def decline(_lines):
        raise Refused("no")

    machine.back_up()
    shutil.rmtree(machine.user)
    with pytest.raises(Refused):
        machine.restore(confirm=decline)
    assert not machine.user.exists()
    assert not machine.new.exists


@pytest.mark.parametrize("step", [(shutil, "copyfile"), (installing, "_move_files")])
def test_killed_restore_can_be_repeated_at_the_same_path(machine, monkeypatch, step):
    def kill(*_):
        raise KeyboardInterrupt

    machine.back_up()
    shutil.rmtree(machine.notes)
    with monkeypatch.context() as killed:
        killed.setattr(*step, kill)
        killed.setattr(shutil, "rmtree", lambda *_, **__: None)
        with pytest.raises(KeyboardInterrupt):
            machine.restore()
    machine.restore()
    assert machine.files() == {machine.notes / "lists/todo.md"}
    assert machine.granted() == [machine.notes]


@pytest.mark.slow("processes")
def test_plain_restore_keeps_the_grants_and_says_what_needs_attention(machine, run, capsys):
    route = '[[router.routes]]\nname = "home"\nprovider = "ollama"\nmodel = "qwen"\n'
    encoder = machine.old.encoders_path / "small"
    write(encoder / "model.onnx", "")
    with machine.old.config_path.open("a") as file:
        file.write(f'{route}[embeddings]\nmodel_path = "{encoder}"\n')
    with closing(Database.open(str(machine.old.database_path), schemas=())) as database:
        database.execute("CREATE TABLE memory_facts AS SELECT 1")
    assert run("old", "backup", str(machine.root / "file")) == 0
    shutil.rmtree(machine.notes)
    shutil.rmtree(machine.old.path)
    assert run("new", "restore", str(machine.root / "file")) == 0
    said = capsys.readouterr().err
    assert "memory list" in said
    assert "old machine itself: home" in said
    assert not machine.notes.exists()
    assert machine.granted() == [machine.notes]
    subprocess.run(["sh", "-c", re.search("hint: (mkdir .*)", said)[1]], check=True)
    assert (machine.notes / "lists/todo.md").read_text() == "milk"


@pytest.mark.slow("processes")
def test_restore_names_a_model_directory_that_is_gone(machine, run, capsys):
    machine.old.config_path.write_text(f'[embeddings]\nmodel_path = "{machine.notes}"\n')
    assert run("old", "backup", str(machine.root / "file")) == 0
    shutil.rmtree(machine.notes)
    assert run("new", "restore", str(machine.root / "file")) == 0
    assert "model_path" in capsys.readouterr().err
