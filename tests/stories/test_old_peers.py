"""Real nodes of release 0.11 get no link, and their work waits until they are upgraded."""

import shutil

import pytest

from tests.releases.installations import installed_node
from tests.releases.nodes import PREVIOUS, Node, python_of, wait_for
from tests.releases.record import dialling, new_node, trust

pytestmark = pytest.mark.slow("releases")

EXTENDED = pytest.mark.job("releases_extended")
TOO_OLD = "0d406cc91"
LISTEN = ("--listen", "127.0.0.1:0")


def pair(tmp_path):
    ours, old = new_node(tmp_path / "ours"), new_node(tmp_path / "old", TOO_OLD)
    trust(ours, old, "old")
    trust(old, ours, "ours")
    return ours, old


def peer_of(node):
    (peer,) = node.post("peers")
    return peer


def test_work_for_an_old_peer_waits_until_its_upgrade(tmp_path):
    ours, old = pair(tmp_path)
    with ours.running(*LISTEN):
        queued = ours.send("old/echo", "ping")
        ours.post("journal_append", journal="notes", tag="note", text="waits")
        with old.running(*dialling(ours)):
            theirs = old.send("ours/echo", "pong")
            wait_for(lambda: peer_of(ours)["cause"] == "release")
            wait_for(lambda: "0.11.0 is too old" in old.home.with_suffix(".log").read_text())
            for shown in (ours.run("peers"), ours.run("doctor")):
                assert "release 0.11.0" in shown.stdout
                assert "upgrade old" in shown.stdout + shown.stderr
            assert old.texts("notes") == []
            assert not old.post("task_get", task_id=theirs)["final"]
            assert peer_of(ours)["tasks"]["queued"] == 1
        assert "link.up" not in ours.home.with_suffix(".log").read_text()

        with Node(old.home, python_of(PREVIOUS)).running(*dialling(ours)) as upgraded:
            assert (ours.answer(queued), upgraded.answer(theirs)) == ("ping", "pong")
            wait_for(lambda: upgraded.texts("notes") == ["waits"])
            wait_for(lambda: peer_of(ours)["comparison"] == "same")
            peer = peer_of(ours)
            assert (peer["release"], peer["cause"]) == ("0.12.0", "")


@EXTENDED
def test_dials_to_an_old_peer_slow_down(tmp_path):
    ours, old = pair(tmp_path)
    with old.running(*LISTEN), ours.running(*dialling(old)):
        wait_for(lambda: (peer_of(ours)["next_try_s"] or 0) > 2)  # the limit for an offline peer
        peer = peer_of(ours)
        assert (peer["condition"], peer["cause"]) == ("unreachable", "release")
        assert peer["why"] == "it last ran release 0.11.0, which is too old to link with"


@EXTENDED
def test_downgraded_peer_loses_its_link(tmp_path):
    ours, old = pair(tmp_path)
    backup = shutil.copytree(old.home, tmp_path / "backup")
    with ours.running(*LISTEN):
        with Node(old.home, python_of(PREVIOUS)).running(*dialling(ours)):
            assert ours.ask("old/echo", "ping") == "ping"
        with Node(backup, old.python).running(*dialling(ours)):
            wait_for(lambda: peer_of(ours)["cause"] == "release")


@EXTENDED
def test_restart_needs_consent_to_cut_off_an_old_peer(tmp_path):
    running, files = installed_node(tmp_path / "ours", PREVIOUS)
    old = new_node(tmp_path / "old", TOO_OLD)
    trust(running, old, "old")
    trust(old, running, "ours")
    with running.running(*LISTEN):
        with old.running(*dialling(running)):
            wait_for(lambda: peer_of(running)["release"])
        files.upgrade()
        refused = running.run("restart")
        assert refused.returncode != 0
        assert "old (0.11.0)" in refused.stderr
        assert running.home.with_suffix(".log").read_text().count("ready in") == 1
        running.command("restart", "--yes")
        assert peer_of(running)["cause"] == "release"
        running.command("restart")
