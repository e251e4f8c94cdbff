"""The files that release 0.10 has stranded return after the upgrade."""

import sys

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("processes")


def stored(node):
    return [path.read_bytes() for path in node.home.glob("entry-files/*-*")]


def test_former_writers_file_returns_from_its_upgraded_holder(tmp_path):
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

    server.python = desktop.python = sys.executable
    with desktop.running(*LISTEN), server.running(*dialing(desktop)):
        wait_for(lambda: b"roof" in stored(server))
        wait_for(lambda: "up to date" in server.command("peers"))
