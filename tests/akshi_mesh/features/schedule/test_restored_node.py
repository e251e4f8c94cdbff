"""`restore` and `status` name a held task and an unpaired chat, and their commands work."""

import re
import shlex
import time

import pytest

from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import add_channel, pair
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def test_restore_holds_a_task_and_unpairs_a_chat(monkeypatch):
    with world.directory() as directory, fake_telegram() as api:
        passphrase = directory / "passphrase"
        passphrase.write_text("correct horse")
        passphrase.chmod(0o600)
        node = world.node(directory, "n", world.agent("clerk", "echo"))
        phone = TelegramPhone(api)
        with world.running(node):
            pair(node, phone)
            (job,) = node.must(
                "schedule", "add", "clerk", "Order", "--at", "in 5s", "--json"
            ).objects
        monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
        node.must("backup", str(directory / "backup"))
        world.wait_until(lambda: time.time() * 1_000 > job["next_ms"], "the task's time")
        node.home.rename(directory / "old")
        notes = " ".join(
            node.must("restore", str(directory / "backup"), "--keep-access").err.split()
        )
        monkeypatch.delenv("AKSHI_PASSPHRASE_FILE")
        with world.running(node):
            status = node.must("status")
            for said in (notes, " ".join((status.out + status.err).split())):
                assert "schedule run clerk/r1" in said
                assert "channels add telegram" in said
            assert node.must("task", "list", "--json").objects == []
            options = re.search(r"channels add (telegram .*?--api-url \S+)", notes)[1]
            add_channel(node, TelegramPhone(api), TOKEN, *shlex.split(options))
            node.must("schedule", "run", "clerk/r1")
            (status,) = node.must("status", "--json").objects
            assert not [line for line in status["warnings"] if re.match("channel|schedule", line)]
