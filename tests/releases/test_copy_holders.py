"""Sealed copies between this release and the previous one, and in a folder of release 0.8."""

import json
import re
from pathlib import Path

import pytest

from tests.releases.nodes import PREVIOUS, Node, wait_for
from tests.releases.record import new_node

pytestmark = pytest.mark.slow("night")

RELEASE_0_8 = "68c61b45"


def paths_of(node):
    rows = map(json.loads, node.command("backup", "--list", "--json").splitlines())
    return [Path(row["path"]) for row in rows if row["path"]]


def test_nodes_of_both_releases_hold_each_others_copies(tmp_path):
    old = new_node(tmp_path / "old", PREVIOUS)
    new = new_node(tmp_path / "new")
    with old.running("--listen", "127.0.0.1:0"), new.running("--listen", "127.0.0.1:0"):
        added = new.run("devices", "add", "old", "--own-name", "new")
        code = re.search(r"recovery code: (\S+)", added.stderr)[1]
        old.command("join", "--accept", typed=added.stdout)
        wait_for(lambda: new.post("devices_list")[1]["state"] == "online")
        for node in (old, new):
            node.command("backup", "--automatic", "--yes", typed=code)
            node.command("journal", "append", "diary", f"written on {node.home.name}")
            assert "has the copy" in node.command("backup", "--now")
        (tmp_path / "roof.jpg").write_bytes(b"roof")
        for node in (old, new):
            photo = f"photo={tmp_path}/roof.jpg"
            node.command("records", "update", "orders", "roof", "--file", photo)
            (delivery,) = node.post("backups_copy")["deliveries"]
            assert (delivery["has_copy"], delivery["files_missing"]) == (True, 0)
        (answer,) = new.post("backups_held_elsewhere", did=new.did)
        assert (answer["holder"], answer["has_answered"]) == ("old", True)
    for holder, name in ((old, "new"), (new, "old")):
        restored = Node(tmp_path / f"restored-{name}")
        restored.command("restore", paths_of(holder)[0], "--keep-access", "--yes", typed=code)
        assert f"written on {name}" in restored.command("journal", "read", "diary")
        assert [path.read_bytes() for path in restored.home.glob("entry-files/*-*")] == [b"roof"]


def test_upgraded_node_continues_its_folder_of_0_8(tmp_path):
    old = new_node(tmp_path / "server", RELEASE_0_8)
    with old.running():
        told = old.run("backup", "--automatic", "--yes", "--to", tmp_path / "usb").stderr
        code = re.search(r"recovery code: (\S+)", told)[1]
        old.command("journal", "append", "diary", "before")
        old.command("backup", "--now")
        last_copy = old.post("status")["last_copy"]
    before = paths_of(old)
    with Node(old.home).running() as upgraded:
        assert upgraded.post("status")["last_copy"] == last_copy
        upgraded.command("journal", "append", "diary", "after")
        upgraded.command("backup", "--now")
    newest, *older = paths_of(upgraded)
    assert older == before
    for path, text in ((before[0], "before"), (newest, "after")):
        restored = Node(tmp_path / text)
        restored.command("restore", path, "--keep-access", "--yes", typed=code)
        assert text in restored.command("journal", "read", "diary")
