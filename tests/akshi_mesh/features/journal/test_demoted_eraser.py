"""A node whose upstream has made a journal read-only signs no further erasures."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.trust import operations as trust
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.journal.sites import join, shows

pytestmark = pytest.mark.slow("processes")


async def test_demoted_eraser_erases_no_record_but_destroys_its_hidden_copies(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        trees = north.node.mesh.journals.trees
        await join(north, hq)
        for record_id in "rope", "tent":
            await north.node.call(records.update, "stock", record_id, {"qty": 1})
        await shows(hq, 2)
        await hq.node.call(records.erase, "stock", "tent")
        await until(lambda: trees.view.hidden("stock", "tent"))
        await hq.node.call(journals.share, "stock", "north", read_only=True)
        await hq.node.call(trust.add, "north", allow=["eraser:stock"])
        await until(lambda: trees.is_read_only("stock") and trees.may_clean_up("stock"))
        with pytest.raises(Denied, match="read-only"):
            await north.node.call(records.erase, "stock", "rope")
        assert (await north.node.call(records.get, "stock", "rope"))["record"]
        await north.node.call(records.erase, "stock", "tent")
        assert not trees.view.hidden("stock", "tent")
