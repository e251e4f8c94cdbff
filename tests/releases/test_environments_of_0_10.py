"""A tier 2 agent that release 0.10 has installed needs no new approval.

It needs an index only if that release has left out the commands of its libraries.
"""

import re

import pytest

from tests.environments import agent_needing, publish, use_wheels
from tests.promises import world
from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

ENTRY = {"words-1.0.dist-info/entry_points.txt": "[console_scripts]\nwords = words:main\n"}


def cid_of(node):
    return re.search(r"bafk\w+", node.command("agents", "list", "--json"))[0]


def installed_by_0_10(folder, index, files):
    """Return the CID of a new agent whose library has `files`, and take `index` offline."""
    publish(index, "words", files=files)
    publish(index, "words", "2.0", needs=["unbuilt"])  # a new lock would be refused
    (index / "unbuilt-1.0.tar.gz").touch()
    agent = agent_needing(folder / "speaker", "words")
    agent.write_text("import words\ndef answer(task): return words.VERSION")
    agent.with_name("script").write_text("#!/bin/sh")
    old = Node(folder / "home", python_of("57baee13"))
    old.command("init")
    old.command("agents", "add", agent.parent, "--tier", "2")
    with old.running("--listen", "off"):
        assert old.ask("self/speaker", "hi") == "1.0"
        cid = cid_of(old)
    index.rename(folder / "offline")
    return cid


def test_agent_starts_offline_with_the_same_cid(monkeypatch):
    with world.directory() as folder:
        cid = installed_by_0_10(folder, use_wheels(monkeypatch, folder / "index"), {})
        new = Node(folder / "home")
        with new.running("--listen", "off"):
            assert new.ask("self/speaker", "hi") == "1.0"
            new.command("agents", "reload", "speaker", "--approve")
            assert cid_of(new) == cid
        assert len(list(folder.glob(".home-environments/libraries/*"))) == 1


def test_task_waits_until_missing_commands_are_installed_under_the_same_cid(monkeypatch):
    with world.directory() as folder:
        index = use_wheels(monkeypatch, folder / "index")
        cid = installed_by_0_10(folder, index, ENTRY)
        (environment,) = folder.glob(".home-environments/libraries/*")
        assert not (environment / "bin/words").exists()
        new = Node(folder / "home")
        with new.running("--listen", "off"):
            task_id = new.send("self/speaker", "hi")
            wait_for(lambda: "retrying after an error" in new.command("status", "--json"))
            (folder / "offline").rename(index)
            assert new.answer(task_id) == "1.0"
            new.command("agents", "reload", "speaker", "--approve")
            assert cid_of(new) == cid
        assert list(environment.parent.iterdir()) == [environment]
        assert (environment / "bin/words").exists()
