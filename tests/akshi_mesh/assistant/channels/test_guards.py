"""The checks on what a messenger, its core or a backup can bring in."""

import json
import os
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.assistant.channels.approvals import ChatApprovals, obstacle_to_answering
from akshi_mesh.assistant.channels.channel import RunningChannel
from akshi_mesh.assistant.channels.deltachat import DeltaChat
from akshi_mesh.assistant.channels.deltachat_core import DeltaChatCore
from akshi_mesh.assistant.channels.messenger import ChatEvent, ContentRejected, MessengerFailed
from akshi_mesh.assistant.channels.store import SCHEMA, ChannelRow, ChannelStore
from akshi_mesh.assistant.channels.telegram import Telegram, events_of
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.program.hook_providers import home_hooks
from sync.storage.database import MEMORY, Database

FIELDS = "text caption entities photo document voice reply_to_message date message_id url type"
JSON = st.recursive(
    st.none() | st.integers() | st.floats() | st.text(max_size=3) | st.just("\ud800"),
    lambda inner: (
        st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(FIELDS.split()), inner)
    ),
    max_leaves=8,
)
REQUEST = {"capability": "journal", "fields": [], "price": "", "payee": "", "is_cut": False}


@given(JSON, st.dictionaries(st.sampled_from(FIELDS.split()), JSON), st.sampled_from([1, 2]))
def test_any_update_yields_valid_events_and_only_from_the_owner(junk, content, sender):
    message = {"message_id": 1, "date": 0, "text": "hi", **content}
    message |= {"from": {"id": sender}, "chat": {"id": sender, "type": "private"}}
    for event in events_of([junk, {"message": junk}, {"message": message}], "1"):
        assert sender == 1
        assert event.text.encode() or event.files or event.unsupported


@pytest.mark.parametrize(
    "change",
    [
        {"capability": "spend"},
        {"capability": "deploy"},
        {"capability": "http_fetch", "fields": ["http_fetch.payment: high"]},
        {"capability": "inference", "price": "0.40EUR"},
        {"is_cut": True},
        {"omitted_bytes": 1},
    ],
)
def test_chat_cannot_answer_payments_deployments_or_truncated_requests(change):
    assert obstacle_to_answering(REQUEST, is_trusted=True) == ""
    assert obstacle_to_answering(REQUEST | change, is_trusted=True)


@pytest.mark.parametrize("name", ["../key", "link", "outside/key", "pipe", "large", "."])
def test_core_cannot_make_the_node_read_other_files(tmp_path, name):
    directory = tmp_path / "core"
    directory.mkdir()
    (tmp_path / "key").write_text("key")
    (directory / "file").write_text("fine")
    (directory / "large").write_text("too large")
    (directory / "link").symlink_to(tmp_path / "key")
    (directory / "outside").symlink_to(tmp_path)
    os.mkfifo(directory / "pipe")
    core = DeltaChatCore(None, directory)
    assert core.read_file(f"{directory}/file", 5) == b"fine"
    with pytest.raises(ContentRejected):
        core.read_file(f"{directory}/{name}", 5)


def test_restored_backup_has_no_paired_chat_and_no_queued_messages(tmp_path):
    with closing(Database.open(MEMORY, schemas=SCHEMA)) as database:
        store = ChannelStore(database, "telegram")
        store.save(ChannelRow("telegram", "telegram", "did/agent", is_trusted=True, owner="1"))
        store.receive({"text": "again"})
        store.enqueue("answer", {"text": "Done"})
        (note,) = home_hooks().assistant.restore_chats(database, Home(tmp_path), keeps_chats=False)
        assert "1 unsent message" in note
        assert (store.row.owner, store.inbox(1)) == ("", [])


async def test_telegrams_error_text_loses_the_token_before_the_node_knows_it_as_a_secret():
    token = "123:" + "s3cret" * 5
    body = json.dumps({"ok": False, "description": f"no route for /bot{token}/getMe"}).encode()

    async def request(*_):
        return 500, body

    with closing(Telegram("http://127.0.0.1:1", lambda: token, hint="")) as telegram:
        telegram._request = request
        with pytest.raises(MessengerFailed, match=r"/bot123:\[redacted\]/getMe"):
            await telegram.identify()


async def test_deltachat_passes_on_only_encrypted_messages_from_the_owners_key():
    plain = dict.fromkeys(("isInfo", "isForwarded", "file", "quote", "viewType"))
    plain |= {"hasHtml": False, "overrideSenderName": None}
    plain |= {"text": "yes", "timestamp": 0, "receivedTimestamp": 0, "downloadState": "Done"}
    messages = {
        1: {"fromId": 10, "showPadlock": False},
        2: {"fromId": 11, "showPadlock": True},
        3: {"fromId": 10, "showPadlock": True},
        4: {"fromId": 10, "showPadlock": True, "isForwarded": True},
    }

    async def call(method, _account, number, *_):
        if method == "get_message":
            return plain | {"id": number, "state": 0} | messages[number]
        return {"create_chat_by_contact_id": 7, "get_message_ids": list(messages)}[method]

    events, cursor = await DeltaChat(SimpleNamespace(call=call)).receive("10", "")
    assert [(event.message_id, event.is_forwarded) for event in events] == [(3, False), (4, True)]
    assert cursor == "4"


async def test_received_message_is_on_disk_before_the_next_poll_can_confirm_it():
    async def receive(_user, _cursor):
        return [ChatEvent(key="1", message_id=1, text="hello")], "2"

    async def flush():
        flushed.append((len(store.inbox(9)), store.row.cursor))
        await trio.lowlevel.checkpoint()

    flushed = []
    with closing(Database.open(MEMORY, schemas=SCHEMA)) as database:
        store = ChannelStore(database, "telegram")
        store.save(ChannelRow("telegram", "telegram", "did/agent", True, polled_ms=wall_ms()))
        node = SimpleNamespace(flusher=SimpleNamespace(wait=flush))
        await RunningChannel(node, store)._receive(SimpleNamespace(receive=receive))
    assert flushed == [(1, "2")]


@pytest.mark.parametrize(
    ("state", "answer", "outcome"),
    [
        ("used", "approve", "Allowed."),
        ("pending", "approve", "Allowed."),
        ("approved", None, "Allowed."),
        ("denied", "approve", "Denied."),
        ("expired", "approve", "Expired without an answer."),
    ],
)
async def test_repeated_answer_reports_what_became_of_the_request(state, answer, outcome):
    async def show(_operation, _reference):
        return {"node": "node", "id": "1", "state": state, "answer": answer}

    approvals = ChatApprovals(SimpleNamespace(call=show), None, None)
    reply = await approvals._decide("node/1 00", "approve")
    assert reply == f"That request is no longer open. {outcome}"
