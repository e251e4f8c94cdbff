"""HTTP 402 payments: who may pay a challenge, and where the proof may be sent."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

PROOF = "cHJvb2Ygb2YgcGF5bWVudA"
OFFER = {
    "scheme": "exact",
    "network": "base",
    "maxAmountRequired": "10000",
    "payTo": "0x742d35Cc6634C0532925a3b844Bc9e7595f0bEb0",
    "asset": "0x833589fCD6eDb6E08f4c7C32D4f71b54bdA02913",
}
CHALLENGE = json.dumps({"x402Version": 1, "accepts": [OFFER]}).encode()


class Shop:
    """A server that requests payment, accepts it at `/pay`, and serves its content for a proof."""

    def __init__(self) -> None:
        self.shown: list[str | None] = []
        self.orders: list[dict[str, Any]] = []
        shop = self

        class Handler(QuietHandler):
            def do_GET(self) -> None:
                proof = self.headers["X-PAYMENT"]
                shop.shown.append(proof)
                if proof == PROOF:
                    self.send_body(200, b"the map, for " + proof.encode())
                else:
                    self.send_body(402, CHALLENGE)

            def do_POST(self) -> None:
                data = self.read_body()
                shop.orders.append(json.loads(data))
                self.send_body(200, json.dumps({"paid": True, "proof": PROOF}))

        self.server = LoopbackServer(Handler)

    @property
    def url(self) -> str:
        return self.server.url


@pytest.fixture(scope="module")
def shop() -> Iterator[Shop]:
    shop = Shop()
    with shop.server:
        yield shop


@pytest.fixture(scope="module")
def other() -> Iterator[Shop]:
    other = Shop()
    with other.server:
        yield other


def _agent(name: str, caller: Path, *shops: Shop) -> str:
    places = json.dumps([f"private {shop.url}" for shop in shops])
    return (
        agent(name, caller, capabilities=["spend", "http_fetch"])
        + f"[agents.endpoints]\nallowed = {places}\n"
        + '[agents.spend]\ndaily = "1.00USDC"\nrails = ["x402"]\n'
        + "[agents.approval]\nspend = false\nhttp_fetch = false\n"
    )


@pytest.fixture(scope="module", params=world.CALLERS, ids=lambda path: path.suffix)
def host(shop: Shop, other: Shop, request: pytest.FixtureRequest) -> Iterator[Node]:
    config = (
        f'[[spend.rails]]\nname = "x402"\nurl = "{shop.url}/pay"\n'
        + _agent("buyer", request.param, shop, other)
        + _agent("thief", request.param, shop, other)
    )
    with world.directory() as directory:
        node = world.node(directory, "host", config)
        with world.running(node):
            yield node


def asked(node: Node, name: str, call: str, **request: object) -> dict[str, Any]:
    (told,) = json.loads(
        node.ask(f"self/{name}", json.dumps([[call, json.dumps(request)]]))["text"]
    )
    assert PROOF not in json.dumps(told).replace("the map, for " + PROOF, "")
    return dict(told)


def fetched(node: Node, name: str, url: str, **more: object) -> dict[str, Any]:
    answer = asked(node, name, "http-fetch.fetch", url=url, **more)
    return dict(json.loads(answer["ok"])) if "ok" in answer else answer


@pytest.fixture(scope="module")
def payment(host: Node, shop: Shop) -> str:
    """Pay for the map as the buyer, and return the payment."""
    wanted = fetched(host, "buyer", f"{shop.url}/map")["payment_required"]
    assert wanted.keys() == {"challenge", "amount_micros", "currency", "rail", "payee"}
    assert (wanted["amount_micros"], wanted["currency"]) == (10_000, "USDC")
    told = json.loads(asked(host, "buyer", "spend.charge", **wanted)["ok"])
    assert told["has_proof"] is True
    assert json.loads(shop.orders[-1]["challenge"]["opaque"]) == OFFER
    return str(told["payment"])


def test_payment_proof_unlocks_paid_resource(host: Node, shop: Shop, payment: str) -> None:
    told = fetched(host, "buyer", f"{shop.url}/map", payment=payment)
    assert told["status"] == 200
    assert shop.shown[-1] == PROOF


def test_agent_cannot_use_another_agents_payment(host: Node, shop: Shop, payment: str) -> None:
    before = len(shop.shown)
    told = asked(host, "thief", "http-fetch.fetch", url=f"{shop.url}/map", payment=payment)
    assert told["code"] == "not-allowed"
    assert len(shop.shown) == before


def test_payment_proof_is_not_sent_to_another_server(host: Node, other: Shop, payment: str) -> None:
    told = asked(host, "buyer", "http-fetch.fetch", url=f"{other.url}/map", payment=payment)
    assert told["code"] == "not-allowed"
    assert other.shown == []


def test_a_challenge_of_another_agent_is_not_paid(host: Node, shop: Shop) -> None:
    wanted = fetched(host, "buyer", f"{shop.url}/map")["payment_required"]
    before = len(shop.orders)
    told = asked(host, "thief", "spend.charge", **wanted)
    assert told["code"] == "invalid"
    assert len(shop.orders) == before


@pytest.mark.parametrize("changed", [{"amount_micros": 1}, {"payee": "0xthief"}])
def test_charge_that_differs_from_challenge_is_refused(
    host: Node, shop: Shop, changed: dict[str, object]
) -> None:
    wanted = fetched(host, "buyer", f"{shop.url}/map")["payment_required"]
    before = len(shop.orders)
    told = asked(host, "buyer", "spend.charge", **{**wanted, **changed})
    assert told["code"] == "invalid"
    assert len(shop.orders) == before


def test_payment_proof_is_not_sent_while_spending_is_halted(
    host: Node, shop: Shop, payment: str
) -> None:
    host.must("spend", "kill")
    before = len(shop.shown)
    told = asked(host, "buyer", "http-fetch.fetch", url=f"{shop.url}/map", payment=payment)
    host.must("spend", "resume")
    assert told["why"].startswith("kill_switch")
    assert len(shop.shown) == before
