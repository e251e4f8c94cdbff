"""Read-only shares and shares with own devices need version 6 of trust.json."""

import json
import random

import pytest

from identity.errors import Malformed
from identity.keys import SigningKey
from identity.trust import Right, TrustStore

BOB = SigningKey.from_seed(bytes(32)).public_key
WRITER = TrustStore().add(BOB, rights=[Right("journal", "notes")])


def with_device_journals(value: object) -> str:
    return json.dumps({**json.loads(WRITER.to_json()), "version": 6, "device_journals": value})


@pytest.mark.parametrize(
    ("store", "shared"),
    [
        (WRITER, []),
        (WRITER.add(BOB, rights=[Right("reader", "news")]), []),
        (WRITER.with_device_journal("notes", is_shared=True), ["notes"]),
        (WRITER.with_device_journal("notes", is_shared=False), []),
    ],
)
def test_shares_round_trip(store: TrustStore, shared: list[str]) -> None:
    assert TrustStore.from_json(store.to_json()) == store
    assert store.shared_with_devices() == shared


@pytest.mark.parametrize("value", [["notes"], None, {"notes": 1}, {"*": True}, {"": True}])
def test_malformed_device_journals_are_rejected(value: object) -> None:
    with pytest.raises(Malformed, match="device_journals"):
        TrustStore.from_json(with_device_journals(value))


def test_any_device_journals_yield_a_store_or_malformed() -> None:
    chance = random.Random(1)
    for _ in range(300):
        name = "".join(chance.choices("a.-*\n é", k=chance.choice([0, 1, 2, 65])))
        flag = chance.choice([True, False, 0, "true", None, {}])
        try:
            store = TrustStore.from_json(with_device_journals({name: flag}))
        except Malformed:
            continue
        assert TrustStore.from_json(store.to_json()) == store


def test_reader_permission_is_not_portable() -> None:
    assert Right.parse_portable("journal:notes") == Right("journal", "notes")
    with pytest.raises(Malformed, match="--read-only"):
        Right.parse_portable("reader:notes")
