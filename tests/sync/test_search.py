"""Keyword search ranks by BM25 within one journal, and only finds entries in the view."""

import threading
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sync.clock import Moment
from sync.embeddings import HashingEmbedder
from sync.errors import DatabaseDamaged, MalformedQuery, StoreStopped
from sync.journal.entry import Entry
from sync.search import Part, SearchHit, SearchIndex
from tests.sync.journal_mesh import START_MS, Mesh, Node

TEXTS = ["the cat sat", "a dog and a cat and a cat", "nothing of the kind", "Straße nach Süden"]
LATER = START_MS + 100


def filled() -> tuple[Node, SearchIndex]:
    mesh = Mesh(1)
    (node,) = mesh.nodes
    for text in TEXTS:
        mesh.now_s += 0.01
        mesh.write(node, text)
    return node, SearchIndex.at(None, HashingEmbedder(), embeds=False)


def feed(node: Node, index: SearchIndex) -> None:
    while not index.catch_up(node.database, budget_s=10.0):
        pass


def find(node: Node, index: SearchIndex, query: str, now_ms: int = LATER) -> list[SearchHit]:
    return index.find_words(node.database, "notes", query, now_ms=now_ms).hits


def test_skipped_journal_is_not_indexed_but_its_entries_are_found_by_id() -> None:
    node, index = filled()
    (data,) = node.database.rows("SELECT data FROM journal_entries WHERE seq = 2")[0]
    index.skipped = {"notes"}
    feed(node, index)
    assert index.waiting(node.database, "notes", embeds=False) == len(TEXTS)
    assert index.places(node.database, Entry.parse(data).nonce) == [(1, 2)]
    assert index.places(node.database, b"nothing of the k") == [], "text is not an ID"
    index.skipped = {"other"}
    feed(node, index)
    assert len(find(node, index, "cat")) == 2


def test_large_entries_are_indexed_in_smaller_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sync.search._READ_BYTES_MAX", 1)
    node, index = filled()
    index.catch_up(node.database, budget_s=0.0)
    assert index.waiting(node.database, "notes", embeds=False) == len(TEXTS) - 1
    feed(node, index)
    assert len(find(node, index, "cat")) == 2


def test_index_of_format_1_is_kept_with_its_embeddings(tmp_path):
    node, _ = filled()
    with closing(SearchIndex(str(tmp_path / "search-1.db"), HashingEmbedder())) as former:
        feed(node, former)
    with closing(SearchIndex.at(tmp_path, HashingEmbedder())) as index:
        assert index.waiting(node.database, "notes", embeds=True) == 0
        assert len(find(node, index, "cat")) == 2
    assert not list(tmp_path.glob("search-1*"))


def test_write_ahead_log_is_emptied_during_a_backlog(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sync.search.WAL_BYTES_KEPT", 0)
    monkeypatch.setattr("sync.storage.database.WAL_BYTES_KEPT", 0)
    node, _ = filled()
    index = SearchIndex.at(tmp_path, HashingEmbedder())
    assert not index.catch_up(node.database, budget_s=0.0)
    assert (tmp_path / "search-2.db-wal").stat().st_size == 0
    index.close()


def test_search_counts_entries_that_are_not_indexed() -> None:
    node, index = filled()
    assert index.waiting(node.database, "notes", embeds=False) == len(TEXTS)
    assert find(node, index, "cat") == []
    assert index.catch_up(node.database, budget_s=0.0) is False, "one slice, whatever the budget"
    feed(node, index)
    assert index.waiting(node.database, "notes", embeds=False) == 0
    assert len(find(node, index, "cat")) == 2


def test_more_and_rarer_words_score_higher() -> None:
    node, index = filled()
    feed(node, index)
    hits = find(node, index, "cat dog")
    assert [hit.seen.entry.text for hit in hits] == [TEXTS[1], TEXTS[0]]
    assert hits[0].score > hits[1].score
    assert find(node, index, "süden")[0].seen.entry.text == TEXTS[3]
    assert index.find_words(node.database, "other", "cat", now_ms=LATER).hits == []


def test_other_journals_change_no_score_and_no_rank() -> None:
    """An agent's search results reveal nothing about what other agents write."""
    alone, index_alone = filled()
    feed(alone, index_alone)
    node, index = filled()
    for number in range(50):
        node.write("the dog has PIN 4711", Moment(1.0, START_MS + number), journal="secret")
    feed(node, index)
    for query in ("dog", "4711", "cat dog 4711", "the"):
        ours = [(hit.score, hit.seen.entry.text) for hit in find(node, index, query)]
        assert ours == [(hit.score, hit.seen.entry.text) for hit in find(alone, index_alone, query)]


def test_search_for_a_common_word_is_paginated() -> None:
    """The newest matches come first, and each page has a cursor for the next."""
    node, index = filled()
    for number in range(7):
        node.write(f"eel {number}", Moment(1.0, START_MS + number))
    feed(node, index)
    whole = find(node, index, "eel")
    part, seen = Part(depth=3), []
    for size in (3, 3, 1):
        found = index.find_words(node.database, "notes", "eel", now_ms=LATER, part=part)
        assert len(found.hits) == size
        seen += found.hits
        part = Part(found.after or 0, 3)
    assert found.after is None
    assert {hit.seen.entry.text for hit in seen} == {hit.seen.entry.text for hit in whole}
    assert "eel 6" in {hit.seen.entry.text for hit in seen[:3]}


def test_search_finds_entries_from_the_future() -> None:
    node, index = filled()
    early = Moment(0.0, START_MS + 3_600_000)
    for _ in range(100):
        node.write("cat", early)
    feed(node, index)
    assert len(find(node, index, "cat")) == 20


@pytest.mark.job("long")
@given(st.text(max_size=60))
def test_search_rejects_only_queries_without_words(query: str) -> None:
    node, index = filled()
    feed(node, index)
    try:
        find(node, index, query)
    except MalformedQuery:
        assert not any(character.isalnum() for character in query)


def test_search_ignores_fts_operators() -> None:
    node, index = filled()
    feed(node, index)
    assert find(node, index, 'cat" OR text:*')
    with pytest.raises(MalformedQuery):
        find(node, index, '"*')


def test_an_entry_is_found_by_its_id() -> None:
    node, index = filled()
    feed(node, index)
    entry = node.view.read("notes", now_ms=LATER)[1].entry
    (fact,) = node.view.why(index.places(node.database, entry.nonce), now_ms=LATER)
    assert fact["shown"]
    assert fact["seq"] == 1
    assert index.places(node.database, bytes(16)) == []


def test_index_persists_and_is_rebuilt_when_corrupt(
    tmp_path: Path,
) -> None:
    node, _ = filled()
    index = SearchIndex.at(tmp_path, HashingEmbedder())
    feed(node, index)
    index.close()
    (file,) = tmp_path.glob("*.db")
    again = SearchIndex.at(tmp_path, HashingEmbedder())
    assert again.waiting(node.database, "notes", embeds=True) in {0, len(TEXTS)}
    assert len(find(node, again, "cat")) == 2, "without being fed"
    again.close()
    file.write_bytes(b"no index" * 1_000)
    third = SearchIndex.at(tmp_path, HashingEmbedder())
    feed(node, third)
    assert len(find(node, third, "cat")) == 2
    third.close()


def test_index_of_another_store_is_discarded(tmp_path: Path) -> None:
    node, _ = filled()
    index = SearchIndex.at(tmp_path, HashingEmbedder(), embeds=False)
    feed(node, index)
    other = Node(7)  # its first log has the same row id
    other.write("a bird", Moment(0.0, START_MS))
    feed(other, index)
    assert find(other, index, "cat") == []
    assert len(find(other, index, "bird")) == 1
    index.close()


def test_cancelled_search_stops(tmp_path: Path) -> None:
    node, _ = filled()
    for number in range(5_000):
        node.engine.append(
            "notes", node.id, tag="", text="cat", originator="", now=Moment(0.0, START_MS + number)
        )
    with node.database.transaction():
        node.engine.flush(Moment(0.0, START_MS))
    index = SearchIndex.at(tmp_path, HashingEmbedder(), embeds=False)
    feed(node, index)
    abandoned = threading.Event()
    source = node.database.reader()
    source.stop_when(abandoned.is_set)
    assert index.find_words(source, "notes", "cat", now_ms=LATER)
    abandoned.set()
    with pytest.raises(StoreStopped):
        index.find_words(source, "notes", "cat", now_ms=LATER)
    source.close()
    index.close()


def test_corrupt_store_does_not_trigger_an_index_rebuild(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each rebuild would stop at the same corruption, for as long as the node runs."""
    node, _ = filled()
    index = SearchIndex.at(tmp_path, HashingEmbedder(), embeds=False)
    feed(node, index)
    monkeypatch.setattr(node.database, "rows", damaged_rows)
    with pytest.raises(DatabaseDamaged):
        index.catch_up(node.database, budget_s=10.0)
    monkeypatch.undo()
    assert index.waiting(node.database, "notes", embeds=False) == 0, "it was thrown away"


def damaged_rows(*_: object) -> list[object]:
    raise DatabaseDamaged(":memory:", "a page does not match its checksum")


@pytest.mark.parametrize("is_erasing", [False, True])
def test_index_is_rebuilt_if_a_search_or_an_erasure_finds_it_corrupt(tmp_path, is_erasing):
    node, _ = filled()
    index = SearchIndex.at(tmp_path, HashingEmbedder(), embeds=False)
    feed(node, index)
    index.close()
    (file,) = tmp_path.glob("*.db")
    file.write_bytes(b"no index" * 1_000)
    if is_erasing:
        node.database.execute("UPDATE journal_logs SET erased = 1")
        assert index.erase(node.database)
    else:
        with pytest.raises(StoreStopped):
            find(node, index, "cat")
    assert not file.exists()
    feed(node, index)
    assert len(find(node, index, "cat")) == 2
    index.close()
