"""What is written to a typed record comes back and can be found, or the write is refused."""

import dataclasses

import pytest

from tests.sandbox.generated_classes import Generator
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

SEEDS = 60


@pytest.fixture
def akshi(guest):  # noqa: F811
    akshi, testing = guest
    testing.host(journal=True)
    return akshi


def set_fields(value):
    names = getattr(value, "model_fields_set", None)
    if names is None:
        names = [field.name for field in dataclasses.fields(value)]
    return {name: getattr(value, name) for name in sorted(names) if name != "hidden"}


def check_stored(records, record_id, expected):
    """Compare with plain Python over all records."""
    everything = records.list()
    for name, value in expected.items():
        assert getattr(records.get(record_id).value, name) == value
        found = {record.id for record in records.list(where={name: value})}
        equal = {record.id for record in everything if getattr(record.value, name) == value}
        assert record_id in found
        assert found == equal or value == ""  # empty text also stands for None


def refusals_of(akshi, seed, *, is_awkward, **options):
    """Write two instances of a generated class, and return the errors."""
    generated = Generator(seed, is_awkward=is_awkward).record()
    records = akshi.records(f"j{seed}", generated.hint, **options)
    refusals = []
    for record_id in ("a", "b"):
        value = generated.draw()
        if not set_fields(value):
            continue
        try:
            records.update(record_id, value)
        except ValueError as error:
            assert records.get(record_id) is None
            refusals.append(f"seed {seed}: {error}")
        else:
            check_stored(records, record_id, set_fields(value))
    return refusals


def test_ordinary_class_is_accepted_and_comes_back(akshi):
    for seed in range(SEEDS):
        assert refusals_of(akshi, seed, is_awkward=False, store_validated=seed % 3 == 0) == []


def test_awkward_class_comes_back_or_is_refused(akshi):
    refused = [seed for seed in range(SEEDS) if refusals_of(akshi, seed, is_awkward=True)]
    assert SEEDS // 10 < len(refused) < SEEDS * 3 // 4
