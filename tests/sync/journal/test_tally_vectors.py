"""The engine still produces tests/vectors/tallies.json, and its largest messages fit."""

import pytest

from sync.errors import JournalError
from sync.journal import messages
from sync.journal.entry import SIZE_MAX
from tests.sync.journal.tally_vectors import PATH, generated
from tests.vectors.load import vectors

VECTORS = vectors("tallies")
LONGEST_NAMES = tuple(f"{number:064}" for number in range(messages.NAMES_MAX))


@pytest.mark.slow("long")
def test_engine_produces_the_tally_vectors():
    assert generated() == VECTORS


def test_specification_shows_the_values_of_its_example():
    case = VECTORS["tallies"]["erased entry, compared"]
    reply = messages.parse(bytes.fromhex(case["message"]))
    spec = (PATH.parents[2] / "docs/spec/tallies.md").read_text()
    values = (case["logs"][0]["id"], reply.rows[0].fingerprint.hex(), reply.hash.hex())
    assert all(value in spec for value in values)


@pytest.mark.parametrize("name", VECTORS["malformed"])
def test_parser_rejects_the_malformed_vectors(name):
    with pytest.raises(JournalError):
        messages.parse(bytes.fromhex(VECTORS["malformed"][name]))


def largest_messages():
    keys = [number.to_bytes(32) for number in range(messages.PAIRS_MAX)]
    pairs = tuple(b"\0" + key for key in keys)
    yield messages.Names(*[LONGEST_NAMES] * 4, b"\7" * messages.NAMES_MAX, pairs, pairs)
    counts = (SIZE_MAX, SIZE_MAX, bytes(8), messages.Cause.FORKED)
    keys = [number.to_bytes(32) for number in range(messages.TALLY_ROWS_MAX)]
    rows = tuple(messages.TallyRow(LONGEST_NAMES[0], key, *counts) for key in keys)
    yield messages.TallyReply(rows, bytes(8), bytes(8))
    gaps = (SIZE_MAX,) * 2 * messages.GAPS_MAX
    discarded = (SIZE_MAX,) * messages.DISCARDED_MAX
    yield messages.HeldEntries(bytes(16), SIZE_MAX, SIZE_MAX, gaps, discarded)


@pytest.mark.parametrize(
    "message", [*largest_messages()], ids=lambda message: type(message).__name__
)
def test_largest_message_fits_and_can_be_parsed(message):
    assert messages.parse(messages.encode(message)) == message
