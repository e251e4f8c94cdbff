"""A review of refused entries spares those that a peer accepts before the owner confirms."""

import pytest

from akshi_mesh.features.journal import operations as journals
from sync.journal.view import JournalView
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, WAIT_S, nodes, until

pytestmark = pytest.mark.slow("processes")


async def test_entry_that_a_peer_accepts_after_the_review_is_not_erased(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        call = shop.node.call
        await shop.link(hub, all_writers=False)
        await hub.node.call(journals.share, JOURNAL, "shop", read_only=True)
        await until(lambda: shop.node.journal.is_read_only(JOURNAL))
        entry = await call(journals.append, JOURNAL, "wanted after all")
        await until(lambda: shop.node.mesh.journals.peers.refusing(JOURNAL))
        review = await call(journals.review_refused, JOURNAL)
        assert review["entries"] == 1

        await hub.node.call(journals.share, JOURNAL, "shop")
        await until(lambda: JournalView(hub.node.database).counts(JOURNAL)["entries"])
        await until(lambda: not shop.node.mesh.journals.peers.refusing(JOURNAL))
        assert await call(journals.wait_synced, JOURNAL, [entry["place"]], "hub", wait_s=WAIT_S)
        assert await call(journals.erase_reviewed, review["review"], is_saved=True) == 0
        assert len((await call(journals.read, JOURNAL))["entries"]) == 1
