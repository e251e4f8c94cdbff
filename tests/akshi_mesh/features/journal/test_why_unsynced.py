"""What a caller of `wait_synced` learns about a peer that no longer trusts this node."""

import pytest

from akshi_mesh.api.operation import OWNER, Caller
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
