"""Files return after a restore: from the backup, or else from a peer."""

import shutil
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.config.load import load_config
from akshi_mesh.features.files.checks import files_to_back_up
from akshi_mesh.features.files.copies import StoredCopies
from akshi_mesh.features.node import salvage
from akshi_mesh.program.hook_providers import home_hooks
from identity.keys import Did
from sync import support
from sync.errors import DatabaseDamaged
from tests.akshi_mesh.features.files.stores import (
    Filer,
    attach,
    paths_with,
    read_back,
)
from tests.promises import world
from tests.sync.journal_mesh import Mesh

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize(
    ("right", "mode", "is_copy"),
    [
        ("journal:notes", 3, True),
        ("journal:notes", 1, False),
        ("journal:notes", 2, False),
        ("journal:other", 3, False),
        (None, 3, False),
    ],
)
async def test_only_a_trusted_peer_that_keeps_everything_is_a_copy(tmp_path, right, mode, is_copy):
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    await Filer(mesh, ann, tmp_path / "files").attach(b"roof")
    ann.database.execute(support.SCHEMA)
    ann.database.execute("INSERT INTO journal_file_holders VALUES (1, ?)", (bob.id,))
    ann.database.execute("INSERT INTO journal_file_peers VALUES (?, 'notes', ?)", (bob.id, mode))
    node = world.node(tmp_path, "ann")
    if right:
        await trio.to_thread.run_sync(node.must, "trust", "add", str(Did(bob.id)), "--allow", right)
    given = (node.process.home, load_config(None, home=node.home), ann.database)
    assert len(StoredCopies(home_hooks(), *given).of_held_files()) == (1 if is_copy else 0)
    assert len(files_to_back_up(ann.database, tmp_path / "files")) == 1


def test_files_return_after_a_restore_and_after_fsck(tmp_path, monkeypatch):
    def with_passphrase(command, name, *words):
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(tmp_path / "passphrase"))
            done = ada.type(command, str(tmp_path / name), *words)
        assert done.code == 0, done.err
        assert ("--no-files" in done.err) == (name == "bare")
        return (tmp_path / name).read_bytes().partition(b"\n")[0]

    (tmp_path / "passphrase").write_text("correct horse battery staple")
    (tmp_path / "passphrase").chmod(0o600)
    with world.directory() as parent:
        ada, bob = (world.node(parent, name) for name in ("ada", "bob"))
        with world.running(ada, bob):
            bob.trust(ada, "journal:shared", address=False)
            ada.trust(bob, "journal:shared")
            shared = attach(ada, "shared", b"shared")
            assert ada.process.client.wait_synced(shared, peer="bob", wait_s=60)
            assert with_passphrase("backup", "bare", "--no-files") == b"akshi backup 2"
            assert with_passphrase("backup", "plain") == b"akshi backup 3"
            assert with_passphrase("backup", "all", "--files") == b"akshi backup 3"
            ada.process.stop()
            shutil.rmtree(ada.home)
            with_passphrase("restore", "plain", "--keep-access")
            assert paths_with(ada, b"shared")
            shutil.rmtree(ada.home)
            with_passphrase("restore", "bare", "--check")
            with_passphrase("restore", "bare", "--keep-access")
            assert not paths_with(ada, b"shared")
            ada.must("fsck")
            ada.start()
            world.wait_until(lambda: paths_with(ada, b"shared"), "the fetch")
            assert read_back(ada, shared) == b"shared"

            for node in (ada, bob):
                paths_with(node, b"shared")[0].write_bytes(b"rotten")
                assert node.type("fsck", "--hashes").code != 0
                world.wait_until(lambda node=node: paths_with(node, b"shared"), "the second fetch")
                assert read_back(node, shared) == b"shared"
                assert not paths_with(node, b"rotten")


def test_backup_right_after_a_repair_has_the_files(tmp_path, monkeypatch):
    (tmp_path / "passphrase").write_text("correct horse battery staple")
    (tmp_path / "passphrase").chmod(0o600)
    with world.directory() as parent:
        ada = world.node(parent, "ada")
        with world.running(ada):
            attach(ada, "notes", b"roof")
        with world.running(ada):  # the start moves that file out of `incoming`
            attach(ada, "notes", b"wall")
        damage = DatabaseDamaged("node.db", "its content is corrupt")
        monkeypatch.setattr(salvage, "_copy_whole", Mock(side_effect=damage))
        salvage.salvage(home_hooks(), ada.process.home.database_path, network="akshi", now_ms=1)
        checked = ada.must("fsck").out
        monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(tmp_path / "passphrase"))
        ada.must("backup", str(tmp_path / "backup"))
        shutil.rmtree(ada.home)
        ada.must("restore", str(tmp_path / "backup"), "--keep-access")
        assert paths_with(ada, b"roof")
        assert paths_with(ada, b"wall")
        assert "2 of 2 sizes match" in checked
        assert "neither here" not in checked
