"""Device groups with a node of the previous release."""

import re
import shutil
from contextlib import ExitStack

import pytest

from akshi_mesh.features.backups.generations.files import begin_generation, known_generations
from akshi_mesh.process.home import Home
from identity.keys import Did
from identity.recovery_code import recovery_key
from tests.releases.nodes import PREVIOUS, Node, wait_for
from tests.releases.record import dialling, new_node

pytestmark = pytest.mark.slow("night")


def test_old_member_keeps_working_through_a_rename_and_a_retirement(tmp_path):
    old = new_node(tmp_path / "old", PREVIOUS)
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
        add(old, last)
        wait_for(lambda: names(last) == {"server", "spare", "old", "last"})
        wait_for(lambda: "last" in names(new))
        new.command("devices", "remove", "spare", "--retired", typed=code)
        wait_for(lambda: names(old) == {"server", "old", "last"})
        assert (old.ask("server/echo", "ping"), new.ask("old/echo", "pong")) == ("ping", "pong")
        assert not old.post("status")["refusals"]


def test_old_member_keeps_working_with_a_restored_device(tmp_path):
    old = new_node(tmp_path / "old", PREVIOUS)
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
