"""docs/spec/pools.md matches the code, and a pool rule applies only to its pool."""

import hashlib
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.features.pool.claims import Claims
from akshi_mesh.features.pool.messages import BatchKind, BatchTerms, Room, RoomMessage, Standing
from identity.errors import Malformed
from identity.trust import CapRight
from sandbox.capabilities.a2a import AgentAddress, SendTask
from sandbox.capabilities.base import Allow, NodeState
from sandbox.errors import MalformedInput
from sync.tasks.messages import Placement, TaskBody
from tests.sandbox.fakes import FRIEND, ME

PAGE = (Path(__file__).parents[4] / "docs/spec/pools.md").read_text()


def vector(name):
    block = re.search(rf"^```hex {name}\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)[1]
    return bytes.fromhex("".join(line.partition("#")[0] for line in block.splitlines()))


def test_room_messages_match_spec_vectors():
    assert RoomMessage("clerk", 7).encode() == vector("question")
    assert RoomMessage("clerk", 7, Room(Standing.OPEN, 1, 3)).encode() == vector("answer")


def test_batch_messages_match_spec_vectors():
    assert RoomMessage("clerk", 7, batch=BatchKind.PREFETCHED).encode() == vector("batch")
    response = RoomMessage("clerk", 7, Room(Standing.OPEN, 1, 0), terms=BatchTerms(True, 7))
    assert response.encode() == vector("terms")


@pytest.mark.parametrize(
    "fields",
    [
        {"terms": BatchTerms(True, 7)},
        {"terms": BatchTerms(True, 7), "room": Room(Standing.DRAINING)},
        {"batch": BatchKind.PLAIN, "room": Room(Standing.OPEN)},
    ],
)
def test_batch_field_in_the_wrong_message_is_malformed(fields):
    with pytest.raises(Malformed):
        RoomMessage.decode(RoomMessage("clerk", 7, **fields).encode())


def test_pool_task_id_matches_spec_and_depends_on_author():
    body, author = TaskBody.decode(vector("task")), vector("author")
    assert body.placement == Placement("gpu", may_move=True)
    bare = hashlib.sha256(b"\xa4" + vector("task")[1:-7]).digest()
    assert hashlib.sha256(b"akshi-mesh/pool" + author + bare + b"gpu").digest() == vector("id")
    assert body.pool_task_id(author) == vector("id") != body.pool_task_id(bytes(32))
    assert replace(body, placement=Placement("gpu", False)).pool_task_id(author) == vector("id")


@pytest.mark.parametrize("name", ["answer", "batch", "terms"])
@given(st.integers(0, 18), st.binary(max_size=4))
def test_mutated_room_message_round_trips_or_is_malformed(name, at, noise):
    data = vector(name)[:at] + noise + vector(name)[at + 1 :]
    with suppress(Malformed):
        assert RoomMessage.decode(data).encode() == data


def test_only_fresh_answer_to_latest_query_counts():
    claims, free, full = Claims(lambda *_: 0), Room(Standing.OPEN, 1), Room(Standing.OPEN, 0, 1)
    old, last = claims.ask(b"bob", "clerk", 0), claims.ask(b"bob", "clerk", 0)
    assert not claims.answered(b"bob", replace(old, room=free), 0)
    assert not claims.answered(b"eve", replace(last, room=free), 0)
    taken = [
        claims.answered(b"bob", replace(last, room=claimed), 0) for claimed in [full, free] * 50
    ]
    assert taken == [True, True] + [False] * 98
    assert claims.best([b"bob", b"eve"], "clerk", 0.1) == (b"bob", 0)
    assert claims.best([b"bob"], "clerk", 1) is None


@pytest.mark.parametrize(
    ("rule", "target", "is_allowed"),
    [
        ("@gpu/clerk", "@gpu/clerk", True),
        ("@gpu/cl*", "@gpu/clerk", True),
        ("@gpu/clerk", "@gpu/other", False),
        ("@gpu/*", "@gpu2/clerk", False),
        ("@gpu/*", f"{FRIEND}/clerk", False),
        (f"{FRIEND}/*", "@gpu/clerk", False),
        ("self/*", "@gpu/clerk", False),
    ],
)
def test_pool_rule_allows_only_that_pool(rule, target, is_allowed):
    agent = SimpleNamespace(name="asker", peers_allowed=(rule,))
    call = SendTask(AgentAddress.parse(target), "[]")
    verdict = call.decide(agent, NodeState(ME, lambda _name: FRIEND))
    assert (verdict == Allow(target)) == is_allowed
    assert CapRight("a2a", rule).resolve_self(ME).covers_target(target) == is_allowed


@pytest.mark.parametrize("text", ["@/clerk", "@*/clerk", "@GPU/clerk", "@a.b/clerk", "@a>/clerk"])
def test_invalid_tag_is_rejected_in_pool_address(text):
    with pytest.raises(MalformedInput, match="expected a tag"):
        AgentAddress.parse(text)
    with pytest.raises(Malformed, match="expected a tag"):
        CapRight("a2a", text)
