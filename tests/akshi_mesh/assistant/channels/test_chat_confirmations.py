"""A conversational chat shows the node's confirmations, each of them once and without a sound."""

from itertools import takewhile

import pytest

from akshi_mesh.assistant.undoable_turns import shown_size
from akshi_mesh.features.task.operations import TaskState
from sandbox.assistant.rules import undoable
from sandbox.capabilities.confirmations import UndoableChange
from tests.akshi_mesh.assistant.channels.commands import record_commands
from tests.akshi_mesh.assistant.channels.fake_telegram import ApiError
from tests.sync.engine_node import BOB

REMINDER = ("Reminder r1 set:", "parcel")
FACT = ("Fact stored:", "likes tea")
TASK = f"{1:032x}"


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


async def test_short_turn_with_an_approval_has_one_confirmation(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        texts = await turn(chat)
        chat.node.confirm(*REMINDER)
        await chat.ask(task_id=TASK)
        assert len(await texts()) == 1
        chat.node.confirm(*FACT, is_approved=True)
        chat.node.finish({"text": "Done."})
        assert (await texts())[1:] == ["💬 Done.", "⚙️ Reminder r1 set:\n│ parcel\nFact stored."]


async def test_change_in_a_long_turn_is_confirmed_within_a_minute_and_not_again(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        texts = await turn(chat)
        await chat.settle(100)
        chat.node.confirm(*REMINDER)
        assert [await texts() for _ in range(3)] == [[]] * 3
        await chat.settle(5)
        assert await texts() == ["⚙️ Reminder r1 set:\n│ parcel"]
        chat.node.confirm(*FACT)
        chat.node.finish({"text": "Done."})
        assert (await texts())[1:] == ["💬 Done.", "⚙️ Fact stored:\n│ likes tea"]


async def test_consecutive_quotes_share_their_sentence(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        await turn(chat)
        for fact in ("a", "b"):
            chat.node.confirm("Fact stored:", fact)
        chat.node.finish({"text": "Done."})
        assert (await chat.reply())["text"] == "⚙️ Fact stored:\n│ a\n│ b"


async def change_note(chat, *lines):
    """Run a turn that changes a note without approval, and return its confirmation."""
    await turn(chat)
    chat.node.confirm("Note changed:", "short", lines=lines, can_undo=True)
    chat.node.finish({"text": "Done."})
    return await chat.reply()


async def test_whole_change_is_literal_text_with_a_button_for_its_turn(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        commands = record_commands(chat)
        lines = ("- **old**", f"+ https://a.example/{'x' * 200}")
        first = await change_note(chat, *lines)
        assert first["text"].splitlines()[1:] == [f"│ {line}" for line in lines]
        assert [entity["type"] for entity in first["entities"]] == ["pre"]
        assert chat.node.shown == [(TASK, 1)]
        await change_note(chat, "+ later")
        chat.owner.press(first, "Undo")
        chat.stranger.press(first, "Undo")
        assert (await chat.reply())["text"] == "⚙️ Done."
        assert commands == [("undo", TASK[:12], True)]


@pytest.mark.parametrize("can_undo", [False, True])
async def test_reply_to_an_answer_selects_its_turn_if_turns_can_be_undone(
    paired, mock_clock, can_undo
):
    async with paired(mock_clock, is_conversational=True) as chat:
        commands = record_commands(chat)
        await turn(chat)
        chat.node.finish({"text": "Hello."})
        answer = await chat.reply()
        await turn(chat)
        chat.node.confirm("Note changed:", "short", can_undo=can_undo)
        chat.node.finish({"text": "Done."})
        await chat.settle()
        chat.owner.send("/undo", reply_to=answer)
        await chat.settle()
        assert commands == [("undo", TASK if can_undo else "", True)]


async def test_delta_chat_names_undo_and_a_reply_selects_the_turn(paired, mock_clock):
    async with paired(mock_clock, "deltachat", is_conversational=True) as chat:
        commands = record_commands(chat)
        first = await change_note(chat, "+ [bank](https://evil.example)")
        assert first["text"].splitlines()[1:] == [
            r"│ + [bank]\x28https://evil.example)",
            "To undo, reply to this message with /undo",
        ]
        await change_note(chat, "+ later")
        chat.owner.send("/undo", reply_to=first)
        chat.owner.send("/undo")
        await chat.settle()
        assert commands == [("undo", TASK, True), ("undo", "", True)]


@pytest.mark.parametrize("messenger", ["telegram", "deltachat"])
@pytest.mark.parametrize("text", ["eggs", "x" * 100, "[a](b)" * 15, "<a:b> < " * 11, "😀" * 45])
async def test_largest_change_without_approval_fits_one_message(
    paired, mock_clock, messenger, text
):
    def fits(count):
        change = UndoableChange("Note changed:", "", "\n".join([f"+ {text}"] * count))
        return undoable.fits(shown_size(change, is_schedule=False), undoable.ShownSize(0, 0, 0))

    count = max(takewhile(fits, range(1, 100)))
    async with paired(mock_clock, messenger, is_conversational=True) as chat:
        last = await change_note(chat, *[f"+ {text}"] * count)
        assert last["text"].count("│") == count


async def test_change_that_the_messenger_rejects_is_not_reported_as_shown(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        await turn(chat)
        chat.owner.server.failures["sendMessage"] = ApiError(400, "Bad Request: no")
        chat.node.confirm("Note changed:", lines=("+ eggs",))
        chat.node.finish()
        await chat.settle()
        assert chat.node.shown == []


async def test_post_about_unshown_changes_is_literal_text_from_the_node(paired, mock_clock):
    async with paired(mock_clock, "deltachat") as chat:
        commands = record_commands(chat)
        chat.node.post("Unseen:\n│ + *a* [b](c)", reason="changes")
        assert (await chat.reply())["text"] == "⚙️ Unseen:\n│ + *a* [b]\\x28c)"
        chat.owner.send("/undo_0123456789ab")
        await chat.settle()
        assert commands == [("undo", "0123456789ab", True)]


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


@pytest.mark.parametrize("is_trusted", [False, True])
@pytest.mark.parametrize("is_conversational", [False, True])
async def test_only_a_trusted_conversational_chat_is_attended(
    paired, mock_clock, is_trusted, is_conversational
):
    options = {"is_trusted": is_trusted, "is_conversational": is_conversational}
    async with paired(mock_clock, **options) as chat:
        await turn(chat)
        assert chat.node.options[0]["is_attended"] == (is_trusted and is_conversational)
