"""No read shows a mark, and no sender of a task can choose one."""

import pytest

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.writes import NewEntry
from sandbox.formats.journal_search import FindEntries
from sync.errors import MalformedTask
from sync.journal.content import FILES_MARK, PATCH_MARK, text_with_files
from sync.tasks.messages import TaskBody, check_task
from tests.akshi_mesh.features.records.desk import Desk
from tests.sync.engine_node import ALICE


@pytest.mark.parametrize("mark", [PATCH_MARK, FILES_MARK])
@pytest.mark.parametrize("chain", ["{0}/a{1}", "{0}/client.a{1}", "{0}{1},{0}/a", "{0}/a{1},{0}/b"])
def test_no_sender_in_a_chain_can_end_in_a_mark(chain, mark):
    def check(suffix):
        hops = tuple(chain.format(ALICE.did, suffix).split(","))
        check_task(TaskBody("echo", "1", hops, "{}"), ALICE.public_key)

    check("")
    with pytest.raises(MalformedTask):
        check(mark)


async def test_search_skips_patches_and_reads_show_no_mark():
    desk = Desk()
    journals = desk.journals
    await desk.update("17", {"part": "roof"})
    journals.writes.commit(
        OWNER, "notes", [NewEntry("", text_with_files("a\nroof", []), FILES_MARK)]
    )
    journals.journal_search._index.catch_up(desk.database, budget_s=60)
    for mode in ("keyword", "vector"):
        page = await journals.search("notes", FindEntries("roof", mode, 10))
        assert [entry["text"] for entry in page["entries"]] == ["a\nroof"]
    entries = (await journals.read("notes", after=None, limit=10))["entries"]
    assert [entry["record"] for entry in entries] == ["17", None]
    for entry in entries:
        (fact,) = await journals.why(bytes.fromhex(entry["id"]))
        assert fact["originator"] == entry["originator"] == str(ALICE.did)
    desk.erase_places([entries[0]["place"]])
    assert await journals.journal_search.erase()
    assert await journals.journal_search.places(bytes.fromhex(entries[0]["id"])) == []
