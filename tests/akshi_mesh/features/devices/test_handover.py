"""The records that a restore leaves for a device's first start."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.features.devices.handover import HANDOVER_FILE, RosterHandover, load_handover
from akshi_mesh.process.home import Home
from identity.errors import Malformed
from identity.files import write_private
from tests.device_groups import GROUP, key, new_group

HANDOVER = RosterHandover(1, GROUP, key("server"), tuple(new_group("server", "laptop").records()))


def test_damaged_file_is_refused_with_a_hint(tmp_path):
    home = Home(tmp_path / "home")
    home.create()
    assert load_handover(home) is None
    write_private(home.security / HANDOVER_FILE, HANDOVER.encode())
    assert load_handover(home) == HANDOVER
    write_private(home.security / HANDOVER_FILE, HANDOVER.encode()[:-1])
    with pytest.raises(Malformed) as refused:
        load_handover(home)
    assert HANDOVER_FILE in refused.value.hint


@settings(max_examples=100, derandomize=True)
@given(st.integers(0, len(HANDOVER.encode())), st.binary(max_size=4))
def test_any_bytes_decode_to_themselves_or_are_malformed(offset, noise):
    data = HANDOVER.encode()
    data = data[:offset] + noise + data[offset + len(noise) :]
    with suppress(Malformed):
        assert RosterHandover.decode(data).encode() == data
