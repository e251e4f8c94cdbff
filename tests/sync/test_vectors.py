"""Semantic search: similar entries are found, and embedding models are never mixed."""

import hashlib
import sys
from itertools import combinations
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sync.clock import Moment
from sync.embeddings import DIMENSION, TEXT_CHARS_MAX, Embedder, HashingEmbedder, quantised
from sync.errors import StoreUnreadable
from sync.rank_fusion import fused
from sync.search import Part, SearchIndex
from tests.sync.journal_mesh import START_MS, Mesh, Node

LATER = START_MS + 100_000


class LetterEmbedder:
    """A second embedding model, based on which letters occur."""

    model = "letters"

    def embed(self, texts: list[str]) -> list[bytes]:
        return [quantised([text.count(chr(97 + n)) for n in range(32)]) for text in texts]


def filled(*texts: str) -> Node:
    mesh = Mesh(1)
    (node,) = mesh.nodes
    for text in texts:
        mesh.now_s += 0.01
        mesh.write(node, text)
    return node


def indexed(node: Node, embedder: Embedder | None = None, path: Path | None = None) -> SearchIndex:
    index = SearchIndex.at(path, embedder or HashingEmbedder())
    feed(node, index)
    return index


def feed(node: Node, index: SearchIndex) -> None:
    while not index.catch_up(node.database, budget_s=10.0):
        pass


def found(node: Node, index: SearchIndex, query: str, limit: int = 20) -> list[str]:
    hits = index.find_near(node.database, "notes", query, limit=limit, now_ms=LATER).hits
    return [hit.seen.entry.text for hit in hits]


TEXTS = [
    "replication of journals between nodes",
    "the price of bread has risen",
    "grants expire after a day",
    "bakers baked breads",
    "a node replicates its journal",
]


def test_semantic_search_finds_other_forms_of_a_word() -> None:
    node = filled(*TEXTS)
    index = SearchIndex.at(None, HashingEmbedder())
    assert found(node, index, "replicated journal") == []
    feed(node, index)
    assert set(found(node, index, "replicated jornals", 2)) == {TEXTS[0], TEXTS[4]}
    assert set(found(node, index, "baking bread", 2)) == {TEXTS[1], TEXTS[3]}
    assert index.find_near(node.database, "other", "bread", now_ms=LATER).hits == []


def test_results_are_sorted_by_similarity_with_exact_match_first() -> None:
    node = filled(*TEXTS)
    index = indexed(node)
    for text in TEXTS:
        hits = index.find_near(node.database, "notes", text, now_ms=LATER).hits
        assert hits[0].seen.entry.text == text
        assert [hit.score for hit in hits] == sorted((hit.score for hit in hits), reverse=True)
        assert 0 < hits[0].score <= 1.0001


def test_the_newest_entries_are_compared_first() -> None:
    node = filled("bread one", "bread two", "bread three")
    index = indexed(node)
    part, seen = Part(depth=2), []
    for size in (2, 1):
        found = index.find_near(node.database, "notes", "bread", now_ms=LATER, part=part)
        assert len(found.hits) == size
        seen += [hit.seen.entry.text for hit in found.hits]
        part = Part(found.after or 0, 2)
    assert seen[2] == "bread one"


def test_vector_search_finds_entries_from_the_future() -> None:
    node = filled(*TEXTS)
    node.write("bread from the future", Moment(0.0, START_MS + 3_600_000))
    assert "bread from the future" in found(node, indexed(node), "bread from the future")


def test_vectors_of_two_models_are_never_mixed(tmp_path: Path) -> None:
    node = filled(*TEXTS)
    letters = indexed(node, LetterEmbedder(), tmp_path)  # type: ignore[arg-type]
    assert len(found(node, letters, "bread")) > 0
    letters.close()
    other = SearchIndex.at(tmp_path, HashingEmbedder())
    assert found(node, other, "bread") == []
    feed(node, other)
    assert len(found(node, other, "bread", 2)) == 2
    other.close()


def test_vector_index_continues_after_new_entries() -> None:
    node = filled(*TEXTS)
    index = indexed(node)
    node.write("something about onions", Moment(1.0, START_MS + 2_000))
    assert index.waiting(node.database, "notes", embeds=True) == 1
    feed(node, index)
    assert found(node, index, "onion", 1) == ["something about onions"]


def test_empty_query_finds_nothing() -> None:
    node = filled(*TEXTS)
    assert found(node, indexed(node), "?!") == []


def test_missing_extension_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "sqlite_vec", None)
    node = filled(*TEXTS)
    with pytest.raises(StoreUnreadable, match="requires sqlite-vec"):
        found(node, indexed(node), "bread")


# --- the built-in embedder ------------------------------------------------------------------------


@given(st.text())
def test_hashing_embedder_is_deterministic_with_fixed_dimension(text: str) -> None:
    first, second = HashingEmbedder().embed([text, text])
    assert first == second
    assert len(first) == DIMENSION


def test_hashing_embedder_output_is_pinned() -> None:
    """Embeddings are stored under the model's name, so different output needs a new name."""
    (vector,) = HashingEmbedder().embed(["Epochs name one run of one log, Grüße!"])
    assert hashlib.sha256(vector).hexdigest()[:16] == "5c4107af87c034eb"


def test_embeddings_of_random_texts_equal_those_that_release_0_7_stored() -> None:
    random = Random(1)
    words = ["".join(random.choices("abcdeß語_1", k=random.randint(1, 24))) for _ in range(200)]
    texts = [
        " ".join(random.choices(words[: random.choice([3, 200])], k=random.randint(0, 40)))
        for _ in range(500)
    ]
    vectors = HashingEmbedder().embed(texts)
    assert hashlib.sha256(b"".join(vectors)).hexdigest()[:16] == "d618d4d0f6578fc3"


def test_common_word_is_hashed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    HashingEmbedder().embed(["kettle"])
    monkeypatch.setattr("zlib.crc32", lambda _: pytest.fail("hashed again"))
    HashingEmbedder().embed(["Kettle!"])


def test_long_text_is_cut_before_it_is_embedded() -> None:
    long = "word " * TEXT_CHARS_MAX
    assert HashingEmbedder().embed([long]) == HashingEmbedder().embed([long[:TEXT_CHARS_MAX]])


@given(st.lists(st.floats(-1e6, 1e6), min_size=1, max_size=20))
def test_quantised_vector_uses_the_full_range(values: list[float]) -> None:
    signed = [byte - 256 if byte > 127 else byte for byte in quantised(values)]
    largest = max(map(abs, values))
    assert max(map(abs, signed)) == (127 if largest else 0)


# --- relevance ------------------------------------------------------------------------------------

NOTES = [
    "The bicycle needs a new chain",
    "Descale the kettle in the café, and get a key",
    "我对青霉素过敏",
    "自行车需要USB充电灯",
    "ฉันแพ้ยาเพนิซิลลิน",
    "चाय की केतली",
]


@pytest.fixture(scope="module")
def search():
    node = filled(*NOTES)
    index = indexed(node)
    return lambda query: [NOTES.index(text) for text in found(node, index, query)]


@pytest.mark.parametrize(
    "query",
    [
        "allergy to penicillin",
        "quantum field theory",
        "水壶要除垢",
        "จักรยานต้องการโซ่",
        "दवा से एलर्जी",
    ],
)
def test_unrelated_query_finds_nothing(search, query):
    assert search(query) == []


@pytest.mark.parametrize(
    ("query", "note"),
    [
        ("bicycles", 0),
        ("BICYCEL", 0),
        ("chian", 0),
        ("cafe", 1),
        ("keys", 1),
        ("青霉素过敏吗", 2),
        ("过敏", 2),
        ("แพ้", 4),
        ("เพนิซิลลิน", 4),
        ("केतली", 5),
    ],
)
def test_related_query_finds_only_its_note(search, query, note):
    assert search(query) == [note]


def test_each_hit_shares_four_letters_or_a_word_with_one_typo():
    draw = Random(1)

    def text():
        return " ".join("".join(draw.choices("abcdef", k=draw.choice([2, 6]))) for _ in range(3))

    def pieces(words):
        return {word[at : at + 4] for word in words.split() for at in range(max(1, len(word) - 3))}

    def five_letters(words):
        return {letters for word in words.split() for letters in combinations(word, 5)}

    node = filled(*(text() for _ in range(40)))
    index = indexed(node)
    hits = [
        (query, hit) for query in (text() for _ in range(30)) for hit in found(node, index, query)
    ]
    assert len(hits) > 30
    for query, hit in hits:
        assert pieces(query) & pieces(hit) or five_letters(query) & five_letters(hit)


def test_trained_model_needs_no_shared_word():
    node = filled("listen")
    assert found(node, indexed(node, LetterEmbedder()), "silent") == ["listen"]


# --- recall, and rankings joined ------------------------------------------------------------------

CORPUS = {
    # each entry, with queries that should find it
    "An epoch is one run of one log, named by sixteen random bytes.": [
        "what are epochs",
        "epochen of a log",
    ],
    "Trust can be removed; the peer is told, and its links end.": [
        "removing trust",
        "trust removal",
    ],
    "The outbox keeps a task until the receiver has acknowledged it.": [
        "acknowledgement of tasks",
        "outboxes",
    ],
    "A checkpoint signs the root of a Merkle tree.": ["signed checkpoints", "merkle trees"],
    "Agents run in jailed processes without a network.": [
        "jails for agents",
        "network of an agent",
    ],
    "A revocation takes a key back for ever.": ["revoking keys", "revoked"],
    "The gate decides whether a host call may happen.": [
        "who decides about host calls",
        "deciding gates",
    ],
    "Backoff doubles the pause between two attempts to dial.": [
        "dialling again",
        "pausing between attempts",
    ],
    "Hybrid clocks never run more than five minutes ahead.": [
        "clock ahead of time",
        "hybrid clock",
    ],
    "An allowlist that is empty allows nothing.": ["empty allowlists", "allow-list"],
    "Fuel bounds what a guest computes.": ["computing guests", "guest fuel"],
    "Secrets are put in after every check.": ["where are secrets inserted", "secret"],
}


def recall(mode: str) -> float:
    """Return the fraction of queries whose entry is among the first three results."""
    node = filled(*CORPUS)
    index = indexed(node)
    right = asked = 0
    for text, queries in CORPUS.items():
        for query in queries:
            hits = index.find_words(node.database, "notes", query, now_ms=LATER).hits
            by_words = [hit.seen.entry.text for hit in hits]
            by_meaning = found(node, index, query)
            both = [one for one, _ in fused([by_words, by_meaning])]
            ranking = {"keyword": by_words, "vector": by_meaning, "hybrid": both}[mode]
            right += text in ranking[:3]
            asked += 1
    return right / asked


def test_hybrid_search_finds_what_keywords_miss() -> None:
    """Semantic search finds word forms that keyword search misses, and hybrid search keeps both."""
    keyword, vector, hybrid = recall("keyword"), recall("vector"), recall("hybrid")
    print(f"recall@3: keyword {keyword:.2f}, vector {vector:.2f}, hybrid {hybrid:.2f}")
    assert vector >= 0.9
    assert hybrid >= 0.9
    assert hybrid > keyword


def test_rankings_are_fused_by_reciprocal_rank() -> None:
    assert fused([]) == []
    assert [thing for thing, _ in fused([["a", "b", "c"], ["c", "a"]])] == ["a", "c", "b"]
    assert fused([["a"], ["a"]]) == [("a", 2 / 61)]
    assert [thing for thing, _ in fused([["a"], ["b"]])] == ["a", "b"]
