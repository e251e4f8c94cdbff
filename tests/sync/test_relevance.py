"""With the built-in embedder, a search returns only entries that share something with the query."""

import random
from itertools import combinations

import pytest

from tests.sync.test_vectors import LetterEmbedder, filled, found, indexed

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
    draw = random.Random(1)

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
