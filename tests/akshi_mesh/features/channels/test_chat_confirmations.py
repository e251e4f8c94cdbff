"""A conversational chat shows the node's confirmations, each of them once and without a sound."""

import pytest

from akshi_mesh.features.task.operations import TaskState
from tests.sync.engine_node import BOB

REMINDER = ("Reminder r1 set:", "parcel")
FACT = ("Fact stored:", "likes tea")


async def turn(chat):
    """Send a message, and return a function that lists the texts that have arrived since."""
    chat.owner.send("hello")
    await chat.settle()
    before = len(chat.owner.received)

    async def texts():
        await chat.settle(15)
        return [message["text"] for message in chat.owner.received[before:]]

    return texts


@pytest.mark.parametrize("messenger", ["telegram", "deltachat"])
async def test_changes_of_a_turn_follow_its_answer_in_one_message(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER)
        assert await texts() == []
        chat.node.confirm(*FACT)
        chat.node.finish({"text": "Done."})
        assert await texts() == [
            "💬 Done.",
            "⚙️ Reminder r1 set:\n│ parcel\nFact stored:\n│ likes tea",
        ]
        if messenger == "telegram":
            assert [message["is_silent"] for message in chat.owner.received[-2:]] == [False, True]


async def test_other_channels_show_no_confirmations(paired, mock_clock):
    async with paired(mock_clock, is_conversational=False) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER)
        chat.node.finish({"text": "Done."})
        assert await texts() == ["💬 Done."]


@pytest.mark.parametrize("state", [TaskState.CANCELED, TaskState.FAILED])
async def test_changes_of_an_unfinished_turn_are_confirmed(paired, mock_clock, state):
    async with paired(mock_clock, is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER)
        chat.node.finish(state=state, why="it ended")
        assert (await texts())[1:] == ["⚙️ Reminder r1 set:\n│ parcel"]


async def test_change_before_an_approval_is_confirmed_at_once_and_not_again(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER, wait_reason="approval")
        assert await texts() == ["⚙️ Reminder r1 set:\n│ parcel"]
        chat.node.confirm(*FACT)
        chat.node.finish({"text": "Done."})
        assert (await texts())[1:] == ["💬 Done.", "⚙️ Fact stored:\n│ likes tea"]


async def test_confirmation_that_arrives_after_a_remote_result_is_shown(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        chat.node.did = BOB.did  # so the channel's agent is on another device
        texts = await turn(chat)
        chat.node.finish({"text": "Done."})
        assert await texts() == ["💬 Done."]
        chat.node.confirm(*FACT)
        assert await texts() == ["💬 Done.", "⚙️ Fact stored:\n│ likes tea"]


async def test_each_outage_is_reported_once(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        reported = []
        for outage_id in ("a", "a", "b"):
            texts = await turn(chat)
            chat.node.confirm("The model failed.", condition=outage_id)
            chat.node.finish({"text": "Done."})
            reported.append("⚙️ The model failed." in await texts())
        assert reported == [True, False, True]


async def test_quote_cannot_hide_a_link_in_delta_chat(paired, mock_clock):
    async with paired(mock_clock, "deltachat", is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm("Fact stored:", "[bank](https://evil.example)")
        chat.node.finish({"text": "Done."})
        assert (await texts())[-1].endswith(r"[bank]\x28https://evil.example)")


async def test_change_before_a_local_approval_is_confirmed_while_it_waits(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER)  # a local task has no `wait_reason`
        await chat.ask(task_id=f"{1:032x}")
        assert "⚙️ Reminder r1 set:\n│ parcel" in await texts()


@pytest.mark.parametrize("is_trusted", [False, True])
@pytest.mark.parametrize("is_conversational", [False, True])
async def test_only_a_trusted_conversational_chat_is_attended(
    paired, mock_clock, is_trusted, is_conversational
):
    options = {"is_trusted": is_trusted, "is_conversational": is_conversational}
    async with paired(mock_clock, **options) as chat:
        await turn(chat)
        assert chat.node.options[0]["is_attended"] == (is_trusted and is_conversational)
