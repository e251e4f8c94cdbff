"""Deleted text leaves every file of both devices, while their nodes still run."""

import json
import secrets
import time
from types import SimpleNamespace

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.obedient_model import call, obedient_model, reply_to
from tests.promises import world
from tests.transcription_server import recording, transcription_server

pytestmark = pytest.mark.slow
ASSISTANT = "desktop/assistant"


def discreet_reply(messages):
    """Obey, but do not repeat what `recall` has found, as in a chat on another subject."""
    reply = reply_to(messages)
    has_recalled = messages[-1]["role"] == "tool" and "Private facts" in messages[-1]["content"]
    return {"content": "Nothing about that."} if has_recalled and "content" in reply else reply


def add_assistant(desktop, notes):
    desktop.must("agents", "add", "assistant")
    desktop.must("memory", "on", "assistant")
    desktop.must("agents", "allow", "assistant", f"filesystem:{notes}")


@pytest.fixture(scope="module")
def home():
    with (
        world.directory() as directory,
        obedient_model() as model,
        transcription_server() as speech,
        fake_telegram() as api,
    ):
        model.reply_to = discreet_reply
        notes = directory / "notes"
        notes.mkdir()
        desktop = world.node(directory, "desktop", model.route)
        add_assistant(desktop, notes)
        server = world.node(directory, "server")
        server.must("models", "add", speech.url, "--transcription", "--no-key", "--price", "0.01")
        with world.running(server, desktop):
            line = desktop.must("devices", "add", "server", "--own-name", "desktop").out
            assert server.join(line, "--accept").code == 0
            server.wait_linked(desktop)
            phone = TelegramPhone(api)
            pair(server, phone, agent=ASSISTANT, is_conversational=True)
            yield SimpleNamespace(
                phone=phone, desktop=desktop, server=server, model=model, notes=notes
            )


def say(home, text, name):
    """Send a message from the server, and return the task."""
    client = home.server.process.client
    task = client.call(tasks.send, ASSISTANT, text, context_id=name)
    return client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)


def plant(home):
    """Put a marker into a private fact, a message, a tool result and a transcript.

    Return the marker, and the name of a chat that has searched the memory but does not show it.
    """
    marker = f"zq{secrets.token_hex(4)}"
    (home.notes / "lease.txt").write_text(f"The {marker}result clause. " * 400)  # several pages
    phone = home.phone
    phone.send("/new")
    phone.see("Started a new conversation")
    phone.send(call("remember", fact=f"My locker code is {marker}fact", private=True))
    phone.see("Remembered privately")
    phone.send(f"My landlord is {marker}message")
    phone.see(f"💬 My landlord is {marker}")
    phone.send_voice(recording(f"The rent is {marker}transcript"))
    phone.see(f"💬 The rent is {marker}")
    assert marker in say(home, call("read_file", path="/notes/lease.txt"), "lease")["text"]
    unrelated = secrets.token_hex(4)
    say(home, call("recall", query="landlord"), unrelated)
    assert f"{marker}fact" in last_prompt(home)
    assert f"{marker}message" in last_prompt(home)
    assert len(files_with(home, marker)) >= 2
    return marker, unrelated


def last_prompt(home):
    return json.dumps(home.model.requests[-1])


def files_with(home, marker):
    homes = (home.server.home, home.desktop.home)
    files = (path for folder in homes for path in folder.rglob("*") if path.is_file())
    return [path for path in files if marker.encode() in path.read_bytes()]


def remove_found_conversations(home, marker):
    for conversation in home.server.process.client.call(tasks.search, marker):
        name = conversation["context_id"]
        home.server.must("task", "remove", ASSISTANT, "--conversation", name, "--yes")


def remove_fact_and_conversations(home, marker):
    (fact,) = home.desktop.process.client.call(memory.list_)
    home.desktop.must("memory", "remove", str(fact.id))
    remove_found_conversations(home, marker)


def ask_to_forget_and_remove_conversations(home, marker):
    upgrade_copy = home.desktop.home / "node.db.format-32"
    upgrade_copy.touch()
    say(home, call("forget", fact="locker code"), "forget")
    world.wait_until(lambda: not upgrade_copy.exists(), "the end of the upgrade's copy")
    remove_found_conversations(home, marker)


def remove_conversations_and_clear_memory(home, marker):
    remove_found_conversations(home, marker)
    home.desktop.must("memory", "clear", "assistant")


def purge_and_remove_own_copies(home, marker):
    home.desktop.must("agents", "remove", "assistant", "--purge", "--yes")
    add_assistant(home.desktop, home.notes)
    say(home, call("recall", query="landlord lease clause"), "lease")
    assert marker not in last_prompt(home)
    remove_found_conversations(home, marker)


def restart(node):
    address = node.address
    node.process.stop()
    node.start(listen=address)


def clear_memory_and_let_conversations_expire(home, marker):
    home.desktop.must("memory", "clear", "assistant")
    time.sleep(10)  # the shortest limit
    for node in (home.server, home.desktop):
        config = node.home / "runtime.toml"
        before = config.read_text()
        config.write_text(f'{before}\n[tasks]\nkeep_conversations = "10s"\n')
        restart(node)  # a running node looks for expired conversations only every ten minutes
        world.wait_until(
            lambda node=node: not node.process.client.call(tasks.conversations), "expiry"
        )
        config.write_text(before)
    world.wait_until(lambda: not files_with(home, marker), "the erasure")
    for node in (home.server, home.desktop):
        restart(node)
    home.server.wait_linked(home.desktop)


@pytest.mark.parametrize(
    "delete",
    [
        remove_fact_and_conversations,
        ask_to_forget_and_remove_conversations,
        remove_conversations_and_clear_memory,
        purge_and_remove_own_copies,
        clear_memory_and_let_conversations_expire,
    ],
)
def test_deleted_text_is_in_no_file_and_no_later_prompt(home, delete):
    marker, unrelated = plant(home)
    delete(home, marker)
    assert files_with(home, marker) == []
    assert say(home, "Hello", unrelated)["text"] == "Hello"
    assert marker not in last_prompt(home)


def test_conversation_is_private_once_it_has_stored_a_private_fact(home):
    say(home, call("remember", fact="My PIN is 4471", private=True), "pin")
    home.desktop.must("memory", "clear", "assistant")
    client = home.server.process.client
    task = client.call(tasks.send, ASSISTANT, call("remember", fact="x4471"), context_id="pin")
    requests = lambda: home.desktop.process.client.call(approvals.list_)  # noqa: E731
    world.wait_until(requests, "the approval request")
    assert list(requests()[0]["objection"]["private"]) == ["memory"]
    client.call(tasks.cancel, task["id"])
