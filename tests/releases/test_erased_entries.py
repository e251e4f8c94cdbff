"""A home of release 0.8 that missed erasures catches up when it is upgraded."""

import sys

import pytest

from tests.promises.journal_erasing import files_with, new_secret
from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("releases_extended")


def test_upgraded_peer_erases_the_entry_and_fills_its_gap(tmp_path):
    ada = record.new_node(tmp_path / "ada", "0d406cc91")  # the last release that links with 0.8
    old = record.new_node(tmp_path / "old", "68c61b45")
    ada.command("trust", "add", old.did, "--name", "old", "--allow", "journal:notes")
    old.command("trust", "add", ada.did, "--allow", "journal:notes")
    secret = new_secret()

    def erase(entry_id):
        return ada.command("journal", "erase", "notes", entry_id, "--yes")

    with ada.running(*LISTEN):
        entry = ada.post("journal_append", journal="notes", text=secret)
        with old.running(*record.dialling(ada)):
            wait_for(lambda: old.texts("notes") == [secret])
            assert "old: unsupported" in erase(entry["id"])
        batch = ada.post("journal_append_batch", journal="notes", texts=["gap", "unseen", "next"])
        assert "old: unsupported" in erase(batch["ids"][1])
        with old.running(*record.dialling(ada)):
            append(ada, "notes", "later")
            wait_for(lambda: old.texts("notes") == [secret, "next", "later"])

    ada.python = old.python = sys.executable
    with ada.running(*LISTEN):
        with old.running(*record.dialling(ada)):
            wait_for(lambda: old.texts("notes") == ["gap", "next", "later"])
            wait_for(lambda: not files_with(old, secret))
            wait_for(lambda: "old: confirmed" in erase(entry["id"]))
            wait_for(lambda: "up to date" in ada.command("peers"))
            old.command("journal", "verify")
