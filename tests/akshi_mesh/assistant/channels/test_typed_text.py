"""Only text that the owner typed and saw counts as typed. The agent still gets the rest."""

import json
from types import SimpleNamespace

import pytest
import telegram

from akshi_mesh.features.channels.operations import MESSENGERS
from sandbox.agents.labelling import LabelTracker
from sandbox.rules.labels import ATTACHMENT, Egress, Reach
from tests.akshi_mesh.assistant.channels.fake_telegram import BOT
from tests.sandbox.fakes import task

URL = "https://a.example/page"
TEXT = f"read {URL}"
LINK = telegram.MessageEntity("text_link", 5, 4, url=URL)
on_each_messenger = pytest.mark.parametrize("messenger", MESSENGERS)


async def received(chat):
    """Return the text that the agent gets, what the gate counts as typed, and the task's label."""
    await chat.settle()
    (parts,) = chat.node.messages
    port = SimpleNamespace(sender=lambda _: "", of_task=lambda _: None, follow=lambda *_: None)
    spec = SimpleNamespace(labels=None, repository_name="", world=None)
    tracker = LabelTracker(task(message_json=json.dumps({"parts": parts})), port, lambda: spec)
    get = Egress(Reach.LOOKS, "https://a.example", is_reading=True, values=(URL,))
    return SimpleNamespace(
        text="\n".join(part["text"] for part in parts if "text" in part),
        typed=tracker.user_text_for(get, 1).strip(),
        label=tracker.label,
    )


@on_each_messenger
async def test_plain_text_in_a_trusted_chat_is_typed(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        chat.owner.send(TEXT)
        assert (await received(chat)).typed == TEXT


async def test_visible_formatting_is_typed(paired, mock_clock):
    async with paired(mock_clock) as chat:
        entities = [telegram.MessageEntity("bold", 0, 4), telegram.MessageEntity("url", 5, 22)]
        chat.owner.send(TEXT, entities=entities)
        assert (await received(chat)).typed == TEXT


@pytest.mark.parametrize("place", ["text", "caption", "caption in an album"])
async def test_hidden_url_reaches_the_agent_but_is_not_typed(paired, mock_clock, place):
    async with paired(mock_clock) as chat:
        if place == "text":
            chat.owner.send("read this", entities=[LINK])
        else:
            album = {"media_group_id": "1"} if "album" in place else {}
            if album:
                chat.owner.send_file(None, "a.txt", b"a", **album)
            chat.owner.send_file("read this", "b.txt", b"b", caption_entities=[LINK], **album)
        message = await received(chat)
        assert (message.text, message.typed) == (f"read this\n{URL}", "read this")


@pytest.mark.parametrize(
    "kind", ["spoiler", "blockquote", "expandable_blockquote", "date_time", "a_future_kind"]
)
async def test_message_with_quoted_or_concealed_text_is_not_typed(paired, mock_clock, kind):
    async with paired(mock_clock) as chat:
        chat.owner.send(TEXT, entities=[telegram.MessageEntity(kind, 5, len(URL))])
        message = await received(chat)
        assert (message.text, message.typed) == (TEXT, "")


async def test_caption_of_music_is_not_typed_because_a_forward_would_look_the_same(
    paired, mock_clock
):
    async with paired(mock_clock) as chat:
        chat.owner.server.files["song"] = b"song"
        chat.owner.send(caption=TEXT, audio=telegram.Audio("song", "song", 3))
        message = await received(chat)
        assert (message.text, message.typed) == (TEXT, "")


async def test_deltachat_text_that_was_converted_from_html_is_not_typed(paired, mock_clock):
    async with paired(mock_clock, "deltachat") as chat:
        chat.owner.send(f"read [this]({URL})", hasHtml=True)
        message = await received(chat)
        assert (message.text, message.typed) == (f"read [this]({URL})", "")


@on_each_messenger
async def test_quoted_message_is_not_typed(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        _, request = await chat.ask(URL, capability="spend")
        quote = {"quote": telegram.TextQuote(URL, 0)} if messenger == "telegram" else {}
        chat.owner.send("read this", reply_to=request, **quote)
        assert (await received(chat)).typed == "read this"


@pytest.mark.parametrize(
    ("messenger", "mark"),
    [
        ("telegram", {"forward_origin": telegram.MessageOriginHiddenUser(None, "Eve")}),
        ("telegram", {"api_kwargs": {"forward_date": 1}}),
        ("telegram", {"via_bot": BOT}),
        ("telegram", {"sender_business_bot": BOT}),
        ("deltachat", {"isForwarded": True}),
        ("deltachat", {"overrideSenderName": "Eve"}),
    ],
)
async def test_text_by_someone_else_is_an_attachment(paired, mock_clock, messenger, mark):
    async with paired(mock_clock, messenger) as chat:
        chat.owner.send(TEXT, **mark)
        message = await received(chat)
        assert (message.typed, chat.node.blobs) == ("", [TEXT.encode()])
        assert ATTACHMENT in message.label.outside


async def test_forwarded_text_keeps_its_hidden_url(paired, mock_clock):
    async with paired(mock_clock) as chat:
        chat.owner.forward("read this", entities=[LINK])
        assert (await received(chat)).typed == ""
        assert chat.node.blobs == [f"read this\n{URL}".encode()]


@pytest.mark.parametrize(
    "mark", [{"via_bot": BOT}, {"caption_entities": [telegram.MessageEntity("spoiler", 5, 22)]}]
)
async def test_later_caption_does_not_become_typed_by_joining_an_album(paired, mock_clock, mark):
    async with paired(mock_clock) as chat:
        chat.owner.send_file(None, "a.txt", b"a", media_group_id="1")
        chat.owner.send_file(TEXT, "b.txt", b"b", media_group_id="1", **mark)
        assert (await received(chat)).typed == ""


@on_each_messenger
async def test_text_in_an_untrusted_chat_is_an_attachment(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_trusted=False) as chat:
        chat.owner.send(TEXT)
        message = await received(chat)
        assert (message.text, message.typed) == (TEXT, "")
        assert ATTACHMENT in message.label.outside
