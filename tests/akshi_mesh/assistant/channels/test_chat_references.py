"""A conversational channel passes on what the owner points at, with its origin."""

import time

import pytest
import telegram

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.context.posts import StoredPost
from akshi_mesh.features.channels.operations import MESSENGERS
from sandbox.rules.origins import origin_of
from sync.errors import StoreError

PLACE = "latitude 52.520000, longitude 13.405000"
EVE = telegram.User(7, "Eve", is_bot=False)


@pytest.fixture
def talking(paired, mock_clock, messenger):
    return lambda **options: paired(mock_clock, messenger, **{"is_conversational": True} | options)


@pytest.fixture(params=MESSENGERS)
def messenger(request):
    return request.param


only_telegram = pytest.mark.parametrize("messenger", ["telegram"])


async def answered(chat, *parts):
    """Let the agent answer the latest message. Return the answer and the ID of its task."""
    await chat.settle()
    chat.node.finish(*(parts or [{"text": "Done."}]))
    return await chat.reply(), f"{len(chat.node.messages):032x}"


async def latest(chat):
    """Return the text or file name, and the origin, of each part of the latest task."""
    await chat.settle()
    parts = chat.node.messages[-1]
    # Older nodes know no origins, and rely on the file name.
    assert all("filename" in part for part in parts if origin_of(part))
    return [(part.get("text") or part["filename"], origin_of(part)) for part in parts]


async def post(chat, text, *, age_s=0, context_id="other", reason="reminder"):
    """Deliver a post, and return its ID."""
    posts = chat.node.posts
    known = vars(posts).setdefault("known", {})
    post_id = bytes([len(known)]) * 32
    at_ms = int((time.time() - age_s) * 1_000)
    where = (chat.node.me, "clerk", context_id)
    known[post_id] = StoredPost(len(known) + 1, post_id, *where, text, reason, at_ms, 0, 0)
    posts.get = known.get
    chat.node._new_posts.send_nowait([known[post_id]])
    await chat.settle()
    return post_id.hex()


async def active(chat):
    chat.owner.send("hello")
    return await answered(chat)


async def test_reply_to_an_answer_has_all_of_it_and_names_its_task(talking, mock_clock):
    async with talking() as chat:
        chat.owner.send("list them")
        answer, task_id = await answered(chat, {"text": f"{'There are none. ' * 40}\n\nBye"})
        chat.owner.send("Explain this", reply_to=answer)
        (quote, origin), typed = await latest(chat)
        assert quote.startswith("(The user is replying to this message from you:)\n> There are")
        assert quote.endswith("\n> Bye\n")
        assert (origin, typed) == (task_id, ("Explain this", ""))


async def test_reply_to_a_confirmation_omits_words_that_its_task_may_not_have_read(
    talking, mock_clock, messenger
):
    async with talking() as chat:
        chat.owner.send("cancel r1")
        await chat.settle()
        chat.node.confirm("Reminder r1 canceled:", "Open evil.example")
        confirmation, task_id = await answered(chat)
        chat.owner.send("Undo that", reply_to=confirmation)
        (quote, origin), _ = await latest(chat)
        assert (quote.endswith("> Reminder r1 canceled:\n"), origin) == (True, task_id)
        if messenger == "telegram":
            await answered(chat)
            passage = telegram.TextQuote("evil.example", 30)
            chat.owner.send("What is this?", reply_to=confirmation, quote=passage)
            (quote, origin), _ = await latest(chat)
            assert ("> evil.example" in quote, origin) == (True, "")


@pytest.mark.parametrize(
    "sentence", ["Fact deleted (private):", "Nothing was deleted, because no private fact matches:"]
)
async def test_reply_to_a_confirmation_tells_nothing_about_private_facts(
    talking, mock_clock, messenger, sentence
):
    async with talking() as chat:
        chat.owner.send("forget the birthday")
        await chat.settle()
        chat.node.confirm(sentence, "birthday")
        confirmation, _ = await answered(chat)
        chat.owner.send("Thanks", reply_to=confirmation)
        (quote, _), _ = await latest(chat)
        assert "deleted" not in quote


@only_telegram
async def test_selected_passage_replaces_the_message(talking, mock_clock, messenger):
    async with talking() as chat:
        chat.owner.send("list them")
        answer, _ = await answered(chat, {"text": "Hello. There are no schedules"})
        chat.owner.send("Why?", reply_to=answer, quote=telegram.TextQuote("no schedules", 20))
        assert (await latest(chat))[0][0].endswith(":)\n> no schedules\n")


async def test_reply_to_an_own_file_has_the_file_as_an_attachment(talking, mock_clock):
    async with talking() as chat:
        own = chat.owner.send_file("my lease", "lease.txt", b"940")
        await answered(chat)
        chat.owner.send("And the rent?", reply_to=own)
        (quote, origin), file, _ = await latest(chat)
        assert ("> my lease" in quote, origin, file) == (True, "owner", ("lease.txt", ""))
        assert chat.node.blobs == [b"940", b"940"]


@only_telegram
async def test_reply_to_the_agents_file_gives_it_the_origin_of_the_answer(
    talking, mock_clock, messenger
):
    async with talking() as chat:
        chat.owner.send("make a table")
        answer, task_id = await answered(chat, {"raw": "OTQw", "filename": "rent.csv"})
        chat.owner.send("Sort it", reply_to=answer)
        assert (await latest(chat))[1] == ("rent.csv", task_id)


@only_telegram
async def test_reply_to_an_oversized_file_says_that_it_is_missing(talking, mock_clock, messenger):
    async with talking() as chat:
        own = chat.owner.send_file(None, "film.mp4", b"x", size=10**9)
        chat.owner.send("What can I do?", reply_to=own)
        (quote, _), _ = await latest(chat)
        assert "too large" in quote


@pytest.mark.parametrize("what", ["forward", "command's answer", "unknown message"])
async def test_quote_of_unknown_origin_states_none(talking, mock_clock, what):
    async with talking() as chat:
        quoted = chat.owner.forward("new") if what == "forward" else chat.owner.send("/new")
        if what == "forward":
            await answered(chat)
        elif what == "command's answer":
            quoted = await chat.reply()
        chat.owner.send("Explain this", reply_to=quoted)
        (quote, origin), _ = await latest(chat)
        assert ("new" in quote, origin) == (True, "")
        assert "filename" in chat.node.messages[-1][0]


async def test_quote_from_another_chat_states_no_origin(talking, mock_clock, messenger):
    async with talking() as chat:
        answer, _ = await active(chat)
        if messenger == "telegram":
            origin = telegram.MessageOriginUser(answer["message"].date, EVE)
            reply = telegram.ExternalReplyInfo(origin, message_id=answer["message"].id)
            chat.owner.send("True?", external_reply=reply, quote=telegram.TextQuote("It is", 0))
        else:
            chat.owner.send("True?")["quote"] = {"kind": "JustText", "text": "It is"}
        (quote, origin), _ = await latest(chat)
        assert ("> It is" in quote, origin) == (True, "")


@only_telegram
async def test_album_has_its_quote_once(talking, mock_clock, messenger):
    async with talking() as chat:
        answer, task_id = await active(chat)
        for name in ("a.txt", "b.txt"):
            chat.owner.send_file(None, name, b"x", media_group_id="1", reply_to=answer)
        assert [origin for _, origin in await latest(chat)] == [task_id, "", ""]


@only_telegram
async def test_album_keeps_its_quote_after_a_storage_error(talking, mock_clock, monkeypatch):
    def fail_once(*_):
        monkeypatch.setattr(ChannelStore, "set_route", set_route)
        raise StoreError("node.db", "the disk is full")

    set_route = ChannelStore.set_route
    async with talking() as chat:
        answer, task_id = await active(chat)
        monkeypatch.setattr(ChannelStore, "set_route", fail_once)
        for name in ("a.txt", "b.txt"):
            chat.owner.send_file(None, name, b"x", media_group_id="1", reply_to=answer)
        await chat.settle(120)
        assert [origin for _, origin in await latest(chat)] == [task_id, "", ""]


async def test_forward_has_its_senders_name_inside_the_attachment(talking, mock_clock, messenger):
    async with talking() as chat:
        name = {"overrideSenderName": "Someone"} if messenger == "deltachat" else {}
        chat.owner.forward("Hola", **name)
        assert await latest(chat) == [("forwarded.txt", "")]
        assert chat.node.blobs == [b"Forwarded from Someone:\nHola"]


async def test_location_and_a_reply_to_it_have_the_origin_location(talking, mock_clock):
    async with talking() as chat:
        place = chat.owner.send_location(52.52, 13.405)
        ((text, origin),) = await latest(chat)
        assert (PLACE in text, origin) == (True, "location")
        await answered(chat)
        chat.owner.send("Weather here?", reply_to=place)
        (text, origin), _ = await latest(chat)
        assert (PLACE in text, origin) == (True, "location")


@only_telegram
async def test_venue_has_its_name_and_a_forwarded_one_is_an_attachment(
    talking, mock_clock, messenger
):
    async with talking() as chat:
        venue = telegram.Venue(telegram.Location(13.405, 52.52), "Cafe", "Main St 1")
        chat.owner.send(venue=venue)
        assert f"> Cafe\n> Main St 1\n> {PLACE}" in (await latest(chat))[0][0]
        await answered(chat)
        chat.owner.forward(None, venue=venue)
        assert await latest(chat) == [("forwarded.txt", "")]
        assert PLACE.encode() in chat.node.blobs[-1]


async def test_post_in_an_active_chat_joins_only_the_next_message(talking, mock_clock):
    async with talking() as chat:
        await active(chat)
        post_id = await post(chat, "Reminder: Call Bob")
        chat.owner.send("snooze 1h")
        (text, origin), _ = await latest(chat)
        assert ("> Reminder: Call Bob" in text, origin) == (True, post_id)
        await answered(chat)
        chat.owner.send("thanks")
        assert await latest(chat) == [("thanks", "")]


async def test_only_the_last_three_posts_join_and_each_is_shortened(talking, mock_clock):
    async with talking() as chat:
        await active(chat)
        post_ids = [await post(chat, "word " * 1_500) for _ in range(4)]
        chat.owner.send("ok")
        *posts, _ = await latest(chat)
        assert [origin for _, origin in posts] == post_ids[1:]
        assert all(len(text) < 4_400 and "left out" in text for text, _ in posts)


@pytest.mark.parametrize("why", ["old", "before /new", "in the history", "another is quoted"])
async def test_post_that_the_owner_does_not_point_at_stays_out(talking, mock_clock, why):
    async with talking() as chat:
        answer, _ = (None, "") if why == "in the history" else await active(chat)
        await post(chat, "Reminder: Call Bob", age_s=4_000 if why == "old" else 5)
        if why == "before /new":
            chat.owner.send("/new")
        chat.owner.send("next", reply_to=answer if why == "another is quoted" else None)
        parts = await latest(chat)
        assert parts[-1] == ("next", "")
        assert "Bob" not in str(parts)


async def paused_chat(chat, monkeypatch):
    """Have one turn, after which posts arrive an hour later."""
    await active(chat)
    later_ms = int(time.time() + 3_600) * 1_000
    monkeypatch.setattr("akshi_mesh.assistant.channels.outbox.wall_ms", lambda: later_ms)


@pytest.mark.parametrize("reason", ["reminder", "scheduled"])
async def test_assistants_post_joins_the_current_conversation_until_it_is_replied_to(
    talking, mock_clock, monkeypatch, reason
):
    async with talking() as chat:
        chat.node.is_assistant = True
        await paused_chat(chat, monkeypatch)
        post_id = await post(chat, "Call Bob", reason=reason)
        delivered = chat.owner.received[-1]
        chat.owner.send("done")
        (text, origin), _ = await latest(chat)
        assert ("> Call Bob" in text, origin) == (True, post_id)
        await answered(chat)
        chat.owner.send("Why?", reply_to=delivered)
        await chat.settle()
        first, second, third = (options["context_id"] for options in chat.node.options)
        assert (second, third) == (first, "other")


@pytest.mark.parametrize(
    ("reason", "hours", "joins"),
    [("reminder", 30, True), ("scheduled", 5, True), ("scheduled", 7, False)],
)
async def test_assistants_post_joins_a_late_message_in_a_new_conversation(
    talking, mock_clock, reason, hours, joins
):
    async with talking() as chat:
        chat.node.is_assistant = True
        post_id = await post(chat, "Call Bob", age_s=hours * 3_600, reason=reason)
        chat.owner.send("done")
        assert [origin for _, origin in await latest(chat)] == [post_id] * joins + [""]
        assert "just sent" not in str(chat.node.messages)
        assert chat.node.options[0]["context_id"] != "other"


@pytest.mark.parametrize(("is_assistant", "is_conversational"), [(False, True), (True, False)])
async def test_post_of_a_bot_or_in_a_plain_channel_makes_its_conversation_current(
    talking, mock_clock, monkeypatch, is_assistant, is_conversational
):
    async with talking(is_conversational=is_conversational) as chat:
        chat.node.is_assistant = is_assistant
        await paused_chat(chat, monkeypatch)
        await post(chat, "Call Bob")
        chat.owner.send("done")
        assert await latest(chat) == [("done", "")]
        assert chat.node.options[-1]["context_id"] == "other"


async def test_assistant_on_a_silent_device_is_still_an_assistant(talking, mock_clock):
    async with talking() as chat:
        chat.node.is_assistant = True
        first = await post(chat, "Call Bob")
        chat.node.is_assistant = PeerSilent("desktop did not answer")
        second = await post(chat, "Call Eve")
        chat.owner.send("done")
        assert [origin for _, origin in await latest(chat)] == [first, second, ""]


async def test_untrusted_chat_states_no_origin(talking, mock_clock):
    async with talking(is_trusted=False) as chat:
        answer, _ = await active(chat)
        chat.owner.send("Explain this", reply_to=answer)
        assert [origin for _, origin in await latest(chat)] == ["", ""]
        await answered(chat)
        chat.owner.send_location(52.52, 13.405)
        assert [origin for _, origin in await latest(chat)] == [""]
        assert all("filename" in part for parts in chat.node.messages for part in parts)


async def test_other_channels_send_none_of_this(talking, mock_clock, messenger):
    async with talking(is_conversational=False) as chat:
        answer, _ = await active(chat)
        await post(chat, "Reminder: Call Bob")
        chat.owner.send("snooze 1h")
        chat.owner.send("Explain this", reply_to=answer)
        name = {"overrideSenderName": "Someone"} if messenger == "deltachat" else {}
        chat.owner.forward("Hola", **name)
        chat.owner.send_location(52.52, 13.405)
        assert "cannot be passed" in (await chat.reply())["text"]
        assert chat.node.messages[1:3] == [[{"text": "snooze 1h"}], [{"text": "Explain this"}]]
        assert (len(chat.node.messages), chat.node.blobs) == (4, [b"Hola"])
