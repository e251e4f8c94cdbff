"""The calls that one task waits for at the same time share one message and one answer."""

import pytest

from akshi_mesh.context.providers.owner import ApprovalText
from akshi_mesh.features.approvals.operations import REMEMBER
from akshi_mesh.features.channels.operations import MESSENGERS


def requests_in(chat):
    return [sent for sent in chat.owner.received if "Approval needed" in sent["text"]]


async def ask_step(chat, *values, **second):
    """Open a request of one task for each value. Return the messages that ask."""
    for number, value in enumerate(values):
        chat.node.ask(value, **{"task_id": "step"} | (second if number else {}))
    await chat.settle()
    return requests_in(chat)


@pytest.mark.parametrize("messenger", MESSENGERS)
@pytest.mark.parametrize(("word", "outcome"), [("yes", "Allowed."), ("no", "Denied.")])
async def test_one_answer_decides_each_call_shown_and_no_later_one(
    paired, mock_clock, messenger, word, outcome
):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        (request,) = await ask_step(chat, "figs", "nuts")
        assert ("figs" in request["text"], "nuts" in request["text"]) == (True, True)
        await ask_step(chat, "gin")
        chat.owner.send(word, reply_to=request)
        assert (await chat.reply())["text"].count(outcome) == 2
        assert chat.node.answers == [("apr-1", word == "yes"), ("apr-2", word == "yes")]


async def test_press_leaves_a_call_that_was_denied_elsewhere(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        (request,) = await ask_step(chat, "figs", "nuts")
        chat.node.end_request("apr-1", state="denied")
        await chat.settle()
        chat.owner.press(request, "Allow all 2")
        text = (await chat.reply())["text"]
        assert text.index("Denied.") < text.index("figs") < text.index("Allowed.")
        assert chat.node.answers == [("apr-2", True)]


async def test_request_that_is_announced_again_is_not_shown_again(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        await ask_step(chat, "figs", "nuts")
        chat.node.end_request("apr-2")
        assert len(await ask_step(chat)) == 1


@pytest.mark.parametrize(
    "second", [{"task_id": "other"}, {"function": REMEMBER}, {"price": "1EUR"}, {"is_cut": True}]
)
async def test_call_that_needs_its_own_decision_is_not_shared(paired, mock_clock, second):
    async with paired(mock_clock, is_conversational=True) as chat:
        request, _ = await ask_step(chat, "figs", "nuts", **second)
        chat.owner.approve(request)
        await chat.settle()
        assert chat.node.answers == [("apr-1", True)]


@pytest.mark.parametrize(("is_conversational", "value"), [(True, "a" * 3_000), (False, "a")])
async def test_long_calls_and_plain_channels_get_a_message_each(
    paired, mock_clock, is_conversational, value
):
    async with paired(mock_clock, is_conversational=is_conversational) as chat:
        requests = await ask_step(chat, value, value)
        assert [list(request["buttons"]) for request in requests] == [["Allow once", "Deny"]] * 2


async def test_why_lists_the_sources_and_decides_nothing(paired, mock_clock):
    text = ApprovalText("clerk wants to write", (), "it writes", ("from a.example",), "", "Write")
    async with paired(mock_clock, "deltachat") as chat:
        _, request = await chat.ask(text=text)
        chat.owner.send("why", reply_to=request)
        assert "From a.example." in (await chat.reply())["text"]
        assert chat.node.answers == []
