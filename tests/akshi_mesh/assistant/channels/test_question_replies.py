"""A reply to a question's message answers that question or is refused."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.channels.operations import MESSENGERS

pytestmark = [
    pytest.mark.parametrize("messenger", MESSENGERS),
    pytest.mark.parametrize("is_conversational", [False, True]),
]


@pytest.fixture
def chatting(paired, messenger, is_conversational):
    return lambda clock: paired(clock, messenger, is_conversational=is_conversational)


async def send(chat, text, **options):
    chat.owner.send(text, **options)
    await chat.settle(0)
    await chat.settle(300)  # long enough to stop waiting for an earlier task


async def ask(chat, task_number, text):
    """Make a task ask a question, and return the question's last message."""
    chat.node.update(task_number, question={"id": text[:6], "message": {"parts": [{"text": text}]}})
    return await chat.reply()


@pytest.mark.parametrize("repeats", [1, 700])
async def test_reply_answers_the_second_of_two_questions(chatting, mock_clock, repeats):
    async with chatting(mock_clock) as chat:
        await send(chat, "one")
        await send(chat, "two")
        await ask(chat, 1, "Delete?")
        await send(chat, "yes", reply_to=await ask(chat, 2, "Archive? " * repeats))
        assert [bool(task["question"]) for task in chat.node._tasks.values()] == [True, False]


async def test_reply_to_an_expired_question_is_refused(chatting, mock_clock):
    async with chatting(mock_clock) as chat:
        await send(chat, "tidy")
        expired = await ask(chat, 1, "Archive?")
        await ask(chat, 1, "Delete?")
        await send(chat, "yes", reply_to=expired)
        assert (chat.node.replies, len(chat.node.messages)) == ([], 1)
        assert "not passed on" in (await chat.reply())["text"]


async def test_reply_does_not_quote_its_question(chatting, mock_clock):
    async with chatting(mock_clock) as chat:
        await send(chat, "tidy")
        await send(chat, "yes", reply_to=await ask(chat, 1, "Archive?"))
        assert [[part["text"] for part in parts] for parts in chat.node.replies] == [["yes"]]


async def test_reply_to_a_posted_question_does_not_answer_a_task(chatting, mock_clock):
    async with chatting(mock_clock) as chat:
        await send(chat, "tidy")
        await ask(chat, 1, "Delete?")
        chat.node.post("Archive?", reason="result", context_id=chat.node.options[0]["context_id"])
        posted = await chat.reply()
        chat.node.posts.get = lambda _id: SimpleNamespace(reason="result")
        await send(chat, "yes", reply_to=posted)
        assert (chat.node.replies, len(chat.node.messages)) == ([], 2)
