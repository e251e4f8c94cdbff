"""The vectors of docs/spec/records.md hold in every order of arrival."""

import json
from itertools import permutations
from pathlib import Path

import pytest

from sync.records.changes import checked_values, make_patches
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import Patch
from tests.vectors.load import vectors

VECTORS = vectors("patches")


def merge(entries):
    return MergedRecord.of(PlacedPatch(log, seq, Patch.parse(text)) for log, seq, text in entries)


@pytest.mark.parametrize("case", VECTORS["merges"], ids=lambda case: case["name"])
def test_merge_vector(case):
    for record in map(merge, permutations(case["entries"])):
        value = {name: json.loads(write.value.text) for name, write in record.winners().items()}
        assert (value if record.is_visible else None) == case["value"]
        conflicts = record.conflicts().items()
        assert {name: [write.place for write in writes] for name, writes in conflicts} == case[
            "conflicts"
        ]


def test_malformed_vectors_are_ignored():
    assert [text for text in VECTORS["malformed"] if Patch.parse(text)] == []


def test_writer_produces_the_example_of_the_specification():
    first, second = VECTORS["merges"][0]["entries"]
    values = checked_values({"status": "done"})
    (patch,) = make_patches("17", merge([first]), values, own_log="b", floor=6)
    assert str(patch) == second[2]
    assert str(patch) in (Path(__file__).parents[3] / "docs/spec/records.md").read_text()
