"""The owner chooses a fact's kind in a chat, and only that choice declassifies it."""

import pytest

from akshi_mesh.features.approvals.operations import FACT_KINDS, NOT_PRIVATE, PRIVATE, REMEMBER
from akshi_mesh.features.channels.operations import MESSENGERS

PLAIN = "by channel phone"


def note_of(chat, request_id):
    return chat.node.requests[f"self/{request_id}"].get("note")


@pytest.mark.parametrize(
    ("is_public", "label", "note"),
    [
        (False, "Remember", NOT_PRIVATE),
        (False, "Remember privately", PLAIN),
        (True, "Remember", PLAIN),
        (True, "Remember privately", PRIVATE),
    ],
)
async def test_button_stores_the_kind_that_it_names(paired, mock_clock, is_public, label, note):
    async with paired(mock_clock, is_conversational=True) as chat:
        request_id, request = await chat.ask(function=REMEMBER, is_public=is_public)
        assert list(request["buttons"]) == ["Remember", "Remember privately", "Deny"]
        assert FACT_KINDS in request["text"]
        chat.owner.press(request, label)
        await chat.settle()
        assert (chat.node.answers, note_of(chat, request_id)) == ([(request_id, True)], note)


@pytest.mark.parametrize("messenger", MESSENGERS)
async def test_only_the_reply_remember_declassifies(paired, mock_clock, messenger):
    notes = {"Remember": NOT_PRIVATE, "private": PLAIN, "Remember privately.": PLAIN, "yes": PLAIN}
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        for word, note in notes.items():
            request_id, request = await chat.ask(function=REMEMBER)
            assert request["buttons"] or '"remember", "private" or "no"' in request["text"]
            chat.owner.send(word, reply_to=request)
            await chat.settle()
            assert note_of(chat, request_id) == note


@pytest.mark.parametrize(
    ("is_conversational", "function"), [(False, REMEMBER), (True, "memory.forget")]
)
async def test_choice_that_was_not_offered_answers_nothing(
    paired, mock_clock, is_conversational, function
):
    async with paired(mock_clock, is_conversational=is_conversational) as chat:
        _, request = await chat.ask(function=function)
        assert list(request["buttons"]) == ["Allow once", "Deny"]
        assert ("will be private" in request["text"]) == (function == REMEMBER)
        chat.owner.press(request, data=request["buttons"]["Deny"].replace("no", "remember", 1))
        chat.owner.send("remember", reply_to=request)
        await chat.settle()
        assert chat.node.answers == []
