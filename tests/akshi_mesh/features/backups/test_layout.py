"""A copy in the owner's folder can be carried away alone, or says which other copy it needs."""

import shutil
from pathlib import Path

import pytest

from tests.akshi_mesh.features.backups.device_pair import turn_on
from tests.akshi_mesh.features.devices.world import recovery_code
from tests.promises import world

pytestmark = [pytest.mark.slow("processes"), pytest.mark.usefixtures("forked_packer")]


def new_difference(node):
    for _ in range(5):
        node.must("journal", "append", "notes", "more")
        node.must("backup", "--now")
        newest = node.must("backup", "--list", "--json").objects[0]
        if Path(newest["path"], "difference").exists():
            return newest
    pytest.fail("the node made only full copies")


def test_copies_stand_alone_until_the_owner_lets_them_share_parts(directory):
    node = world.node(directory, "server")
    to = ("--to", str(directory / "usb"))

    def restores_alone(copy):
        shutil.rmtree(directory / "carried", ignore_errors=True)
        carried = shutil.copytree(copy["path"], directory / "carried")
        return node.type("restore", str(carried), "--check", stdin=code).code == 0

    with world.running(node):
        assert node.type("backup", "--list", "--share-parts").code == 2
        assert node.type("backup", "--automatic", "--yes", "--share-parts").code == 2
        code = recovery_code(turn_on(node, b"", *to)).encode()
        copy = new_difference(node)
        assert restores_alone(copy)
        assert copy["needs"] is None

        turn_on(node, code, "--share-parts")
        assert "--no-share-parts" in turn_on(node, code, *to).err
        copy = new_difference(node)
        assert not restores_alone(copy)
        assert Path(copy["needs"], "full").exists()
        assert f"needs {Path(copy['needs']).name}" in node.must("backup", "--list").out

        turn_on(node, code, "--no-share-parts")
        assert restores_alone(copy)
        assert restores_alone(new_difference(node))
