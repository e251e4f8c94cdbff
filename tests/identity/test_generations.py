"""A generation is valid only as the recovery key signed it."""

from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from identity.errors import BadSignature, Malformed
from identity.generations import EARLIER_MAX, Generation
from identity.keys import SigningKey

RECOVERY = SigningKey(b"r" * 32)
DEVICE = SigningKey(b"d" * 32).public_key
OTHER = SigningKey(b"o" * 32).public_key


def signed(number, *earlier, device=DEVICE):
    ids = (other.to_bytes(16) for other in earlier)
    return Generation.sign(RECOVERY, device=device, id=number.to_bytes(16), earlier=ids, now_ms=7)


@pytest.mark.parametrize(
    "change", [{"device": OTHER}, {"id": b"x" * 16}, {"earlier": ()}, {"signed_ms": 8}]
)
def test_signature_covers_every_field(change):
    signed(2, 1).verify(RECOVERY.public_key)
    with pytest.raises(BadSignature):
        replace(signed(2, 1), **change).verify(RECOVERY.public_key)


def test_generation_supersedes_only_what_it_lists_for_its_key():
    assert signed(1).supersedes(None)
    assert signed(2, 1).supersedes(signed(1))
    assert not signed(1).supersedes(signed(2, 1))
    assert not signed(3, 1).supersedes(signed(2, 1))
    assert not signed(2, 1, device=OTHER).supersedes(signed(1))


def test_longest_generation_keeps_the_newest_ids_and_still_decodes():
    longest = signed(0, *range(1, EARLIER_MAX + 2))
    assert longest.earlier[0] == (2).to_bytes(16)
    assert Generation.decode(longest.encode()) == longest


def test_generation_that_lists_itself_is_malformed():
    with pytest.raises(Malformed):
        Generation.decode(signed(1, 1).encode())


@settings(derandomize=True, max_examples=200)
@given(st.integers(0, 150), st.integers(0, 4), st.binary(max_size=4))
def test_changed_bytes_are_refused_with_our_own_error(at, removed, inserted):
    original = signed(2, 1)
    data = original.encode()
    with suppress(Malformed, BadSignature):
        decoded = Generation.decode(data[:at] + inserted + data[at + removed :])
        decoded.verify(RECOVERY.public_key)
        assert decoded == original
