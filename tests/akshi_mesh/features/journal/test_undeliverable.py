"""What a caller of `wait_synced` learns about a peer that rejects this node or its entries."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.cli.peer_rows import describe_peer
from akshi_mesh.features.journal import delivery
from akshi_mesh.features.journal import operations as journals
from sync.journal.view import JournalView
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, nodes, until

pytestmark = pytest.mark.slow("processes")


async def test_token_learns_the_reason_but_not_the_names_of_other_journals(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await shop.link(hub)
        for node, peer in ((hub, shop), (shop, hub)):
            await node.node.call(journals.share, "payroll", peer.name)
        await shop.node.call(journals.append, "payroll", "private")
        await until(lambda: JournalView(hub.node.database).counts("payroll")["entries"])
        hub.node.trust.remove("shop")
        await until(lambda: shop.node.links.info(hub.key).cause == "unanswered")

        async def why(caller):
            return await journals.why_unsynced.function(shop.node.journal, caller, JOURNAL, "hub")

        token = Caller("till", frozenset({"journal:read"}), frozenset(), journals=(JOURNAL,))
        assert "journal:payroll" in await why(OWNER)
        assert "hub is reachable" in await why(token)
        assert "payroll" not in await why(token)


async def deliver(writer, text="text"):
    entry = await writer.node.call(journals.append, JOURNAL, text)
    return await writer.node.call(journals.wait_synced, JOURNAL, [entry["place"]], "hub", wait_s=10)


async def test_wait_fails_only_while_the_peer_rejects_this_node(tmp_path, monkeypatch):
    monkeypatch.setattr(delivery, "REJECTED_S", 0.0)
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await shop.link(hub)
        assert await deliver(shop)
        hub.node.trust.remove("shop")
        await until(lambda: not shop.node.links.is_linked(hub.key))
        with pytest.raises(Denied, match="hub is reachable"):
            await deliver(shop)
        hub.node.trust.add(str(shop.node.did), allow=[f"journal:{JOURNAL}"])
        assert await deliver(shop)


async def test_wait_fails_only_while_the_quota_on_the_peer_is_used_up(tmp_path):
    async with nodes(tmp_path, hub="[quota]\njournal_mb = 1\n", shop="") as (hub, shop):
        await shop.link(hub)
        with pytest.raises(Denied, match="quota"):  # noqa: PT012
            for _ in range(100):
                assert await deliver(shop, "x" * 16_000)
        assert "quota" in describe_peer(shop.node.node.peers.all()[0])

        await hub.node.journal.drop(JOURNAL)
        await until(lambda: "quota" not in describe_peer(shop.node.node.peers.all()[0]))
        assert await deliver(shop)
