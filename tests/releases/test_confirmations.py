"""A chat keeps working when its node or its assistant's node runs release 0.6."""

import sys

import pytest

from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.releases.assistant_home import call, scripted_model
from tests.releases.nodes import Node, python_of, wait_for
from tests.releases.record import dialling

pytestmark = pytest.mark.slow("releases")

OF_0_6 = "6627d3b8"
OWN_DEVICE = ("--allow", "a2a:*", "--cap", "inference", "--approves")
LISTEN = ("--listen", "127.0.0.1:0")
ROUTE = '[[router.routes]]\nname = "local"\nprovider = "openai"\nmodel = "scripted"\n'


def initialized(home, *, is_old):
    node = Node(home, python_of(OF_0_6) if is_old else sys.executable)
    node.command("init")
    node.did = node.command("whoami")
    return node


@pytest.mark.parametrize("old", ["server", "laptop"])
def test_turn_with_changes_and_a_silent_reminder_arrive_as_before(tmp_path, old):
    server = initialized(tmp_path / "server", is_old=old == "server")
    laptop = initialized(tmp_path / "laptop", is_old=old == "laptop")
    with scripted_model() as model, fake_telegram() as telegram:
        (server.home / "runtime.toml").write_text(f'{ROUTE}base_url = "{model.url}"\n')
        server.command("agents", "add", "assistant")
        for node, other in ((server, laptop), (laptop, server)):
            node.command("trust", "add", other.did, "--name", other.home.name, *OWN_DEVICE)
        with server.running(*LISTEN), laptop.running(*LISTEN, *dialling(server)):
            phone = TelegramPhone(telegram)
            channel = {"messenger": "telegram", "credential": TOKEN, "api_url": telegram.url}
            channel |= {} if old == "laptop" else {"is_conversational": True}
            added = laptop.post(
                "channels_add", **channel, agent="server/assistant", is_trusted=True
            )
            phone.scan(added["link"])
            user = wait_for(lambda: laptop.post("channels_candidate", name="telegram"))["user"]
            laptop.post("channels_confirm", name="telegram", user=user)
            phone.see("This chat is connected")
            before = len(phone.received)
            phone.send(call("schedule", text="Get the parcel", when="in 2 days"))
            phone.see("Done.")
            options = ("--at", "in 2s", "--remind", "Water the plants", "--notify", "never")
            server.command("schedule", "add", "assistant", *options)
            phone.see("Water the plants")
            assert [sent["text"] for sent in phone.received[before:]] == [
                "💬 Done.",
                "💬 Reminder: Water the plants",
            ]
    for node in (server, laptop):
        log = node.home.with_suffix(".log").read_text()
        assert "peer.misbehaved" not in log
        assert "envelope.refused" not in log
