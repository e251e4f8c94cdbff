"""Device groups with nodes of older releases."""

import re
import shutil
from contextlib import ExitStack

import pytest

from akshi_mesh.features.backups.generations.files import begin_generation, known_generations
from akshi_mesh.process.home import Home
from identity.keys import Did
from identity.recovery_code import recovery_key
from tests.releases.nodes import Node, wait_for
from tests.releases.record import dialling, new_node, trust

pytestmark = pytest.mark.slow("night")


def test_an_older_device_keeps_working_and_joins_after_its_upgrade(tmp_path):
    new = new_node(tmp_path / "new")
    old = new_node(tmp_path / "old", "0977124d")
    trust(new, old, "old")
    trust(old, new, "new")
    with new.running("--listen", "127.0.0.1:0"):
        with old.running(*dialling(new)):
            new.command("devices", "add", "old", "--paired", "--own-name", "new")
            assert (new.ask("old/echo", "ping"), old.ask("new/echo", "pong")) == ("ping", "pong")
            _, listed = new.post("devices_list")
            assert (listed["state"], listed["release"]) == ("pending", "0.4.0")
            assert "needs an upgrade" in listed["note"]
        with Node(old.home).running(*dialling(new)) as upgraded:
            upgraded.command("devices", "accept", "new")
            wait_for(lambda: new.post("devices_list")[1]["state"] == "online")


def test_member_on_0_5_keeps_working_through_a_rename_and_a_retirement(tmp_path):
    old = new_node(tmp_path / "old", "62d9429b")
    new, spare, last = (new_node(tmp_path / name) for name in ("new", "spare", "last"))

    def add(sponsor, node):
        added = sponsor.run("devices", "add", node.home.name, "--own-name", sponsor.home.name)
        joined = node.run("join", "--accept", typed=added.stdout)
        assert joined.returncode == 0, joined.stderr
        return added.stderr + joined.stderr

    def names(node):
        return {device["name"] for device in node.post("devices_list")}

    with ExitStack() as stack:
        for node in (old, new, spare, last):
            stack.enter_context(node.running("--listen", "127.0.0.1:0"))
        code = re.search(r"recovery code: (\S+)", add(new, spare))[1]
        new.command("devices", "rename", "new", "server", typed=code)
        add(new, old)
        assert "too old to say which devices it has blocked" in add(old, last)
        wait_for(lambda: names(last) == {"server", "spare", "old", "last"})
        wait_for(lambda: "last" in names(new))
        new.command("devices", "remove", "spare", "--retired", typed=code)
        wait_for(lambda: names(old) == {"new", "old", "last"})
        assert (old.ask("new/echo", "ping"), new.ask("old/echo", "pong")) == ("ping", "pong")
        assert not old.post("status")["refusals"]

        last.command("devices", "remove", "server", "--yes", typed=code)  # drops `old`
        wait_for(lambda: not old.command("trust", "list", "--json"))


def test_sponsor_warns_that_a_device_on_0_5_trusts_a_blocked_member(tmp_path):
    old = new_node(tmp_path / "old", "62d9429b")
    new, stolen = (new_node(tmp_path / name) for name in ("new", "stolen"))

    def add(node):
        added = new.run("devices", "add", node.home.name, "--own-name", "new")
        node.command("join", "--accept", typed=added.stdout)
        return added.stderr

    def states(node):
        return {device["name"]: device["state"] for device in node.post("devices_list")}

    with ExitStack() as stack:
        for node in (old, new, stolen):
            stack.enter_context(node.running("--listen", "127.0.0.1:0"))
        assert "would trust" not in add(stolen)
        new.command("trust", "remove", "stolen")
        assert "would trust stolen" in add(old)
        assert states(old)["stolen"] != "blocked"
        for command in (("status",), ("devices", "list")):
            shown = new.run(*command)
            assert "may trust stolen" in " ".join((shown.stdout + shown.stderr).split())

        old.command("trust", "remove", "stolen")  # as the warning says
        assert states(old)["stolen"] == "blocked"


def test_copies_skip_a_member_on_0_7_and_say_so(tmp_path):
    old = new_node(tmp_path / "old", "59b397eb")
    new = new_node(tmp_path / "new")
    with old.running("--listen", "127.0.0.1:0"), new.running("--listen", "127.0.0.1:0"):
        added = new.run("devices", "add", "old", "--own-name", "new")
        old.command("join", "--accept", typed=added.stdout)
        code = re.search(r"recovery code: (\S+)", added.stderr)[1]
        turned_on = new.run("backup", "--automatic", "--yes", typed=code)
        assert "cannot hold the sealed copies" in turned_on.stderr
        assert (old.ask("new/echo", "ping"), new.ask("old/echo", "pong")) == ("ping", "pong")
        assert not old.post("status")["refusals"]


def test_device_on_0_7_sees_new_kinds_of_share_as_ordinary_offers(tmp_path):
    old = new_node(tmp_path / "old", "59b397eb")
    new = new_node(tmp_path / "new")

    def offers():
        return {row["name"] for row in old.post("journal_list") if row["offered_by"]}

    with new.running("--listen", "127.0.0.1:0"), old.running("--listen", "127.0.0.1:0"):
        added = new.run("devices", "add", "old", "--own-name", "new")
        old.command("join", "--accept", typed=added.stdout)
        new.command("journal", "append", "news", "headline")
        new.command("journal", "share", "news", "--with", "old", "--read-only")
        new.command("journal", "share", "plans", "--devices")
        wait_for(lambda: offers() >= {"news", "plans"})
        old.command("journal", "accept", "news")
        old.command("journal", "append", "news", "rumor")
        wait_for(lambda: "headline" in old.command("journal", "read", "news"))
        wait_for(lambda: "may only read" in new.run("journal", "read", "news").stderr)
        assert "rumor" not in new.command("journal", "read", "news")
        assert not old.post("status")["refusals"]


def test_member_on_0_7_keeps_working_with_a_restored_device(tmp_path):
    old = new_node(tmp_path / "old", "59b397eb")
    server, laptop = (new_node(tmp_path / name) for name in ("server", "laptop"))
    with old.running("--listen", "127.0.0.1:0"), laptop.running("--listen", "127.0.0.1:0"):
        with server.running("--listen", "127.0.0.1:0"):
            notes = ""
            for node in (old, server):
                added = laptop.run("devices", "add", node.home.name, "--own-name", "laptop")
                node.command("join", "--accept", typed=added.stdout)
                notes += added.stderr
        restored = Node(tmp_path / "restored")
        shutil.copytree(server.home, restored.home, ignore=shutil.ignore_patterns("*.sock"))
        key = Did.parse(server.did).public_key
        code = re.search(r"recovery code: (\S+)", notes)[1]
        begin_generation(Home(restored.home), key, recovery_key(code), ())

        with restored.running("--listen", "127.0.0.1:0", *dialling(old)):
            wait_for(lambda: known_generations(Home(laptop.home), key))
            wait_for(lambda: "server" in old.command("trust", "list"))
            for asker, target in ((old, "server"), (old, "laptop"), (restored, "old")):
                assert asker.ask(f"{target}/echo", "ping") == "ping"
        assert not old.post("status")["refusals"]
