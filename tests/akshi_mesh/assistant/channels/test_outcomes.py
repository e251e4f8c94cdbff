"""The outcome of an approval request replaces its message."""

import pytest

from akshi_mesh.assistant.channels.outbound import _failure_of
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.outcomes import ChatOutcomes
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.assistant.channels.telegram import LIMITS
from akshi_mesh.features.channels.operations import MESSENGERS
from tests.akshi_mesh.assistant.channels.fake_telegram import ApiError

on_each_messenger = pytest.mark.parametrize("messenger", MESSENGERS)


async def sent_after(chat, request):
    await chat.settle()
    return chat.owner.received[chat.owner.received.index(request) + 1 :]


def id_of(sent):
    return sent["message"].message_id if "message" in sent else sent["id"]


@on_each_messenger
async def test_answer_edits_the_request_and_adds_no_message(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        _, request = await chat.ask()
        chat.owner.send("yes", reply_to=request)
        (edit,) = await sent_after(chat, request)
        assert (edit["edits"], edit["buttons"]) == (id_of(request), {})
        assert edit["text"] == "⚙️ Allowed once.\nclerk wants to write this:\n│ note: buy milk"


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        ({"state": "used"}, "Allowed."),
        ({"answer": "deny"}, "Denied."),
        ({"state": "expired"}, "Expired"),
        ({"state": "withdrawn"}, "No longer needed."),
    ],
)
async def test_request_that_ends_elsewhere_is_edited(paired, mock_clock, change, outcome):
    async with paired(mock_clock) as chat:
        request_id, request = await chat.ask()
        _, other = await chat.ask()
        chat.node.end_request(request_id, **change)
        (edit,) = await sent_after(chat, other)
        assert edit["edits"] == id_of(request)
        assert edit["text"].startswith(f"⚙️ {outcome}")


async def test_own_request_is_edited_although_its_message_has_the_nodes_did(paired, mock_clock):
    async with paired(mock_clock) as chat:
        node = chat.node
        # A real node announces its own requests under "self", and describes them with its DID.
        request_id = node.ask(node=str(node.did))
        node.requests[f"{node.did}/{request_id}"] = node.requests[f"self/{request_id}"]
        request = await chat.reply()
        node.end_request(request_id, state="expired")
        assert [sent["edits"] for sent in await sent_after(chat, request)] == [id_of(request)]


async def test_outcome_shows_no_values_to_a_chat_that_could_not_answer(paired, mock_clock):
    async with paired(mock_clock, is_trusted=False) as chat:
        request_id, notice = await chat.ask()
        request = chat.node.requests[f"self/{request_id}"]
        text = request["text"]._replace(outline="clerk wants to write")
        chat.node.end_request(request_id, state="denied", text=text)
        (edit,) = await sent_after(chat, notice)
        assert edit["text"] == "⚙️ Denied.\nclerk wants to write."


async def test_outcome_follows_silently_if_the_message_cannot_be_edited(paired, mock_clock):
    async with paired(mock_clock) as chat:
        _, request = await chat.ask()
        gone = ApiError(400, "Bad Request: message to edit not found")
        chat.owner.server.failures["editMessageText"] = gone
        chat.owner.press(request, "Deny")
        (message,) = await sent_after(chat, request)
        assert ("edits" in message, message["is_silent"]) == (False, True)
        assert message["text"].startswith("⚙️ Denied.\nclerk wants to write")


async def test_request_is_shown_again_after_its_node_rejects_the_answer(paired, mock_clock):
    async with paired(mock_clock) as chat:
        request_id, request = await chat.ask()
        chat.node.end_request(request_id, answer="approve")
        await chat.settle()
        chat.node.end_request(request_id, answer=None)
        _, again = await sent_after(chat, request)
        chat.owner.approve(again)
        (edit,) = await sent_after(chat, again)
        assert (chat.node.answers, edit["edits"]) == ([(request_id, True)], id_of(again))


async def test_request_that_was_deleted_during_a_restart_is_closed_once(paired, mock_clock):
    async with paired(mock_clock) as chat:
        await chat.ask()
        chat.node.requests.clear()
        store = ChannelStore(chat.node.database, "phone")
        restarted = ChatOutcomes(chat.node, store, ChatOutbox(chat.node, store, LIMITS))
        await restarted.close_ended()
        await restarted.close_ended()
        _, content = store.next_unsent()
        assert (store.count_unsent(), content["text"]) == (1, "⚙️ That request is no longer open.")


@pytest.mark.parametrize("outcome", ["failed", "unknown"])
def test_failure_says_if_its_outcome_is_unknown(outcome):
    task = {"id": "ab", "state": "TASK_STATE_FAILED", "why": "lost", "hint": "", "outcome": outcome}
    assert ("Find out before" in _failure_of(task)) == (outcome == "unknown")
