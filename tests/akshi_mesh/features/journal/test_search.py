"""Keyword, semantic and hybrid journal search."""

import pytest

from akshi_mesh.features.journal.search import JournalSearch
from sandbox.formats.journal_search import FindEntries
from sync.embeddings import HashingEmbedder
from sync.errors import MalformedQuery
from sync.search import SearchIndex
from tests.sync.journal_mesh import START_MS, Mesh

LATER = START_MS + 100_000


@pytest.fixture
def journal_search() -> JournalSearch:
    mesh = Mesh(1)
    (node,) = mesh.nodes
    for text in ("journals are replicated", "the price of bread", "replicate"):
        mesh.now_s += 0.01
        mesh.write(node, text)
    return JournalSearch(node.database, SearchIndex.at(None, HashingEmbedder()))


async def texts(journal_search: JournalSearch, wish: FindEntries) -> list[str]:
    found = await journal_search.find("notes", wish, now_ms=LATER)
    assert found.waiting == 0
    return [hit.seen.entry.text for hit in found.hits]


async def test_keyword_vector_and_hybrid_modes_find_expected_entries(
    journal_search: JournalSearch,
) -> None:
    assert await texts(journal_search, FindEntries("replicate", "keyword")) == ["replicate"]
    near = await texts(journal_search, FindEntries("replicate", "vector", 2))
    assert set(near) == {"replicate", "journals are replicated"}
    both = await texts(journal_search, FindEntries("replicate", "hybrid", 2))
    assert both[0] == "replicate", "what both find comes first"


async def test_query_without_words_fails_keyword_and_is_empty_in_hybrid(
    journal_search: JournalSearch,
) -> None:
    with pytest.raises(MalformedQuery):
        await journal_search.find("notes", FindEntries("?!", "keyword"), now_ms=LATER)
    assert await texts(journal_search, FindEntries("?!", "hybrid")) == []
