"""Who can answer an approval request in a chat, and what each answer does."""

import pytest
import telegram

from akshi_mesh.features.channels.operations import MESSENGERS
from tests.akshi_mesh.assistant.channels.fake_telegram import BOT, new_message

on_each_messenger = pytest.mark.parametrize("messenger", MESSENGERS)


async def ask_for_own_task(chat):
    chat.owner.send("Write it down")
    await chat.settle()
    return await chat.ask(task_id=f"{1:032x}")


@pytest.mark.parametrize(
    ("label", "approves", "reply"), [("Allow once", True, "Allowed"), ("Deny", False, "Denied")]
)
async def test_button_does_what_its_label_says_to_its_own_request(
    paired, mock_clock, label, approves, reply
):
    async with paired(mock_clock) as chat:
        request_id, request = await chat.ask()
        await chat.ask()
        chat.owner.press(request, label)
        assert reply in (await chat.reply())["text"]
        assert chat.node.answers == [(request_id, approves)]


@on_each_messenger
async def test_typed_reply_does_what_it_says_to_its_own_request(paired, mock_clock, messenger):
    words = dict.fromkeys(("yes", "Y", "allow", "Approve!"), True)
    words |= dict.fromkeys(("No.", "n", "deny"), False)
    async with paired(mock_clock, messenger) as chat:
        requests = [await chat.ask() for _ in words]
        for word, (_, request) in zip(words, requests, strict=True):
            chat.owner.send(word, reply_to=request)
        await chat.settle()
        ids = [request_id for request_id, _ in requests]
        assert chat.node.answers == list(zip(ids, words.values(), strict=True))
        assert chat.node.messages == []


@on_each_messenger
async def test_unclear_or_misdirected_yes_answers_nothing(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        greeting = await chat.reply()
        _, request = await ask_for_own_task(chat)
        chat.owner.send("yes")
        chat.owner.send("yes", reply_to=greeting)
        chat.owner.send("yes, but not that", reply_to=request)
        assert "reply to its message" in (await chat.reply())["text"]
        assert (chat.node.answers, chat.node.messages[1:]) == ([], [])


@on_each_messenger
@pytest.mark.parametrize("is_conversational", [False, True])
@pytest.mark.parametrize("is_own", [False, True], ids=["unrelated request", "older request"])
async def test_plain_yes_reaches_the_agent_and_answers_no_request(
    paired, mock_clock, messenger, is_conversational, is_own
):
    async with paired(mock_clock, messenger, is_conversational=is_conversational) as chat:
        if is_own:
            await ask_for_own_task(chat)
        chat.owner.send("Tell me a story")
        await chat.settle()
        chat.node.finish({"text": "Shall I go on?"})
        last = await chat.reply() if is_own else (await chat.ask())[1]
        chat.owner.send("yes")
        assert await chat.reply() == last
        assert (chat.node.answers, chat.node.messages[-1][-1]) == ([], {"text": "yes"})


async def test_plain_yes_right_after_the_conversations_request_also_gets_a_hint(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        await ask_for_own_task(chat)
        chat.owner.send("yes")
        assert "reply to its message" in (await chat.reply())["text"]
        assert (chat.node.answers, chat.node.messages[-1][-1]) == ([], {"text": "yes"})


@on_each_messenger
async def test_forwarded_yes_and_caption_answer_nothing(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        _, request = await chat.ask()
        chat.owner.forward("yes", reply_to=request)
        chat.owner.send_file("yes", "a.txt", b"a", reply_to=request)
        await chat.settle()
        assert (chat.node.answers, len(chat.node.messages)) == ([], 2)


async def test_yes_from_an_inline_bot_or_an_edit_answers_nothing(paired, mock_clock):
    async with paired(mock_clock) as chat:
        _, request = await chat.ask()
        owner = chat.owner
        owner.send("yes", reply_to=request, via_bot=BOT)
        content = {"text": "yes", "reply_to_message": request["message"]}
        owner.server.push(
            edited_message=new_message(owner.server, owner.user, owner.chat, **content)
        )
        assert "Edits are not passed" in (await chat.reply())["text"]
        assert chat.node.answers == []


@on_each_messenger
async def test_strangers_yes_answers_nothing(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        _, request = await chat.ask()
        chat.stranger.send("yes", reply_to=request)
        assert await chat.reply() == request
        assert chat.node.answers == []


@pytest.mark.parametrize(
    ("presser", "place"),
    [("stranger", "owner"), ("stranger", "stranger"), ("owner", "stranger"), ("owner", "group")],
)
async def test_button_counts_only_from_the_owner_in_the_owners_chat(
    paired, mock_clock, presser, place
):
    async with paired(mock_clock) as chat:
        _, request = await chat.ask()
        where = telegram.Chat(-5, "group") if place == "group" else getattr(chat, place).chat
        message = new_message(chat.owner.server, BOT, where)
        getattr(chat, presser).approve(request | {"message": message})
        assert await chat.reply() == request
        assert (chat.node.answers, chat.stranger.received) == ([], [])


async def test_forged_button_answers_nothing(paired, mock_clock):
    async with paired(mock_clock) as chat:
        _, request = await chat.ask()
        token = request["buttons"]["Deny"].split()[1]
        for data in ("yes", f"yes {'0' * 32}", f"yes {token[:-1]}", f"always {token}", token):
            chat.owner.press(request, data=data)
            assert "no longer open" in (await chat.reply())["text"]
        assert (chat.node.answers, chat.node.messages) == ([], [])


@pytest.mark.parametrize("change", [{"state": "denied"}, {"state": "expired"}, {"answer": "deny"}])
async def test_stale_button_answers_neither_its_request_nor_a_later_one(paired, mock_clock, change):
    async with paired(mock_clock) as chat:
        request_id, request = await chat.ask()
        chat.node.requests[f"self/{request_id}"] |= change
        await chat.ask()
        chat.owner.approve(request)
        assert "no longer open" in (await chat.reply())["text"]
        assert chat.node.answers == []


async def test_answer_does_not_apply_to_a_request_that_changed_after_it_was_shown(
    paired, mock_clock
):
    async with paired(mock_clock) as chat:
        request_id, request = await chat.ask()
        chat.node.requests[f"self/{request_id}"]["hash"] = "ff" * 32
        chat.owner.approve(request)
        await chat.settle()
        assert chat.node.answers == []


@on_each_messenger
@pytest.mark.parametrize(
    ("is_trusted", "info"),
    [(False, {}), (True, {"capability": "spend"}), (True, {"value": "long " * 1_000})],
    ids=["untrusted chat", "payment", "too long"],
)
async def test_request_that_the_chat_may_not_answer_has_no_buttons_and_ignores_yes(
    paired, mock_clock, messenger, is_trusted, info
):
    async with paired(mock_clock, messenger, is_trusted=is_trusted) as chat:
        _, notice = await chat.ask(**info)
        assert "Answer it in the dashboard" in notice["text"]
        assert not any(sent["buttons"] for sent in chat.owner.received)
        for sent in chat.owner.received:
            chat.owner.send("yes", reply_to=sent)
        await chat.settle()
        assert chat.node.answers == []


async def test_untrusted_chat_cannot_use_the_button_of_a_trusted_one(paired, mock_clock):
    async with paired(mock_clock) as trusted:
        _, request = await trusted.ask()
    async with paired(mock_clock, is_trusted=False) as chat:
        _, notice = await chat.ask()
        chat.owner.press(notice, data=request["buttons"]["Allow once"])
        assert "no longer open" in (await chat.reply())["text"]
        assert chat.node.answers == []


async def test_confirmation_after_a_request_does_not_suppress_the_hint(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        await ask_for_own_task(chat)
        chat.node.confirm("Reminder r1 set:")
        chat.node.update(wait_reason="approval")
        for _ in range(3):  # a running turn is confirmed after a minute
            await chat.settle(30)
        assert "Reminder r1 set" in (await chat.reply())["text"]
        chat.owner.send("yes")
        assert "reply to its message" in (await chat.reply())["text"]
