"""The limits and the names in the list of a tag's nodes. Real nodes are in the client's tests."""

from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.task import recipients
from identity.keys import SigningKey

ME, *OTHERS = (SigningKey.from_seed(bytes([number]) * 32) for number in range(3))


async def names_of_namesakes():
    async def members_with(tag):
        return [Member(key.public_key, "lab", frozenset({tag})) for key in OTHERS]

    store = SimpleNamespace(fleets={})
    trust = SimpleNamespace(store=store, self_tags={"gpu"}, name_of=lambda _: "lab@acme")
    fleet = SimpleNamespace(members_with=members_with, require_registrar=lambda _: None)
    found = await recipients.find_recipients(trust, fleet, OWNER, "@gpu/clerk", me=ME.public_key)
    return set(found["targets"])


async def test_nodes_that_share_a_name_are_listed_by_did():
    assert await names_of_namesakes() == {"self", *(str(key.did) for key in OTHERS)}


async def test_too_many_nodes_are_refused(monkeypatch):
    monkeypatch.setattr(recipients, "RECIPIENTS_MAX", 2)
    with pytest.raises(BadRequest, match=r"3 nodes .* the limit is 2"):
        await names_of_namesakes()
