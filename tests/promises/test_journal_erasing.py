"""An erased entry leaves the files of every node, and only its author can cause that."""

import shutil

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.journal import operations
from tests.promises import world
from tests.promises.journal_erasing import (
    files_with,
    new_secret,
    states,
    texts,
    wait_purged,
    wait_texts,
    write,
)

pytestmark = pytest.mark.slow("processes")

COUNTER = """
import akshi

def answer(task):
    return str(len(akshi.journal.open("notes").read()[0]))
"""


@pytest.fixture
def parent():
    with world.directory() as directory:
        yield directory


def link(dialer, listener, *rights):
    listener.trust(dialer, "journal:notes", address=False)
    dialer.trust(listener, "journal:notes", *rights)
    dialer.wait_linked(listener)


def test_entry_leaves_a_direct_an_offline_and_a_relayed_peer_and_skips_a_late_one(parent):
    nodes = [world.node(parent, name) for name in ("ada", "bob", "off", "far", "late")]
    ada, bob, off, far, late = nodes
    secret = new_secret()
    with world.running(*nodes):
        link(bob, ada)
        link(off, ada)
        link(far, bob, "writers:notes")
        _, entry_id, _ = write(ada, "notes", "before", secret, "after")
        for node in (ada, bob, off, far):
            wait_texts(node, "notes", ["before", secret, "after"])
            node.wait_indexed("notes")
            assert any(name.startswith("search") for name in files_with(node, secret))
        (parent / "counter.py").write_text(COUNTER)
        bob.must(
            "agents", "add", str(parent / "counter.py"), "--no-trial", "--cap", "journal:notes"
        )
        assert bob.must("task", "send", "self/counter", "count").out == "3\n"
        off.process.stop()
        world.wait_until(lambda: not ada.is_linked(off.did), "closed link")

        assert "off: offline" in ada.must("journal", "erase", "notes", entry_id, "--yes").out
        off.start()
        link(late, far, "writers:notes")
        for node in nodes:
            wait_texts(node, "notes", ["before", "after"])
            wait_purged(node, secret, entry_id)
            assert "1 entry was erased" in node.must("journal", "read", "notes").err
            node.must("journal", "verify", "notes")
        assert bob.must("task", "send", "self/counter", "count").out == "2\n"
        confirmed = {"bob": "confirmed", "off": "confirmed"}
        world.wait_until(lambda: states(ada, "notes", entry_id) == confirmed, "confirmations")
        assert "off: confirmed" in ada.must("journal", "erase", "notes", entry_id).out
        late.trust(ada, address=False)
        ada.trust(late, "journal:notes")
        world.wait_until(lambda: states(ada, "notes", entry_id)["late"] == "unshared", "link")


def test_restored_peer_and_author_erase_the_entry_again(parent, monkeypatch):
    (parent / "passphrase").write_text("correct horse battery staple")
    (parent / "passphrase").chmod(0o600)
    ada, bob = (world.node(parent, name) for name in ("ada", "bob"))
    secret = new_secret()

    def with_passphrase(node, *words):
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(parent / "passphrase"))
            node.must(*words)

    def restore(node, file):
        node.process.stop()
        shutil.rmtree(node.home)
        with_passphrase(node, "restore", str(parent / file), "--keep-access")

    with world.running(ada, bob):
        link(bob, ada)
        ada.trust(bob)
        entry_id, _ = write(ada, "notes", secret, "kept")
        for node in (ada, bob):
            wait_texts(node, "notes", [secret, "kept"])
            with_passphrase(node, "backup", str(parent / f"{node.name}.old"))
        ada.process.client.erase("notes", entry_id)
        wait_texts(bob, "notes", ["kept"])
        for node in (bob, ada):
            address = node.address.removeprefix("tcp://")
            restore(node, f"{node.name}.old")
            assert files_with(node, secret)
            node.start(listen=address)
            wait_texts(node, "notes", ["kept"])
            wait_purged(node, secret, entry_id)
        with_passphrase(ada, "backup", str(parent / "ada.new"))
        restore(ada, "ada.new")
        assert not files_with(ada, secret)
        ada.must("fsck")


def test_other_writer_erases_only_its_own_copy_and_no_refetch_or_repair_brings_it_back(parent):
    ada, bob = (world.node(parent, name) for name in ("ada", "bob"))
    secret = new_secret()
    with world.running(ada, bob):
        link(bob, ada)
        entry_id, _ = write(ada, "notes", secret, "kept")
        wait_texts(bob, "notes", [secret, "kept"])
        assert "only here" in bob.type("journal", "erase", "notes", entry_id).err
        assert "no journal 'note'" in bob.type("journal", "erase", "note", entry_id).err
        assert "journal erase" in bob.type("journal", "delete", "notes", entry_id).err
        assert "peers keep 1 entry" in bob.must("journal", "erase", "notes", entry_id, "--yes").err
        write(bob, "notes", "later")
        wait_texts(ada, "notes", [secret, "kept", "later"])

        bob.process.stop()
        bob.must("fsck", "--repair")
        bob.start()
        bob.wait_linked(ada)
        bob.must("journal", "remove", "notes", "--yes")
        bob.must("journal", "refetch", "notes")
        wait_texts(bob, "notes", ["kept", "later"])
        assert not files_with(bob, secret)
        bob.must("journal", "verify")


def test_relay_that_sends_a_bare_hash_only_delays_the_entry(parent):
    ada, relay, far = (world.node(parent, name) for name in ("ada", "relay", "far"))
    with world.running(ada, relay, far):
        link(relay, ada)
        _, entry_id, _ = write(ada, "notes", "before", "censored", "after")
        wait_texts(relay, "notes", ["before", "censored", "after"])
        relay.process.client.erase("notes", entry_id)  # leaves a hash without a signed erasure
        link(far, relay, "writers:notes")
        wait_texts(far, "notes", ["before", "after"])
        notes = far.must("journal", "read", "notes").err
        assert "not here" in notes
        assert "erased" not in notes
        link(far, ada)
        wait_texts(far, "notes", ["before", "censored", "after"])


def test_author_erases_by_place_and_the_peer_approves_what_exceeds_the_daily_limit(parent):
    ada, bob = (world.node(parent, name) for name in ("ada", "bob"))
    numbers = list(map(str, range(104)))
    with world.running(ada, bob):
        link(bob, ada)
        ids = write(ada, "notes", *numbers)
        wait_texts(bob, "notes", numbers)
        ada.must("journal", "remove", "notes", "--yes")
        assert "`place`" in ada.type("journal", "erase", "notes", ids[0], "--yes").err
        read = bob.must("journal", "read", "notes", "--all", "--json")
        places = [entry["place"] for entry in read.objects[:-1]]
        ada.must("journal", "erase", "notes", *places, "--yes")
        world.wait_until(lambda: states(ada, "notes", *places) == {"bob": "deferred"}, "answer")
        status = bob.must("status")
        assert "journal erase notes --from ada" in status.out + status.err

        assert bob.type("journal", "erase", "notes", "--from", "ada").code == 3
        with pytest.raises(BadRequest, match="more erasures"):
            bob.process.client.call(operations.approve_erasures, "notes", "ada", 2)
        assert len(texts(bob, "notes")) == 4
        approved = bob.must("journal", "erase", "notes", "--from", "ada", "--yes")
        assert approved.out == "notes: 3 entries erased\n"
        assert texts(bob, "notes") == ["103"]
        world.wait_until(lambda: states(ada, "notes", *places) == {"bob": "confirmed"}, "answer")


def test_removed_device_erases_nothing_through_a_peer_that_still_trusts_it(parent):
    desk, stolen, friend = (world.node(parent, name) for name in ("desk", "stolen", "friend"))
    with world.running(desk, stolen, friend):
        line = desk.must("devices", "add", "stolen", "--own-name", "desk").out
        assert stolen.join(line, "--accept").code == 0
        link(stolen, friend)
        link(desk, friend, "writers:notes")
        (entry_id,) = write(stolen, "notes", "history")
        wait_texts(desk, "notes", ["history"])
        desk.must("trust", "remove", "stolen")
        stolen.process.client.erase("notes", entry_id)
        wait_texts(friend, "notes", [])
        write(friend, "notes", "later")
        wait_texts(desk, "notes", ["history", "later"])
        assert desk.type("journal", "erase", "notes", "--from", stolen.did, "--yes").code != 0
        assert texts(desk, "notes") == ["history", "later"]


def test_erasure_waits_for_the_owner_after_all_writers_ends_and_former_peers_are_listed(parent):
    ada, relay, far = (world.node(parent, name) for name in ("ada", "relay", "far"))
    secret = new_secret()
    with world.running(ada, relay, far):
        link(ada, relay)
        link(far, relay, "writers:notes")
        entry_id, other_id = write(ada, "notes", secret, "kept")
        wait_texts(far, "notes", [secret, "kept"])
        far.must("trust", "remove", "relay", "--right", "writers:notes")
        report = ada.process.client.erase("notes", entry_id)
        command = f"journal erase notes --from {ada.did}"
        world.wait_until(lambda: command in far.must("peers").out, "the waiting erasure")
        assert "up to date" not in far.must("peers").out
        assert command in far.must("status").out
        assert texts(far, "notes") == [secret, "kept"]
        far.must(*command.split(), "--yes")
        wait_purged(far, secret, entry_id)
        assert far.must("peers", "--json").objects[0]["gaps"] == []

        assert not report.former_peers
        ada.trust(far, address=False)  # a peer that never had the journal
        ada.must("journal", "unshare", "notes", "--with", "relay")
        ada.start()
        erased = ada.must("journal", "erase", "notes", other_id, "--yes", "--json")
        assert (erased.objects[0]["peers"], erased.objects[0]["former_peers"]) == ([], ["relay"])
        assert "relay" in erased.err
