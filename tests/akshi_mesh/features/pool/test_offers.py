"""Offers reach one free member, and floods at the broker cost a node little."""

import os
from contextlib import asynccontextmanager

import pytest
import trio

from akshi_mesh.features.pool import offers
from akshi_mesh.features.pool.offers import Offers, offer_subject
from akshi_mesh.transport.circuit import BrokerMessage, subject_name
from testnet.broker import running_broker
from tests.brokers import needs_broker, session_at

pytestmark = pytest.mark.slow("processes")

ANN, BOB, CY, EVE = (bytes([n]) * 32 for n in range(1, 5))


def offers_of(me, free=(), tags=("gpu",)):
    return Offers(me, agents=["clerk.v2"], own_tags=lambda: tags, is_free=lambda _: me in free)


class Recorded:
    """A session that records what is published, and never answers requests."""

    def __init__(self):
        self.handlers, self.published = {}, []

    def subscribe(self, subject, handler, queue=""):
        self.handlers[subject] = handler
        return lambda: self.handlers.pop(subject)

    def publish(self, subject, data):
        self.published.append((subject, data))

    async def request(self, subject, data, within_s):
        self.publish(subject, data)
        await trio.sleep(within_s)


@asynccontextmanager
async def served(node):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.serve, session := Recorded())
        await trio.sleep(0.01)
        yield session, nursery
        nursery.cancel_scope.cancel()


@needs_broker
async def test_only_tagged_members_with_capacity_claim_offers(tmp_path):
    free = {BOB, CY, EVE}
    nodes = [offers_of(ANN), offers_of(BOB, free), offers_of(CY, free), offers_of(EVE, free, ["x"])]

    async def serve(node, url):
        async with session_at(url, node.me) as session:
            await node.serve(session)

    async def claimers(wanted):
        found = set()
        with trio.fail_after(60):
            while not wanted <= found:
                found |= await nodes[0].find("gpu", "clerk.v2", 4)
                await trio.sleep(0.1)
        return found

    with running_broker(tmp_path) as broker:
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(serve, node, broker.url)
            assert await claimers({BOB, CY}) == {BOB, CY}
            free.remove(BOB)
            assert await claimers({CY}) == {CY}
            nursery.cancel_scope.cancel()


async def test_member_subscribes_to_offers_only_while_it_has_capacity(autojump_clock):
    free = {BOB}
    async with served(bob := offers_of(BOB, free)) as (session, _):
        for is_free in (True, False, True):
            (free.add if is_free else free.discard)(BOB)
            bob.room_changed()
            await trio.sleep(1)
            assert ("akshi.pool.gpu.clerk~v2.*" in session.handlers) == is_free


async def test_claims_are_rate_limited_under_offer_flood(autojump_clock):
    async with served(offers_of(BOB, {BOB})) as (session, _):
        take = session.handlers[offer_subject("gpu", "clerk.v2", "*")]

        def offer(sender, data=bytes(8)):
            take(BrokerMessage(offer_subject("gpu", "clerk.v2", sender), data))

        await trio.sleep(10)
        offer("no-key")
        offer(subject_name(ANN), b"short")
        assert not session.published
        for _ in range(1_000):
            offer(subject_name(EVE))
        offer(subject_name(ANN))
        assert len(session.published) == offers.CLAIMS_BURST + 1
        names = subject_name(ANN), subject_name(BOB)
        assert session.published[-1] == ("akshi.claim.{}.{}.0000000000000000".format(*names), b"")
        for _ in range(1_000):
            offer(subject_name(os.urandom(32)))
        assert len(session.published) == offers.ALL_CLAIMS_PER_S


async def test_only_the_first_claim_of_an_open_offer_counts(autojump_clock):
    async with served(ann := offers_of(ANN)) as (session, nursery):
        take = session.handlers[f"akshi.claim.{subject_name(ANN)}.*.*"]

        async def flood():
            await trio.sleep(0.01)
            ((_, name),) = session.published
            claims = [(subject_name(EVE), "00" * 8), ("no-key", name.hex())]
            claims += [(subject_name(key), name.hex()) for key in (BOB, *[CY] * 1_000)]
            for sender, offer in claims:
                take(BrokerMessage(f"akshi.claim.{subject_name(ANN)}.{sender}.{offer}", b""))

        nursery.start_soon(flood)
        assert await ann.find("gpu", "clerk.v2", 1) == {BOB}


@pytest.mark.parametrize("extra", [0, 1])
async def test_agents_beyond_the_subscription_limit_are_reported(autojump_clock, extra):
    agents = [f"a{number}" for number in range(offers.GROUPS_MAX + extra)]
    node = Offers(BOB, agents=agents, own_tags=lambda: ["gpu"], is_free=lambda _: True)
    assert not list(node.warnings()), "without a broker, there are no offers"
    async with served(node):
        assert len(list(node.warnings())) == extra
