"""Which files a real node gets for the entries that it already stores."""

from contextlib import closing

import pytest

from akshi_mesh.client import FileNotAvailable, connect
from akshi_mesh.features.journal import operations as journal
from identity.keys import Did
from sync.journal.content import FILES_MARK, EntryFile, text_with_files
from sync.journal.entry import Entry, time_at
from sync.journal.tables.pending import PendingEntries
from sync.storage.database import Database
from tests.akshi_mesh.features.files.stores import attach, paths_with, read_back
from tests.promises import world
from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("processes")


def test_entry_that_names_a_private_hash_gets_nothing():
    with world.directory() as parent:
        ada, bob = (world.node(parent, name) for name in ("ada", "bob"))
        with world.running(ada, bob):
            private = attach(ada, "private", b"salaries")
            bob.process.stop()
            text = text_with_files("", [EntryFile(**private["files"][0])])
            copy = Entry(
                time_at(private["at_ms"]), bytes.fromhex(private["id"]), FILES_MARK, "", text
            )
            with closing(Database.open(str(bob.home / "node.db"), schemas=())) as database:
                PendingEntries(database).append("shared", Did.parse(bob.did).public_key, copy)
            bob.start()
            ada.trust(bob, "journal:shared", address=False)
            bob.trust(ada, "journal:shared")
            honest = attach(bob, "shared", b"honest")
            assert bob.process.client.wait_synced(honest, peer="ada", wait_s=60)
            assert read_back(ada, honest) == b"honest"
            copied, _ = ada.process.client.call(journal.read, "shared")["entries"]
            assert copied["files"] == private["files"]
            for node in (ada, bob):
                with pytest.raises(FileNotAvailable):
                    read_back(node, copied, wait_s=0.5)
            assert not paths_with(bob, b"salaries")


@pytest.mark.job("night")
def test_upgraded_node_fetches_the_files_of_its_entries():
    with world.directory() as parent:
        ada = world.node(parent, "ada")
        old = Node(parent / "old", python_of("0007e003"))
        old.command("init")
        current = ada.process.command
        ada.process.command = (str(python_of("0d406cc91")), "-P", "-m", "akshi_mesh")
        with world.running(ada):
            entry = attach(ada, "notes", b"roof")
            allow = ("--allow", "journal:notes")
            with old.running("--listen", "127.0.0.1:0"):
                ada.must("trust", "add", old.post("status")["did"], *allow)
                old.command("trust", "add", ada.did, "--address", ada.address, *allow)
                wait_for(lambda: "sha256" in old.run("journal", "read", "notes").stdout)
            address = ada.address
            ada.process.stop()
            ada.process.command = current
            ada.start(listen=address)
            with Node(old.home).running("--listen", "127.0.0.1:0"), connect(home=old.home) as new:
                wait_for(lambda: list(old.home.glob("entry-files/*-*")))
                with new.open(entry) as file:
                    assert file.read() == b"roof"
