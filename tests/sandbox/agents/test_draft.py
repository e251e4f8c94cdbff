"""Only a task that the owner sent directly can ask for unapproved code."""

import json
from types import SimpleNamespace

import pytest

from sandbox.agents.draft import DraftSlot, draft_message_id

ME = "did:key:me"
PEER = "did:key:peer"


def task(*, sender=ME, chain=(), cid="new"):
    message = json.dumps({"messageId": draft_message_id(cid, "nonce")})
    return SimpleNamespace(sender=sender, chain=chain, message_json=message)


@pytest.fixture
def draft():
    draft = DraftSlot(ME)
    draft.replace(SimpleNamespace(cid="new"))
    return draft


def test_owners_task_gets_only_the_version_that_it_names(draft):
    assert draft.image_for(task()) is draft.image
    assert draft.is_requested_by(task(cid="old"))
    assert draft.image_for(task(cid="old")) is None


@pytest.mark.parametrize("origin", [{"sender": PEER}, {"chain": (ME, "client.editor")}])
def test_draft_id_from_a_peer_or_a_client_is_ignored(draft, origin):
    assert not draft.is_requested_by(task(**origin))
    assert draft.image_for(task(**origin)) is None
