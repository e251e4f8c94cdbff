"""Journal encodings match the specification, and invalid bytes are rejected with a reason."""

import json
from pathlib import Path
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor, envelope
from identity.errors import BadSignature, IdentityError
from identity.keys import SigningKey
from sync import merkle
from sync.errors import JournalError
from sync.journal import messages
from sync.journal.entry import Checkpoint, Cursor, Entry, LogName, Previous
from sync.merkle import leaf_hash
from tests.forging import one_bit_off
from tests.vectors.load import vectors

pytestmark = pytest.mark.slow("long")

VECTORS: dict[str, Any] = json.loads(
    (Path(__file__).parent.parent.parent / "vectors" / "journal.json").read_text()
)
KEY = SigningKey.from_seed(bytes.fromhex(VECTORS["seed"]))
LOG = LogName("notes", KEY.public_key, bytes(16))
RAW = bytes.fromhex(VECTORS["checkpoint"]["envelope"])
NETWORK = VECTORS["network"]
MESSAGES = {name: bytes.fromhex(data) for name, data in VECTORS["messages"].items()}
MESSAGES |= {
    f"tallies: {name}": bytes.fromhex(case["data"])
    for name, case in vectors("tallies")["messages"].items()
}
MESSAGES["discarded"] = messages.encode(messages.HeldEntries(LOG.id, 3, 0, (0, 1), (2,)))
MESSAGES["kept"] = messages.encode(messages.ErasuresApplied(LOG.id, 1, 1, ("17",)))
MESSAGES["forecast"] = messages.encode(
    messages.ErasuresApplied(LOG.id, 2, 0, forecast=messages.Forecast(1, 60, 1))
)


def sealed(body: bytes, **fields: Any) -> bytes:
    return envelope.seal(
        KEY,
        kind=fields.pop("kind", envelope.Kind.CHECKPOINT),
        body=body,
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=1,
        **fields,
    )[1]


@pytest.mark.parametrize("case", VECTORS["entries"])
def test_entry_encoding_matches_the_spec_vectors(case: dict[str, Any]) -> None:
    entry = Entry(
        case["time"],
        bytes.fromhex(case["nonce"]),
        case["originator"],
        case["tag"],
        case["text"],
        None if case["task_id"] is None else bytes.fromhex(case["task_id"]),
    )
    assert entry.encode().hex() == case["bytes"]
    assert Entry.parse(entry.encode()) == entry
    assert leaf_hash(entry.encode()).hex() == case["leaf"]


def test_log_id_and_checkpoint_match_the_spec_vectors() -> None:
    assert LOG.id.hex() == VECTORS["log_id"]
    opened = Checkpoint.open(RAW, network=NETWORK)
    assert opened.log == LOG
    assert opened.root.hex() == VECTORS["checkpoint"]["root"]
    assert opened.body.hex() == VECTORS["checkpoint"]["body"]
    leaves = [bytes.fromhex(case["leaf"]) for case in VECTORS["entries"]]
    assert opened.root == merkle.root(leaves)


def test_every_changed_byte_of_a_checkpoint_is_refused() -> None:
    for at in range(len(RAW)):
        changed = one_bit_off(RAW, at)
        with pytest.raises((IdentityError, JournalError)):
            Checkpoint.open(changed, network=NETWORK)
    with pytest.raises(BadSignature):
        Checkpoint.open(RAW, network="another")


GOOD: dict[int, cbor.Value] = {1: "notes", 2: bytes(16), 3: 2, 4: bytes(32)}
BEFORE: cbor.Value = [bytes(15) + b"\x01", 1, bytes(32)]


@pytest.mark.parametrize(
    "changes",
    [
        {1: "no/slash"},
        {1: b"notes"},
        {1: None},
        {2: bytes(15)},
        {2: "0" * 16},
        {3: 0},
        {3: -1},
        {3: True},
        {3: 1 << 41},
        {4: bytes(31)},
        {4: "x" * 32},
        {5: None},
        {5: [bytes(16), 1]},
        {5: [bytes(16), 1, bytes(32)]},  # names itself as the previous log
        {5: [bytes(15) + b"\x01", 0, bytes(32)]},
        {5: ["e", 1, bytes(32)]},
        {6: 1},
    ],
)
def test_every_wrong_field_of_a_signed_checkpoint_is_refused(changes: dict[int, Any]) -> None:
    with pytest.raises(JournalError):
        Checkpoint.open(sealed(cbor.dumps({**GOOD, **changes})), network=NETWORK)


def test_a_missing_field_and_a_wrong_envelope_are_refused() -> None:
    for field in GOOD:
        body = cbor.dumps({key: value for key, value in GOOD.items() if key != field})
        with pytest.raises(JournalError):
            Checkpoint.open(sealed(body), network=NETWORK)
    for fields in ({"topic": "x"}, {"in_reply_to": bytes(32)}):
        with pytest.raises(JournalError):
            Checkpoint.open(sealed(cbor.dumps(GOOD), **fields), network=NETWORK)
    with pytest.raises(IdentityError):
        Checkpoint.open(sealed(cbor.dumps(GOOD), audience=bytes(32)), network=NETWORK)
    with pytest.raises(IdentityError):
        Checkpoint.open(sealed(cbor.dumps(GOOD), expires_ms=2), network=NETWORK)


def test_checkpoint_preserves_its_previous_log() -> None:
    opened = Checkpoint.open(sealed(cbor.dumps({**GOOD, 5: BEFORE})), network=NETWORK)
    assert opened.previous == Previous(bytes(15) + b"\x01", 1, bytes(32))
    assert cbor.loads(opened.body) == {**GOOD, 5: BEFORE}


ENTRY: dict[int, Any] = {1: 1, 2: bytes(16), 3: "o", 4: "t", 5: "x", 6: bytes(32)}


@pytest.mark.parametrize(
    "changes",
    [
        {1: -1},
        {1: 1 << 63},
        {1: "1"},
        {2: bytes(15)},
        {2: "0" * 16},
        {3: "o" * 513},
        {3: b"o"},
        {4: "t" * 129},
        {4: None},
        {5: b"x"},
        {5: "x" * 16_384},
        {6: bytes(31)},
        {6: None},
        {7: 1},
    ],
)
def test_every_wrong_field_of_an_entry_is_refused(changes: dict[int, Any]) -> None:
    assert Entry.parse(cbor.dumps(ENTRY)).tag == "t"
    with pytest.raises(JournalError):
        Entry.parse(cbor.dumps({**ENTRY, **changes}))
    with pytest.raises(JournalError):
        Entry.time_of(cbor.dumps({**ENTRY, **changes}))


@pytest.mark.parametrize("name", MESSAGES)
def test_message_encoding_matches_the_spec_vectors(name: str) -> None:
    assert messages.encode(messages.parse(MESSAGES[name])) == MESSAGES[name]


@given(st.one_of(st.binary(max_size=200), st.sampled_from(list(MESSAGES.values()))), st.data())
def test_message_parse_round_trips_or_rejects_arbitrary_bytes(
    data: bytes, draw: st.DataObject
) -> None:
    at = draw.draw(st.integers(0, max(len(data) - 1, 0)))
    changed = data[:at] + draw.draw(st.binary(max_size=3)) + data[at + 1 :]
    for candidate in (data, changed):
        try:
            assert messages.encode(messages.parse(candidate)) == candidate
        except JournalError:
            continue


bits = st.integers(0, 2)
values = st.recursive(
    st.integers(-5, 1 << 42)
    | st.binary(max_size=70)
    | st.text(max_size=5)
    | st.none()
    | st.booleans(),
    lambda inner: st.lists(inner, max_size=3),
    max_leaves=5,
)


@given(
    st.integers(0, len(get_args(messages.Message.__value__))),
    st.dictionaries(st.integers(1, 8), values, max_size=6),
)
def test_message_parse_round_trips_or_rejects_arbitrary_fields(
    kind: int, fields: dict[int, Any]
) -> None:
    data = cbor.dumps({0: kind, **fields})
    try:
        assert messages.encode(messages.parse(data)) == data
    except JournalError:
        return


@given(st.sampled_from(list(MESSAGES.values())), st.integers(1, 8), values)
def test_message_parse_round_trips_or_rejects_one_replaced_field(
    valid: bytes, field: int, value: Any
) -> None:
    fields: Any = cbor.loads(valid, size_max=messages.MESSAGE_BYTES_MAX)
    data = cbor.dumps({**fields, field: value})
    try:
        assert messages.encode(messages.parse(data)) == data
    except JournalError:
        return


@given(st.dictionaries(st.integers(1, 7), values, max_size=6) | st.binary(max_size=60))
def test_entry_parse_round_trips_or_rejects_arbitrary_bytes(fields: Any) -> None:
    data = fields if type(fields) is bytes else cbor.dumps(fields)
    try:
        assert Entry.parse(data).encode() == data
    except JournalError:
        return


texts = st.text(max_size=30) | st.sampled_from(
    ["x" * 23, "ä" * 12, "x" * 255, "x" * 256, "€" * 600]
)


@given(
    st.integers(0, (1 << 64) - 1) | st.integers((1 << 32) - 1, 1 << 32),
    st.tuples(texts, texts, texts),
    st.none() | st.just(bytes(32)) | st.just(bytes(31)),
    st.data(),
)
def test_time_of_an_entry_is_read_only_if_all_of_it_is_valid(
    time: int, written: tuple[str, str, str], task_id: bytes | None, draw: st.DataObject
) -> None:
    """`time_of` and `parse` agree on valid and corrupted entries."""
    fields: dict[int, Any] = {1: time, 2: bytes(16), **dict(enumerate(written, 3))}
    valid = cbor.dumps(fields if task_id is None else {**fields, 6: task_id})
    at = draw.draw(st.integers(0, min(len(valid), 80)))
    changed = valid[:at] + draw.draw(st.binary(max_size=2)) + valid[at + draw.draw(bits) :]
    for data in (valid, changed, valid + b"\0", valid[:-1]):
        try:
            expected = Entry.parse(data).time
        except JournalError:
            with pytest.raises(JournalError):
                Entry.time_of(data)
        else:
            assert Entry.time_of(data) == expected


@given(st.text(max_size=70))
def test_cursor_parse_round_trips_or_rejects_arbitrary_text(text: str) -> None:
    try:
        assert str(Cursor.parse(text)) == text
    except JournalError:
        return


@given(st.integers(0, (1 << 63) - 1), st.binary(min_size=16, max_size=16), st.integers(0, 1 << 40))
def test_cursor_parse_and_str_are_inverse(time: int, log: bytes, seq: int) -> None:
    assert Cursor.parse(str(Cursor(time, log, seq))) == Cursor(time, log, seq)
