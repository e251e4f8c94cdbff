"""A search or a tag pattern finds only what its caller is shown of an entry."""

from contextlib import closing

import pytest

from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.search import JournalSearch
from sync import search
from sync.embeddings import HashingEmbedder
from sync.search import SearchIndex
from sync.tag_index import TagIndex
from tests.akshi_mesh.features.journal.redacting import OTHER_SECRET, PASSWORD, SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP, journal_service

MARK = "[redacted]"
GUESSES = [SECRET, SECRET[:4], SECRET[:16], "fLp4RtB8wYc", "fLp4RtB8wYx"]


def journal_holding(text):
    """Return a journal with `text` in a tag and in two texts, and with a writer's guesses."""
    journals = journal_service()
    journals.append("notes", f"the key is {text}", tag=f"key-{text}")
    for guess in GUESSES[1:]:
        journals.append("notes", f"my guess is {guess}", tag=f"key-{guess}")
    journals.append("notes", f"{text} again", tag="other")
    return journals


async def call(journals, operation, *words, **options):
    page = await operation.function(journals, APP, "notes", *words, **options)
    return [(entry["seq"], entry["score"]) for entry in page["entries"]], page["after"]


async def searches(journals):
    return [
        await call(journals, operations.search, query, mode=mode, depth=depth)
        for query in (*GUESSES, "key", "redacted")
        for mode in ("keyword", "vector", "hybrid")
        for depth in (None, 1)
    ]


async def tag_queries(journals):
    found = []
    for tag in ("*", "key-q*", "*Yc-3*", "*U5", f"key-{SECRET}", f"key-{MARK}"):
        for limit in 1, 50:
            found.append(await call(journals, operations.latest, tag=tag, limit=limit))
        found.append((await call(journals, operations.read, tag=tag))[0])
    return found


@pytest.mark.parametrize("ask", [searches, tag_queries])
@pytest.mark.parametrize("earlier", [(), (OTHER_SECRET,), None])
async def test_results_equal_those_of_a_journal_that_stores_the_redacted_text(
    ask, earlier, monkeypatch
):
    monkeypatch.setattr(search, "_ADDED", 2)
    expected = await ask(journal_holding(MARK))
    journals = journal_holding(SECRET)
    if earlier is not None:  # the entries are indexed before their text becomes a secret
        set_secrets(journals, *earlier)
        assert await ask(journals) != expected
    set_secrets(journals, SECRET)
    assert await ask(journals) == expected


async def test_repeated_search_is_not_answered_from_before_a_secret():
    journals = journal_holding(SECRET)
    assert len((await call(journals, operations.search, "3HjM6sDg1AeU5"))[0]) == 2
    set_secrets(journals, SECRET)
    assert await call(journals, operations.search, "3HjM6sDg1AeU5") == ([], None)


async def test_index_does_not_confirm_a_guess_of_a_password():
    journals = journal_holding(PASSWORD)
    set_secrets(journals, SECRET)
    assert await call(journals, operations.search, "redacted") == ([], None)
    assert await call(journals, operations.latest, tag=f"*{MARK}") == ([], None)


async def test_what_a_stopped_node_indexed_is_screened_at_the_next_start(tmp_path):
    journals = journal_service()
    for secrets, count in ((SECRET,), 0), ((), 1), ((SECRET,), 0):
        with closing(SearchIndex.at(tmp_path, HashingEmbedder())) as index:
            journals.journal_search = JournalSearch(journals.database, index, TagIndex(tmp_path))
            set_secrets(journals, *secrets)
            journals.append("notes", SECRET, tag=SECRET)
            assert len((await call(journals, operations.search, "fLp4RtB8wYc"))[0]) == count
            assert len((await call(journals, operations.latest, tag="q7*"))[0]) == count


def test_new_secret_embeds_only_the_entries_that_contain_it():
    embedded = []

    class Counting(HashingEmbedder):
        def embed(self, texts):
            embedded.extend(texts)
            return super().embed(texts)

    journals = journal_holding(SECRET)
    index = SearchIndex.at(None, Counting())
    assert index.catch_up(journals.database, budget_s=60)
    embedded.clear()
    set_secrets(journals, SECRET)
    index.redaction = journals.journal_search.redaction()
    while not index.catch_up(journals.database, budget_s=60):
        pass
    assert embedded == [f"key-{MARK} the key is {MARK}", f"other {MARK} again"]
