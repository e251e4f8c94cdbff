"""The guest SDK's journal entries."""

from dataclasses import astuple

import pytest

from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]


@pytest.mark.parametrize("mark", [{}, {"is_in_future": True}])
def test_future_mark_is_an_attribute_but_not_a_field(guest, mark):
    from akshi_values import Entry

    entry = Entry.read({"id": "1", "tag": "tag", "text": "text", **mark})
    assert entry.is_in_future is bool(mark)
    assert astuple(entry) == ("1", "tag", "text", "", None, None, None, None, None, ())
