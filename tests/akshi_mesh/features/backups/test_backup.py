"""A backup is restored completely or not at all."""

import io
import re
import shutil
import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.authoring.environments.lock import Lock, lock_path
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.commands.backups import backup_file
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.features.backups import encryption, live_databases, pieces, snapshot
from akshi_mesh.features.backups.health import manual_backup_path
from akshi_mesh.features.client import service as clients
from akshi_mesh.features.invite import service as invite
from akshi_mesh.features.secrets import known
from akshi_mesh.features.secrets.vault import KeyKind, Vault
from akshi_mesh.process.home import Home
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec
from sandbox.rules.labels import CLEAN, Label
from sandbox.rules.secrets import SecretBinding
from sandbox.rules.sql import SqlLimits
from sandbox.runtimes.wasm.kept import Code, CodePart, KeptCode
from sandbox.worker.guest_sql import GuestSql
from sync.storage.database import Database
from sync.tasks.schema import SCHEMA
from tests.akshi_mesh.features.backups.conftest import Run
from tests.akshi_mesh.features.secrets.world import VALUE, FakeKeyring
from tests.promises import world
from tests.sync.tasks.sample_rows import ONE, ROW

pytestmark = pytest.mark.slow("processes")

AGENT = "def answer(task):\n    return task.text\n"
CONFIG = """\
[[agents]]
name = "clerk"
source = "tasks.py"

[[agents]]
name = "reader"
source = "{elsewhere}"  # a comment stays
"""


@pytest.fixture
def file(tmp_path: Path, run: Run) -> Path:
    """The backup of a node with two agents and an unfinished task."""
    assert run("old", "init") == 0
    home = Home(tmp_path / "old")
    (home.path / "tasks.py").write_text(AGENT)
    elsewhere = tmp_path / "elsewhere" / "reader.py"
    elsewhere.parent.mkdir()
    elsewhere.write_text(AGENT)
    home.config_path.write_text(CONFIG.format(elsewhere=elsewhere))
    (home.databases_path).mkdir(mode=0o700)
    GuestSql(str(home.databases_path / "clerk.db"), limits=SqlLimits()).close()
    for name in ("clerk.db-wal", "clerk.kept"):
        (home.databases_path / name).write_text(name)
    database = Database.open(str(home.database_path), schemas=SCHEMA)
    with database.transaction():
        database.execute(ROW, (ONE,))
    database.close()
    assert run("old", "backup", str(tmp_path / "file")) == 0
    return tmp_path / "file"


def test_restore_recreates_node_and_pauses_unfinished_tasks(
    tmp_path: Path, run: Run, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert b"clerk" not in file.read_bytes()
    assert run("new", "restore", str(file)) == 0
    assert "paused 1 task that may have continued" in capsys.readouterr().err
    old, new = Home(tmp_path / "old"), Home(tmp_path / "new")
    key = Path("security", "node_key.pem")
    assert (new.path / key).read_bytes() == (old.path / key).read_bytes()
    assert not new.token_path.exists()  # a backup must not grant API access
    assert (new.databases_path / "clerk.db-wal").read_text() == "clerk.db-wal"
    assert (new.path / "tasks.py").read_text() == AGENT
    assert (new.path / "programs/reader/reader.py").read_text() == AGENT
    assert 'source = "programs/reader/reader.py"  # a comment stays' in new.config_path.read_text()
    assert run("new", "config", "check") == 0
    database = Database.read_only(str(new.database_path))
    ((held,),) = database.rows("SELECT held FROM tasks_running")
    assert held.startswith("the node was restored, as it was at ")
    assert database.value("SELECT count(*) FROM audit") == 1
    database.close()


@pytest.mark.usefixtures("file")
@pytest.mark.parametrize("is_unfinished", [True, False])
def test_backup_includes_advisories_and_code_of_unfinished_tasks(
    tmp_path: Path, run: Run, is_unfinished: bool
) -> None:
    old, new = Home(tmp_path / "old"), Home(tmp_path / "new")
    code_id = KeptCode(old.code_path).keep(Code("cid", {"wasm": CodePart.of(b"earlier")}))
    cid = CodeStore(old).copy(AgentSpec("a", "", source=str(old.path / "tasks.py"), tier=2)).cid
    old.advisories_path.write_text("a newer list")
    if not is_unfinished:
        database = Database.open(str(old.database_path), schemas=SCHEMA)
        database.execute("DELETE FROM tasks_received")
        database.close()
    assert run("old", "backup", str(tmp_path / "second")) == 0
    assert run("new", "restore", str(tmp_path / "second")) == 0
    assert new.advisories_path.read_text() == "a newer list"
    if is_unfinished:
        assert KeptCode(new.code_path).read(code_id).parts["wasm"].read() == b"earlier"
        assert (CodeStore(new).kept(cid).source / "tasks.py").read_text() == AGENT
    else:
        assert not new.code_path.exists()


@pytest.mark.parametrize("name", ["project", "project/agent.py"])
def test_restored_tier_2_agent_keeps_its_cid(tmp_path: Path, run: Run, name: str) -> None:
    assert run("old", "init") == 0
    granted = tmp_path / "project/patients"
    granted.mkdir(parents=True)
    (granted / "private.csv").write_text("private")
    (tmp_path / "project/agent.py").write_text(AGENT)
    lock_path(tmp_path / name).write_text(str(Lock(python=">=3.10")))
    for file in ("agent.tier2.wheels/a-1-py3-none-any.whl", "agent.tier2.hf/blobs/weights"):
        (tmp_path / "project" / file).parent.mkdir(parents=True)
        (tmp_path / "project" / file).write_text(file)
    (tmp_path / "project/agent.tier2.hf/model").symlink_to("blobs/weights")
    (tmp_path / "old/runtime.toml").write_text(
        f'[[agents]]\nname = "a"\nsource = "{tmp_path / name}"\ntier = 2\n'
        f'capabilities.filesystem = true\nfilesystem.allowed = ["{granted}"]\n'
    )
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    old = ConfigEdit(tmp_path / "old/runtime.toml").check().agent("a")
    new = ConfigEdit(tmp_path / "new/runtime.toml").check().agent("a")
    assert new.source != old.source
    assert file_cid(new) == file_cid(old)


def test_pruning_kept_code_spares_user_folder_named_code(tmp_path: Path, run: Run) -> None:
    assert run("old", "init") == 0
    home = Home(tmp_path / "old")
    (agent := home.path / "code" / "clerk.py").parent.mkdir()
    agent.write_text(AGENT)
    KeptCode(home.code_path).remove_others([])
    assert agent.read_text() == AGENT


def test_backup_does_not_write_into_precreated_file(tmp_path: Path, run: Run) -> None:
    assert run("old", "init") == 0
    theirs = tmp_path / "theirs"
    theirs.touch()
    theirs.chmod(0o666)
    (tmp_path / ".file.part").hardlink_to(theirs)
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert theirs.read_bytes() == b""
    assert (tmp_path / "file").stat().st_mode & 0o777 == 0o600


def test_constantly_changing_database_does_not_spoil_rest_of_backup(
    tmp_path: Path,
    run: Run,
    file: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(live_databases, "ATTEMPTS_MAX", 0)
    assert run("old", "backup", f"{file}2") != 0
    assert " agents stop clerk" in capsys.readouterr().err
    assert run("new", "restore", f"{file}2") == 5
    assert "no database for agent clerk" in capsys.readouterr().err
    assert (tmp_path / "new" / "tasks.py").read_text() == AGENT
    assert not list(Home(tmp_path / "new").databases_path.glob("clerk.*"))


def test_backup_without_a_database_is_not_recorded_for_doctor(
    tmp_path: Path, run: Run, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    marker = manual_backup_path(Home(tmp_path / "old"))
    marker.unlink()  # the complete backup in `file` created it
    monkeypatch.setattr(live_databases, "ATTEMPTS_MAX", 0)
    assert run("old", "backup", f"{file}2") != 0
    assert not marker.exists()


def test_restore_lists_grants_until_they_are_withdrawn(
    tmp_path: Path, run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    old = world.node(tmp_path, "old")
    with world.running(old):
        old.must("grant", "make", str(SigningKey.from_seed(bytes(32)).did), "--allow", "a2a:x")
    for home, hinted in (("new", 1), ("newer", 0)):
        assert run("old" if hinted else "new", "backup", str(tmp_path / f"{home}.akshi")) == 0
        assert run(home, "restore", str(tmp_path / f"{home}.akshi")) == 0
        names = re.findall(r"   (grant:\w+|payments)", capsys.readouterr().err)
        assert len(names) == hinted
        assert run(home, "trust", "confirm", *(f"--except={name}" for name in names)) == 0


def test_restore_withdraws_open_invitations(tmp_path: Path, run: Run) -> None:
    assert run("old", "init") == 0
    database = Database.open(str(Home(tmp_path / "old").database_path), schemas=invite.TABLES)
    with database.transaction():
        for row in ((b"open", None), (b"used", b"bob")):
            database.execute("INSERT INTO invitations VALUES (?, ?, 1, 2, NULL, '', '')", row)
    database.close()
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    database = Database.read_only(str(Home(tmp_path / "new").database_path))
    assert database.rows("SELECT id FROM invitations") == [(b"used",)]
    database.close()


def test_restore_lists_peers_and_clients_by_the_names_that_withdraw_them(
    tmp_path: Path, run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("old", "init") == 0
    bob = str(SigningKey.from_seed(bytes(32)).did)
    assert run("old", "trust", "add", bob, "--name", "bob") == 0
    database = Database.open(str(Home(tmp_path / "old").database_path), schemas=clients.TABLES)
    with database.transaction():
        for row in (("editor", b"1", None), ("ended", b"2", 1)):
            database.execute("INSERT INTO clients VALUES (?, ?, '[]', '[]', NULL, ?, 0, 0)", row)
    database.close()
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    names = re.findall(r"(?:peer|token):\w+", capsys.readouterr().err)
    assert names == ["peer:bob", "token:editor"]
    assert run("new", "trust", "confirm", *(f"--except={name}" for name in names)) == 0
    capsys.readouterr()
    assert run("new", "trust", "list") == run("new", "client", "list") == 0
    assert re.findall("bob|editor|ended", capsys.readouterr().out) == ["ended"]


def test_restored_native_agent_keeps_source_outside_home(tmp_path: Path, run: Run) -> None:
    """The jail refuses to run a program from inside the home."""
    assert run("old", "init") == 0
    (tmp_path / "clerk").mkdir()
    (tmp_path / "clerk" / "agent.py").write_text(AGENT)
    agent = 'name = "clerk"\nsource = "../clerk"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
    Home(tmp_path / "old").config_path.write_text(f"[[agents]]\n{agent}")
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    new = Home(tmp_path / "new")
    assert f'source = "{tmp_path / "clerk"}"' in new.config_path.read_text()
    assert (new.path / "programs/clerk/clerk/agent.py").read_text() == AGENT


def test_a_backup_leaves_out_folders_that_nest_too_deep(
    tmp_path: Path, run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    """Otherwise, one agent with a thousand levels would make every backup fail."""
    assert run("old", "init") == 0
    tmp_path.joinpath("clerk", *["d"] * 130).mkdir(parents=True)
    agent = 'name = "clerk"\nsource = "../clerk"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
    Home(tmp_path / "old").config_path.write_text(f"[[agents]]\n{agent}")
    assert run("old", "backup", str(tmp_path / "file")) == 5
    assert (
        "programs/clerk/clerk: skipped files that are nested too deeply" in capsys.readouterr().err
    )


def test_backup_includes_symlinked_and_hardlinked_agents(tmp_path: Path, run: Run) -> None:
    """Linked files must not be skipped silently."""
    assert run("old", "init") == 0
    home, first = Home(tmp_path / "old"), tmp_path / ".first.py"
    first.write_text(AGENT)
    (home.path / "linked.py").symlink_to(first)
    (home.path / "twin.py").hardlink_to(first)
    sources = {"a": "linked.py", "b": "twin.py"}
    text = "".join(
        f'[[agents]]\rname = "{key}"\rsource = "{source}"\r' for key, source in sources.items()
    )
    home.config_path.write_text(f"{text}\x1a")  # line and file endings of old editors
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    assert [(tmp_path / "new" / path).read_text() for path in sources.values()] == [AGENT, AGENT]


def test_restored_secrets_open_without_original_keyring(
    tmp_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run("old", "init") == 0
    ring = FakeKeyring()
    monkeypatch.setattr(known, "system_keyring", lambda: ring)
    bound = (SecretBinding.parse("token", "https://api.example.com"),)
    vault = Vault.open(known.key_source(Home(tmp_path / "old")))
    vault.put("token", bound, VALUE, now_ms=5)
    assert vault.kind is KeyKind.KEYRING
    assert run("old", "backup", str(tmp_path / "file")) == 0
    monkeypatch.setattr(known, "system_keyring", lambda: None)
    assert run("new", "restore", str(tmp_path / "file")) == 0
    restored = Vault.open(known.key_source(Home(tmp_path / "new")))
    assert restored.entry("token").value == VALUE
    assert restored.kind is KeyKind.FILE


def test_restore_refuses_to_overwrite_existing_node(tmp_path: Path, run: Run, file: Path) -> None:
    before = {path: path.read_bytes() for path in (tmp_path / "old").rglob("*") if path.is_file()}
    assert run("old", "restore", str(file)) == 3
    assert before == {path: path.read_bytes() for path in before}


def test_restore_refuses_while_original_node_is_running(
    tmp_path: Path, run: Run, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Home(tmp_path / "old").lock("node"):
        assert run("new", "restore", str(file)) == 3
    told = capsys.readouterr().err
    assert f"the original node is still running at {tmp_path / 'old'}" in told
    assert f"akshi-node stop --home {tmp_path / 'old'}\n" in told
    assert run("old", "stop") == 0
    assert not Home(tmp_path / "new").exists


def test_killed_restore_leaves_no_node_and_can_be_repeated(
    tmp_path: Path, run: Run, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, renamed = Home(tmp_path / "new"), Path.rename
    monkeypatch.setattr(shutil, "rmtree", lambda *_, **__: None)  # nothing cleans up after a kill
    steps = 0

    def rename(path: Path, target: Path) -> Path:
        nonlocal steps
        if not steps:
            raise KeyboardInterrupt
        steps -= 1
        return renamed(path, target)

    last_before_the_key = home.path / "tasks.py"
    kills = 0
    while not last_before_the_key.exists():
        steps = kills
        with monkeypatch.context() as killed:
            killed.setattr(Path, "rename", rename)
            assert run("new", "restore", str(file)) == 130
        assert not home.exists
        assert run("new", "init") == 2  # otherwise a new key would inherit the old node's tasks
        kills += 1
    assert run("new", "restore", str(file)) == 0


@pytest.mark.parametrize("harm", ["changed", "cut", "swapped", "other", "empty"])
def test_corrupt_backup_creates_no_node(tmp_path: Path, run: Run, harm: str) -> None:
    assert run("old", "init") == 0
    (tmp_path / "old" / "runtime.toml").write_text("# " + "".join(map(chr, range(33, 126))) * 9)
    databases = Home(tmp_path / "old").databases_path
    databases.mkdir(mode=0o700)
    (databases / "noise.kept").write_bytes(
        backup_file.secrets.token_bytes(4 * encryption.CHUNK_BYTES)
    )
    file = tmp_path / "file"
    assert run("old", "backup", str(file)) == 0
    data = file.read_bytes()
    size = encryption.CHUNK_BYTES + 17
    start = len(backup_file.MAGIC) + backup_file.SALT_BYTES + 24
    parts = [data[at : at + size] for at in range(start, len(data), size)]
    assert len(parts) > 3
    if harm == "changed":
        parts[-1] = parts[-1][:-1] + bytes([parts[-1][-1] ^ 1])
    elif harm == "cut":
        del parts[-1]
    elif harm == "swapped":
        parts[1], parts[2] = parts[2], parts[1]
    elif harm == "other":
        (tmp_path / "passphrase").write_text("battery staple")
    file.write_bytes(data[:start] + b"".join(parts) if harm != "empty" else b"")
    assert run("new", "restore", str(file)) == 2
    assert not Home(tmp_path / "new").exists


@pytest.mark.parametrize("kind", ["above", "absolute", "link"])
def test_restore_rejects_archive_entries_outside_home(tmp_path: Path, kind: str) -> None:
    member = tarfile.TarInfo({"above": "../up", "absolute": f"{tmp_path}/up", "link": "l"}[kind])
    if kind == "link":
        member.type, member.linkname = tarfile.SYMTYPE, str(tmp_path)
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(member)
    packed.seek(0)
    with pytest.raises(UsageError, match="unsafe archive entry"):
        pieces.unpack(pieces.read_tar(packed, "file"), tmp_path / "staged", "file")
    assert not (tmp_path / "up").exists()


def test_restore_lists_an_approving_device(tmp_path, run, capsys):
    laptop = str(SigningKey.from_seed(bytes(32)).did)
    assert run("old", "init") == 0
    assert run("old", "trust", "add", laptop, "--name", "laptop", "--approves") == 0
    assert run("old", "backup", str(tmp_path / "file")) == 0
    assert run("new", "restore", str(tmp_path / "file")) == 0
    assert "approves:laptop" in capsys.readouterr().err


@pytest.mark.usefixtures("file")
def test_backup_includes_label_added_while_database_was_copied(tmp_path, run, monkeypatch):
    def labels(home, written=None):
        path = str(Home(tmp_path / home).database_path)
        with closing(Database.open(path, schemas=())) as database:
            if written is not None:
                LabelStore(database).mark("clerk", "database", written)
            return LabelStore(database).of_stores("clerk")

    def copied(*arguments):
        labels("old", read)
        return copy(*arguments)

    read, copy = Label.unknown("files:/notes"), snapshot.copy_database
    of_agent_called_node = Home(tmp_path / "old").databases_path / "node.db"
    GuestSql(str(of_agent_called_node), limits=SqlLimits()).close()
    labels("old", CLEAN)
    monkeypatch.setattr(snapshot, "copy_database", copied)
    assert run("old", "backup", str(tmp_path / "second")) == 0
    assert run("new", "restore", str(tmp_path / "second")) == 0
    assert labels("new") == {"database": read}


def test_agents_in_inline_tables_are_restored_with_their_files(tmp_path: Path, run: Run) -> None:
    assert run("old", "init") == 0
    source = tmp_path / "a.py"
    source.write_text(AGENT)
    text = f'agents = [{{ name = "a", source = "{source}" }}] # mine\n'
    Home(tmp_path / "old").config_path.write_text(text)
    assert run("old", "backup", str(tmp_path / "file")) == 0
    source.unlink()
    assert run("new", "restore", str(tmp_path / "file")) == 0
    restored = Home(tmp_path / "new").config_path.read_text()
    assert restored == text.replace(str(source), "programs/a/a.py")
    assert run("new", "config", "check") == 0
