"""A large journal is embedded on demand, and no search is silently partial."""

import json

import pytest
import trio

from akshi_mesh.features.agents.running.journal_adapter import JournalAdapter
from akshi_mesh.features.journal import operations, search
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.gateways import mcp
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.journal_search import FindEntries
from sync import search as indexing
from sync.embeddings import HashingEmbedder
from sync.search import SearchIndex
from tests.akshi_mesh.features.journal.world import APP, journal_with

TEXTS = [*(f"filler {number}" for number in range(9)), "the kettle is in the shed"]
MODES = ["keyword", "vector", "hybrid"]


class OtherEmbedder(HashingEmbedder):
    model = "other"


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    """Make `TEXTS` a large journal, of which each attempt indexes one entry."""
    monkeypatch.setattr(indexing, "EAGER_ENTRIES", len(TEXTS) - 1)
    monkeypatch.setattr(indexing, "_ADDED", 1)
    monkeypatch.setattr(indexing, "_HASHED", 1)
    monkeypatch.setattr(search, "FRESH_S", 0)


def unembedded(index, journals):
    """Run the background indexer to its end, and count the entries without an embedding."""
    assert index.catch_up(journals.database, budget_s=60)
    assert index.waiting(journals.database, "notes", embeds=False) == 0
    return index.waiting(journals.database, "notes", embeds=True)


async def agent_finds(journals, mode):
    adapter = JournalAdapter(None, journals.journal_search, {}, journals.clock)
    page = await adapter.find(journal="notes", search=FindEntries("kettle", mode, 1))
    return [entry["text"] for entry in json.loads(page)["entries"]]


def test_small_journal_is_embedded_until_it_grows_large(tmp_path):
    journals = journal_with(*TEXTS[:-1])
    index = SearchIndex.at(tmp_path, HashingEmbedder())
    assert unembedded(index, journals) == 0
    journals.append("notes", TEXTS[-1], tag="")
    assert unembedded(index, journals) == 1
    index.close()
    assert unembedded(SearchIndex.at(tmp_path, HashingEmbedder()), journals) == 1


@pytest.mark.parametrize("mode", MODES)
async def test_large_journal_stays_embedded_only_after_a_semantic_search(tmp_path, mode):
    journals = journal_with(*TEXTS)
    index = SearchIndex.at(tmp_path, HashingEmbedder())
    assert unembedded(index, journals) == len(TEXTS)
    journals.journal_search = JournalSearch(journals.database, index)
    assert await agent_finds(journals, mode) == TEXTS[-1:]
    index.close()
    journals.append("notes", "after a restart", tag="")
    restarted = SearchIndex.at(tmp_path, HashingEmbedder())
    assert unembedded(restarted, journals) == (len(TEXTS) + 1 if mode == "keyword" else 0)


@pytest.mark.parametrize("mode", MODES)
async def test_search_waits_for_the_whole_index(mode):
    page = await operations.search.function(journal_with(*TEXTS), APP, "notes", "kettle", mode=mode)
    assert page["entries"][0]["text"] == TEXTS[-1]
    assert page["notes"] == []


async def test_search_waits_for_a_new_model(tmp_path):
    journals = journal_with(*TEXTS[-3:])
    index = SearchIndex.at(tmp_path, HashingEmbedder())
    assert unembedded(index, journals) == 0
    index.close()
    index = SearchIndex.at(tmp_path, OtherEmbedder())
    journals.journal_search = JournalSearch(journals.database, index)
    assert await agent_finds(journals, "vector") == TEXTS[-1:]


async def test_search_does_not_wait_for_other_journals():
    journals = journal_with(TEXTS[-1])
    for text in TEXTS:
        journals.append("other", text, tag="")
    assert await agent_finds(journals, "hybrid") == TEXTS[-1:]
    index = journals.journal_search._index
    assert index.waiting(journals.database, "other", embeds=False) == len(TEXTS)


async def test_search_does_not_wait_for_entries_that_are_newer_than_itself(monkeypatch):
    monkeypatch.setattr(search, "FRESH_S", 60)
    journals = journal_with(*TEXTS)
    index = journals.journal_search._index
    catch_up = index.catch_up

    def overtaken(*arguments, **options):
        is_done = catch_up(*arguments, **options)
        trio.from_thread.run_sync(lambda: journals.append("notes", "newer", tag=""))
        return is_done

    monkeypatch.setattr(index, "catch_up", overtaken)
    assert await agent_finds(journals, "hybrid") == TEXTS[-1:]


async def test_waiting_search_lets_the_same_client_read():
    journals = journal_with(*TEXTS)
    finished = []

    async def call(operation, *words):
        await operation.function(journals, APP, "notes", *words)
        finished.append(operation)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, operations.search, "kettle")
        while not journals.journal_search._index_turn.locked():
            await trio.lowlevel.checkpoint()
        await call(operations.newest)
    assert finished == [operations.newest, operations.search]


@pytest.mark.parametrize("mode", MODES)
async def test_agent_fails_if_the_index_stays_behind(monkeypatch, mode):
    monkeypatch.setattr(search, "WAIT_S", 0)
    with pytest.raises(PortRefused) as refused:
        await agent_finds(journal_with(*TEXTS), mode)
    assert refused.value.code is FaultCode.UNAVAILABLE


async def test_search_that_gave_up_wakes_the_background_indexer(monkeypatch):
    monkeypatch.setattr(search, "WAIT_S", 0)
    journals = journal_with(*TEXTS)
    woken = journals.journal_search._work.watch()
    with pytest.raises(PortRefused):
        await agent_finds(journals, "vector")
    assert woken.is_set()


async def test_api_and_mcp_say_that_a_result_is_partial(monkeypatch):
    monkeypatch.setattr(search, "WAIT_S", 0)
    page = await operations.search.function(journal_with(*TEXTS), APP, "notes", "filler")
    assert 0 < len(page["entries"]) < len(TEXTS) - 1
    (note,) = page["notes"]
    assert note["subject"] == "unindexed"
    assert note["text"] in str(mcp._entries(page))
