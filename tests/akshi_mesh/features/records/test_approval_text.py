"""An approval of an agent's update covers the keys that replay does not compare."""

import pytest

from akshi_mesh.features.records.port import _shown
from sandbox.formats.record_updates import empty_update
from sync.records.updates import change_request


@pytest.mark.parametrize("key", ["initial", "derived"])
def test_update_with_other_added_values_is_shown_differently(key):
    def shown(price):
        update = empty_update() | {"id": "1", "fields": {"price": 1}, key: {"total": price}}
        return _shown(change_request(update), update)

    assert shown(1) != shown(2)
