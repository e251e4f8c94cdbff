"""The lines that erased and undone changes leave, in the export and on the dashboard."""

import json

import pytest

from akshi_mesh.commands.records.history_export import history_rows
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.journal.sites import join, shows
from tests.akshi_mesh.gateways.dashboard.pages.browsing import browsing

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def steal(hq, north, south):
    """Let north write and delete, and undo it all before south has read any record."""
    await join(north, hq)
    await join(south, hq)
    take = {"qty": {"add": -9}}
    await north.node.call(records.update, "stock", "rope", {"note": "<i>"}, apply=take, by="<b>")
    await north.node.call(records.delete, "stock", "rope")
    await shows(south, 2)
    await hq.node.call(journals.remove_writer, "north", after_ms=1)
    await shows(south, 0)


async def exported(member):
    page = await member.node.call(records.histories, "stock")
    return [
        {"id": item["id"], **row}
        for item in page["histories"]
        for row in history_rows(item["history"])
    ]


async def test_export_keeps_undone_values_out_of_the_columns_of_fields(tmp_path):
    async with nodes(tmp_path, hq="", north="", south="") as (hq, north, south):
        await steal(hq, north, south)
        edit, deletion = await exported(south)
    assert (edit["id"], edit["_change"], edit["_decider"]) == ("rope", "undone", "hq")
    assert (edit["_writer"], edit["_by"]) == ("north", "<b>")
    assert edit["_undone"] == {"note": "<i>", "_add qty": -9}
    assert not edit.keys() & {"note", "qty", "_add qty"}
    assert deletion["_undone"] == {"_deleted": True}


async def test_dashboard_shows_a_record_whose_changes_are_all_undone(tmp_path):
    async with nodes(tmp_path, hq="", north="", south="") as (hq, north, south):
        await steal(hq, north, south)
        async with browsing(south) as browser:
            page = await browser.ask("/journals/stock/record?id=rope")
    assert page.status == 200
    for shown in ("Undone by hq", "&lt;i&gt;", "&lt;b&gt;", "Deleted the record"):
        assert shown in page.text
    assert "This record is deleted" not in page.text


async def test_erasure_takes_the_values_and_the_user_from_an_undone_line(tmp_path):
    async with nodes(tmp_path, hq="", north="", south="") as (hq, north, south):
        await steal(hq, north, south)
        await hq.node.call(records.erase, "stock", "rope")
        for member in hq, south:
            view = member.node.mesh.journals.trees.view
            await until(lambda view=view: not view.history("stock", "rope")[0].is_cut)
            rows = [row for row in await exported(member) if row["_writer"] == "north"]
            assert rows[0]["_change"] == "erased"
            assert "<" not in json.dumps(rows)
