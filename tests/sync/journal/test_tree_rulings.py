"""The texts of rulings have the form that docs/spec/trees.md gives them."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

from sync.errors import JournalError
from sync.journal.entry import SIZE_MAX, Entry, EntryPlace
from sync.journal.tree import rulings
from sync.journal.tree.rulings import LOGS_MAX, PARTS_MAX, NodeCut, parse_ruling
from tests.vectors.load import vectors

VECTORS = vectors("rulings")
KEY = bytes(32)
KINDS = {
    "erasure": rulings.EntryErasure,
    "retirement": rulings.Retirement,
    "naming": rulings.Naming,
    "cut": NodeCut,
    "consent": rulings.MoveConsent,
    "moved": rulings.MoveDone,
    "apply": rulings.Apply,
}


def decoded(name, value):
    if name in ("node", "log", "old", "new"):
        return bytes.fromhex(value)
    if name in ("target", "cause"):
        return EntryPlace(bytes.fromhex(value[0]), value[1])
    return {bytes.fromhex(log): size for log, size in value.items()} if name == "sizes" else value


@pytest.mark.parametrize("vector", VECTORS["valid"], ids=lambda vector: vector["kind"])
def test_a_valid_vector_is_parsed_and_written(vector):
    fields = {name: decoded(name, value) for name, value in vector.items()}
    tag, text, kind = map(fields.pop, ("tag", "text", "kind"))
    ruling = KINDS[kind](**fields)
    assert (parse_ruling(tag, text), str(ruling)) == (ruling, text)


def test_the_specification_shows_each_new_text():
    spec = (Path(__file__).parents[3] / "docs/spec/trees.md").read_text()
    shown = {vector["text"].split()[0] for vector in VECTORS["valid"] if vector["text"] in spec}
    assert shown >= {"name", "remove", "cut", "move", "moved", "apply"}


@pytest.mark.parametrize("vector", VECTORS["malformed"], ids=range(len(VECTORS["malformed"])))
def test_a_malformed_vector_is_refused(vector):
    with pytest.raises(JournalError):
        parse_ruling(vector["tag"], vector["text"])


def test_any_text_is_refused_or_is_the_only_text_of_its_ruling():
    dice = random.Random(1)
    texts = [vector["text"] for vector in VECTORS["valid"]]
    pieces = [*" -/:*019afA\n\0٣", "9" * 5_000, *" ".join(texts).split()]
    parsed = 0
    for _ in range(5_000):
        text = dice.choice(texts)
        for _ in range(dice.randint(1, 3)):
            at = dice.randint(0, len(text))
            text = text[:at] + dice.choice(pieces) + text[at + dice.randint(0, 2) :]
        with suppress(JournalError):
            assert str(parse_ruling(dice.choice(("", "", "r")), text)) == text
            parsed += 1
    assert parsed > 20  # some changes leave a valid text


def test_each_part_of_the_largest_cut_fits_in_an_entry():
    sizes = {number.to_bytes(16): SIZE_MAX for number in range(LOGS_MAX * PARTS_MAX + 1)}
    parts = NodeCut(KEY, sizes, EntryPlace(bytes(16), SIZE_MAX)).split()
    assert [(part.part, len(part.sizes)) for part in parts[-2:]] == [(255, 256), (256, 256)]
    assert Entry(0, bytes(16), "", "", str(parts[-1])).encode()
    assert parse_ruling("", str(parts[-1])) == parts[-1]
    assert NodeCut(KEY, {}).split() == [NodeCut(KEY, {})]
    with pytest.raises(JournalError):
        parse_ruling("", str(NodeCut(KEY, dict(list(sizes.items())[: LOGS_MAX + 1]))))


@pytest.mark.parametrize(("count", "parts"), [(1, 1), (LOGS_MAX, 1), (LOGS_MAX + 1, 2)])
def test_a_cut_has_as_few_parts_as_it_needs_and_each_is_read_back(count, parts):
    pieces = NodeCut(KEY, {number.to_bytes(16): 1 for number in range(count)}).split()
    assert len(pieces) == parts
    assert [parse_ruling("", str(piece)) for piece in pieces] == pieces
