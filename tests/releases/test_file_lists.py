"""Release 0.11 does not say which entries it has removed, and files still cross both ways."""

import sys

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("processes")


def test_files_cross_a_link_with_release_0_11(tmp_path):
    old, new = (record.new_node(tmp_path / name, "0d406cc91") for name in ("old", "new"))
    new.python = sys.executable
    for node, peer in ((old, new), (new, old)):
        node.command(
            "trust", "add", peer.did, "--name", peer.home.name, "--allow", "journal:photos"
        )

    def is_complete(node):
        stored = sorted(path.read_bytes() for path in node.home.glob("entry-files/*-*"))
        return stored == [b"new", b"old"] and "up to date" in node.command("peers")

    with old.running(*LISTEN), new.running(*dialing(old)):
        for node in (old, new):
            photo = tmp_path / f"{node.home.name}.jpg"
            photo.write_text(node.home.name)
            node.command("journal", "append", "photos", "roof", "--file", str(photo))
        wait_for(lambda: is_complete(old) and is_complete(new))
