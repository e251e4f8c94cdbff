"""What waits while a node is on hold."""

import pytest
import trio
import trio.testing

from akshi_mesh.context.hold_state import HoldState
from akshi_mesh.storage.hold import CONFIRM, EVERYTHING, AccessKind, place_hold
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import PortRefused

PEERS, MEMBERS, TOKENS, SECRETS, MONEY, AGENTS = AccessKind


@pytest.fixture
def held(tmp_path):
    def held(*kinds, **sources):
        (tmp_path / "node.hold").unlink(missing_ok=True)
        place_hold(tmp_path / "node.hold", kinds, "it was repaired")
        return HoldState(tmp_path / "node.hold", **sources)

    return held


def agent(*capabilities, **settings):
    spec = AgentSpec("clerk", "/clerk.wasm", frozenset(capabilities))
    for name, value in settings.items():  # only their presence matters
        object.__setattr__(spec, name, value)
    return spec


@pytest.mark.parametrize(
    ("spec", "has_secrets", "expected"),
    [
        (agent(Capability.JOURNAL, Capability.DATABASE, Capability.A2A), True, set()),
        (agent(Capability.HTTP_FETCH), False, {AGENTS}),
        (agent(Capability.MCP), True, {AGENTS, SECRETS}),
        (agent(Capability.SPEND, spend="a budget"), False, {AGENTS, MONEY}),
        (agent(postgres=("stock",)), True, {AGENTS, SECRETS}),
        (agent(s3=("photos",)), True, {AGENTS, SECRETS}),
        (agent(url="http://127.0.0.1:1"), False, {AGENTS}),
        (agent(Capability.INFERENCE), True, {PEERS}),
        (None, True, set()),
    ],
)
def test_agent_waits_only_for_what_it_could_need(held, spec, has_secrets, expected):
    def delays(*kinds):
        hold = held(*kinds, has_secrets=lambda: has_secrets, access_of_models=lambda: {PEERS})
        return hold.delays(spec)

    assert {kind for kind in EVERYTHING if delays(kind)} == expected
    assert not delays()


def test_only_the_held_kinds_are_refused(held):
    hold = held(MONEY)
    hold.require(SECRETS)
    with pytest.raises(PortRefused, match=CONFIRM):
        hold.require(MONEY)
    assert "uses no money until" in hold.current.describe()


async def test_lifting_wakes_the_waiters_and_outlasts_a_restart(held, tmp_path):
    hold = held(PEERS)
    await hold.wait_for(MONEY)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold.wait_for, PEERS)
        await trio.testing.wait_all_tasks_blocked()
        assert nursery.child_tasks
        hold.lift()
    assert not hold.holds(PEERS)
    assert HoldState(tmp_path / "node.hold").current is None


def test_hold_stays_if_its_marker_cannot_be_deleted(tmp_path):
    (tmp_path / "node.hold").mkdir()
    hold = HoldState(tmp_path / "node.hold")
    with pytest.raises(OSError, match=r"node\.hold"):
        hold.lift()
    assert hold.holds(PEERS)


async def test_only_an_agent_that_needs_the_held_access_waits(held):
    hold = held(AGENTS)
    await hold.wait_for_agent(agent(Capability.JOURNAL))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold.wait_for_agent, agent(Capability.HTTP_FETCH))
        await trio.testing.wait_all_tasks_blocked()
        assert nursery.child_tasks
        hold.lift()
