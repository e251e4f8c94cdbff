"""The vectors of docs/spec/records.md hold in every order of arrival."""

import json
from itertools import permutations
from pathlib import Path

import pytest

from sync.records.changes import checked_operations, checked_values, make_patches
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import Patch
from tests.vectors.load import vectors

VECTORS = vectors("patches")
SPEC = Path(__file__).parents[3] / "docs/spec/records.md"


def placed(log, seq, text, at_ms=None):
    patch = Patch.parse(text)
    return PlacedPatch(log, seq, patch.dated(at_ms or patch.rank))


def merge(entries):
    return MergedRecord.of(placed(*entry) for entry in entries)


@pytest.mark.parametrize(
    "case", VECTORS["merges"] + VECTORS["operations"], ids=lambda case: case["name"]
)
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
    assert str(patch) in SPEC.read_text()


def test_writer_produces_the_operation_of_the_specification():
    first, second, _ = VECTORS["operations"][0]["entries"]
    apply = checked_operations({"x": {"add": -1}})
    (patch,) = make_patches("17", merge([first]), apply, apply, own_log="b", floor=6)
    assert str(patch) == second[2]
    assert str(patch) in SPEC.read_text()


def test_record_without_operations_keeps_the_version_that_0_10_computes():
    versions = [merge(case["entries"]).version for case in VECTORS["merges"]]
    assert versions == [
        "c107dfed5b01e372079e0514cc467382",
        "7fad882db5b45d343a0d1592b1b8ee68",
        "5129dded920687b14baaca90c94868f9",
        "ea164043e431ed98ba17cd92bc5c2a48",
        "ff407a86cc1a57311e616d068eb368c0",
        "7f1a48d2625c77ec38f46d91da4b394f",
        "431b92d9f72803c611e4e083c413b4c3",
        "ff97c4af43988f717c0535061b3bea58",
        "ba47594406c6febe784477650f7867a7",
        "9a19ef39efb8bda87e95c23bae20e1f9",
        "c0fc73adab932d0e84528974c10afe24",
    ]
