"""Upgrading the files of running nodes, and an old release in a new home."""

import json
import shutil
import sqlite3
from contextlib import closing
from importlib import metadata

import pytest

from akshi_mesh.process.home import Home
from sync.storage.migrations import FORMAT
from sync.support import RELEASE
from tests.releases.exchange import exchange, pair
from tests.releases.installations import installed_node
from tests.releases.nodes import PREVIOUS, VERSIONS, Node, python_of
from tests.releases.record import dialling, new_node
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow("releases")

OF_0_10 = "57baee13"
BOB = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"


def format_of(home):
    with closing(sqlite3.connect(f"file:{home}/node.db?mode=ro", uri=True)) as database:
        return database.execute("PRAGMA user_version").fetchone()[0]


def test_running_pair_is_upgraded_one_node_at_a_time(tmp_path):
    ann, ann_files = installed_node(tmp_path / "ann", PREVIOUS)
    bob, bob_files = installed_node(tmp_path / "bob", PREVIOUS)
    pair(ann, bob)
    with (
        reserved_port() as port,
        ann.running("--listen", f"127.0.0.1:{port.getsockname()[1]}"),
        bob.running(*dialling(ann)),
    ):
        exchange(ann, bob, "before")
        for node, peer, files in ((ann, bob, ann_files), (bob, ann, bob_files)):
            old_format = format_of(node.home)
            files.upgrade()
            node.command("status")
            assert format_of(node.home) == old_format, "the old node must still read its database"
            node.command("restart")
            assert f"running release {RELEASE}" in node.run("doctor").stdout
            assert node.post("status")["version"] == metadata.version("akshi-mesh")
            assert format_of(node.home) == FORMAT
            exchange(node, peer, f"after-{node.home.name}")
        for node in (ann, bob):
            assert [peer["release"] for peer in node.post("peers")] == [RELEASE]
            assert node.post("fsck")["ok"]
            assert len(node.texts("notes")) == 6


@pytest.mark.job("releases_extended")
def test_restart_from_another_environment_fails_and_doctor_names_both_releases(tmp_path):
    old = new_node(tmp_path / "home", PREVIOUS)
    new = Node(old.home)
    with old.running():
        refused = new.run("restart")
        assert refused.returncode != 0
        assert f"still runs release {VERSIONS[PREVIOUS]}" in refused.stderr
        assert f"kill {old.post('status')['pid']}" in refused.stderr
        report = json.loads(new.run("doctor", "--json").stdout)
        (finding,) = (found for found in report["findings"] if found["what"] == "node")
        assert finding["is_warning"]
        assert f"running release {VERSIONS[PREVIOUS]}" in finding["why"]
        assert f"this command is release {RELEASE}" in finding["why"]


@pytest.mark.job("releases_extended")
def test_new_command_stops_an_old_node(tmp_path):
    node, files = installed_node(tmp_path / "home", OF_0_10)
    with node.running():
        files.upgrade()
        node.command("stop")
        assert not Home(node.home).is_held()


@pytest.mark.job("releases_extended")
@pytest.mark.parametrize("release", ["0ab1d61e", "87278921", "24c8119a"])
def test_older_release_refuses_newer_files_and_names_cause(release, tmp_path):
    new = new_node(tmp_path / "home")
    new.command("trust", "add", BOB, "--approves")
    later = "was written by a later release of akshi-node"
    assert (
        f"node.db {later} (format {FORMAT}, "
        in Node(new.home, python_of(release)).run("run").stderr
    )
    old = new_node(tmp_path / "old", release)  # without the new database, which it reads first
    shutil.copy(new.home / "security/trust.json", old.home / "security")
    assert f"trust.json {later} (format 11, " in old.run("run").stderr


def test_previous_release_refuses_an_upgraded_home(tmp_path):
    old = new_node(tmp_path / "home", PREVIOUS)
    with Node(old.home).running():
        pass
    assert "was written by a later release of akshi-node" in old.run("run").stderr
