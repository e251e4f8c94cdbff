"""Entries with files cross a hub of release 0.9, and `status` says why their files do not."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.client import File, FileNotAvailable, connect
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("releases")


def test_status_names_the_hub_that_files_cannot_cross(tmp_path):
    ann, bob = (record.new_node(tmp_path / name) for name in ("ann", "bob"))
    hub = record.new_node(tmp_path / "hub", "0007e003")
    with hub.running(*LISTEN), ann.running(*LISTEN), bob.running(*LISTEN):
        for node in (ann, bob):
            line = hub.command("invite", "--name", node.home.name, "--allow", "journal:photos")
            node.command("join", "--name", "hub", typed=line)
        bob.command("trust", "add", ann.did, "--allow", "journal:photos")
        with connect(home=ann.home) as writer, connect(home=bob.home) as reader:
            entry = writer.append("photos", "roof", files=[File(b"photo")])
            wait_for(lambda: bob.texts("photos") == ["roof"])
            with pytest.raises(FileNotAvailable):
                reader.open(entry, wait_s=0)
            with pytest.raises(Denied, match=r"0\.9"):
                writer.wait_synced(entry, "hub")
            assert writer.wait_synced(entry, "hub", wait_s=60, files=False)
        for node in (ann, bob):
            (warning,) = (line for line in node.post("status")["warnings"] if "files of" in line)
            assert "hub" in warning
            assert "0.9" in warning
