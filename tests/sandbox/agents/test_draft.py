"""Which tasks get an agent's draft."""

import json
from types import SimpleNamespace

import pytest

from sandbox.agents.draft import DraftSlot, draft_message_id
from sandbox.ports import TaskRun

ME = "did:key:zMe"
DRAFT_ID = draft_message_id("bafyone", "1f")


def task(message_id=DRAFT_ID, sender=ME, chain=(), text=""):
    message = json.dumps({"messageId": message_id, "parts": [{"text": text}]})
    return TaskRun(bytes(32), "clerk", sender, sender, chain, message, 0)


@pytest.fixture
def draft():
    draft = DraftSlot(ME)
    draft.replace(SimpleNamespace(cid="bafyone", close=lambda: None))
    return draft


@pytest.mark.parametrize(
    "other",
    [
        task(sender="did:key:zPeer"),
        task(chain=(f"{ME}/clerk",)),
        task(message_id="1", text=DRAFT_ID),
    ],
    ids=["peer", "agent or client", "id in the text"],
)
def test_only_the_owners_direct_task_gets_the_draft(draft, other):
    assert draft.image_for(task()) is draft.image
    assert not draft.is_requested_by(other)
    assert draft.image_for(other) is None


def test_task_of_an_earlier_draft_gets_no_other_code(draft):
    draft.replace(SimpleNamespace(cid="bafytwo", close=lambda: None))
    assert draft.is_requested_by(task())
    assert draft.image_for(task()) is None
