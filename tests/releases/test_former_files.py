"""The files that release 0.10 has stranded are reported after the upgrade, and return."""

import shlex
import sys

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("processes")

GAP = "synced with gaps; this node lacks 1 file of 'photos' that no peer lists"


def stored(node):
    return [path.read_bytes() for path in node.home.glob("entry-files/*-*")]


def test_former_writers_file_is_a_gap_until_its_holder_is_upgraded(tmp_path):
    names = ("server", "desktop", "laptop")
    server, desktop, laptop = (record.new_node(tmp_path / name, "57baee13") for name in names)
    for node, peers in (
        (server, (desktop, laptop)),
        (desktop, (server, laptop)),
        (laptop, (desktop,)),
    ):
        for peer in peers:
            node.command(
                "trust", "add", peer.did, "--name", peer.home.name, "--allow", "journal:photos"
            )
    photo = tmp_path / "roof.jpg"
    photo.write_bytes(b"roof")

    with desktop.running(*LISTEN):
        with server.running(*dialing(desktop)), laptop.running(*dialing(desktop)):
            laptop.command("journal", "append", "photos", "roof", "--file", str(photo))
            wait_for(lambda: stored(server) == stored(desktop) == [b"roof"])
            for node in (server, desktop):
                node.command("trust", "remove", "laptop")
        next(server.home.glob("entry-files/*-*")).unlink()
        server.python = sys.executable
        with server.running(*dialing(desktop)):
            wait_for(lambda: GAP in server.command("peers"))
            (gap,) = server.post("peers")[0]["gaps"]
            assert (gap["kind"], gap["journal"]) == ("files", "photos")
            assert "journal acknowledge photos" in server.run("doctor").stderr
            command = shlex.split(gap["hint"].rpartition("akshi-node ")[2])
            assert "1 missing file" in server.command(*command)
            assert "journal acknowledge photos" not in server.run("doctor").stderr
            assert f"{GAP} (acknowledged)" in server.command("peers")

            photo.write_bytes(b"new")  # other files still cross the link to release 0.10
            for node in (server, desktop):
                node.command("journal", "append", "photos", "new", "--file", str(photo))
            wait_for(lambda: stored(server).count(b"new") == stored(desktop).count(b"new") == 2)

    desktop.python = sys.executable
    with desktop.running(*LISTEN), server.running(*dialing(desktop)):
        wait_for(lambda: b"roof" in stored(server))
        wait_for(lambda: "up to date" in server.command("peers"))
