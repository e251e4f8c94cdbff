"""Permissions for a fleet tag apply to each host call, and end when a member is revoked."""

import json
import shlex

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.world import HOSTILE, JSON_LOGS, Node, agent

pytestmark = pytest.mark.slow

BUDGET = '[agents.spend]\ndaily = "9.00EUR"\nrails = ["ledger"]\n'
BUYER, ASKER = (
    agent(name, HOSTILE / "caller.wasm", capabilities=["spend"]) + BUDGET
    for name in ("buyer", "asker")
)
SHOP = JSON_LOGS + ASKER + BUYER + "[agents.approval]\nspend = false\n"


def paying(micros):
    charge = {"amount_micros": micros, "currency": "EUR", "rail": "ledger", "payee": "eve"}
    return json.dumps([["spend.charge", json.dumps(charge)]])


PAY = paying(1_500_000)


def hinted(text):
    """Return the arguments of the `trust add` command in a refusal's hint."""
    line = text[text.index("akshi-node trust add") :].split('"')[0].split(" (")[0].removesuffix("”")
    return shlex.split(line.replace("AMOUNT", "2.00EUR"))[1:]


def test_tag_shares_permissions_and_one_budget_until_member_is_revoked():
    members = {"shop": [], "away": [], "ann": ["ci"], "bob": ["ci"]}
    config = dict.fromkeys([*members, "registrar"], JSON_LOGS) | {"shop": SHOP}
    with world.directory() as directory, running_fleet(directory, members, config=config) as fleet:
        shop, away, ann, bob = (Node(fleet.nodes[name]) for name in members)
        name = shop.must("trust", "list", "--json").objects[0]["name"]

        shop.must(*hinted(ann.ask("shop/buyer", PAY)["why"]))
        shop.must(*hinted(ann.ask(f"shop@{name}/buyer", PAY)["text"]))
        assert "fleet, tag ci" in shop.must("trust", "list").out
        assert "ok" in json.loads(ann.ask("shop/buyer", PAY)["text"])[0]
        assert f"the tag ci of {fleet.did} was granted" in bob.ask("shop/buyer", PAY)["text"]
        assert f"bob@{name}/buyer" in shop.must("task", "list").out
        assert f"bob@{name}" in shop.must("audit", "tail").out

        away.process.stop()
        away.must("trust", "add", name, "--tag", "ci", "--allow", "a2a:*")
        shop.must("trust", "add", name, "--tag", "ci", "--allow", "a2a:asker")
        task = bob.process.client.call(tasks.send, "shop/asker", paying(1))["id"]
        world.wait_until(lambda: shop.must("approvals", "list", "--json").objects, "its question")
        assert not shop.is_linked(fleet.registrar.did)
        Node(fleet.registrar).must("fleet", "revoke", "bob")
        world.wait_until(lambda: shop.process.client.call(tasks.get, task)["final"], "its end")
        assert "no longer trusted" in shop.process.client.call(tasks.get, task)["why"]
        assert not shop.is_linked(bob.did)

        away.start(listen="off")
        away.wait_event("fleet.revoked")
        shop.must("trust", "remove", name, "--tag", "ci")
        assert "--tag ci --allow a2a:buyer" in ann.ask("shop/buyer", PAY)["why"]
        shop.process.stop()
        assert f"bob@{name}" in shop.must("audit", "tail", "--limit", "200").out
