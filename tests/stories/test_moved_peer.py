"""A server is restored on another machine, and its peers' hints bring their journals back."""

import shlex

import pytest

from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world
from tests.stories.notes_journal import append, wait_same

pytestmark = pytest.mark.slow("extended")


def invite(server, node):
    line = server.must("invite", "--name", node.name, "--allow", "journal:notes").out
    assert node.join(line, "--name", server.name).code == 0


def remedy(node, peer, cause):
    node.start(listen="off")  # a restart skips the backoff before the next dial
    world.wait_until(lambda: node.peer(peer.did)["cause"] == cause, f"the cause {cause!r}")
    return node.peer(peer.did)["remedy"]


def commands(hint):
    return [shlex.split(part.partition(";")[0]) for part in hint.split("akshi-node ")[1:]]


@pytest.mark.parametrize("joined_as", ["peer", "device", "first device"])
def test_laptop_that_joined_since_the_backup_follows_its_hints(joined_as, monkeypatch):
    with world.directory() as directory:
        passphrase = directory / "passphrase"
        passphrase.write_text("correct horse battery staple")
        passphrase.chmod(0o600)
        monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
        server, laptop = (world.node(directory, name) for name in ("server", "laptop"))
        with world.running(server, laptop):
            laptop.start(listen="off")  # so the server cannot tell it the new address
            if joined_as == "device":
                server.must("devices", "add", "unused", "--own-name", "server")
            if joined_as != "peer":
                server.must("journal", "share", "notes", "--devices")
            append(server, 1, prefix="before")
            server.must("backup", str(directory / "backup"))
            (invite if joined_as == "peer" else add_device)(server, laptop)
            append(server, 1, prefix="after")
            wait_same(2, server, laptop)
            append(laptop, 1)
            wait_same(3, server, laptop)

            server.process.stop()
            server.home.rename(directory / "old")
            server.must("restore", str(directory / "backup"), "--keep-access", "--yes")
            server.start()

            moved = commands(remedy(laptop, server, "refused"))
            assert moved == [["trust", "add", "NAME", "--address", "HOST:PORT"]]
            assert "akshi-node run" not in laptop.peer(server.did)["hint"]
            logged = laptop.wait_event("link.unreached", why=laptop.peer(server.did)["why"])
            assert "akshi-node run" not in logged["hint"]
            laptop.must("trust", "add", "server", "--address", server.address)

            hint = remedy(laptop, server, "unanswered")
            trust, *others = commands(hint.partition("restored")[2].partition("moved")[0])
            server.must(*trust)
            laptop.start(listen="off")
            for command in others:
                server.must(*command)
            append(server, 1, prefix="restored")
            append(laptop, 1, prefix="waiting")
            wait_same(5, server, laptop)


def test_hint_keeps_a_reader_a_reader_and_omits_unaccepted_journals():
    with world.directory() as directory:
        server, laptop = (world.node(directory, name) for name in ("server", "laptop"))
        with world.running(server, laptop):
            server.trust(laptop, "reader:notes", address=False)
            laptop.trust(server, "journal:notes", "journal:private")
            append(server, 1)
            wait_same(1, server, laptop)
            world.wait_until(lambda: laptop.peer(server.did)["compared_ms"], "comparison")
            server.must("trust", "remove", "laptop")
            trust, _ = commands(remedy(laptop, server, "unanswered"))
            assert trust == ["trust", "add", laptop.did, "--allow", "reader:notes"]
