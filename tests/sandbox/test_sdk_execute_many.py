"""`akshi.database.execute_many` splits its rows into calls that the node accepts."""

import json
import random

import pytest

from sandbox.capabilities.base import ARGUMENTS_BYTES_MAX
from sandbox.rules.sql import SQL_BYTES_MAX, read_rows
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@pytest.mark.parametrize("seed", range(3))
def test_rows_of_varied_sizes_arrive_unchanged_and_in_order(guest, monkeypatch, seed):  # noqa: F811
    akshi, _ = guest
    rng = random.Random(seed)
    rows = [
        (rng.choice('x"\\é\n\x7f') * rng.randint(0, size), None, rng.randbytes(3), rng.random())
        for size, count in ((5, 700), (16_000, 120), (100, 700))
        for _ in range(count)
    ]
    received = []

    def execute(_sql, parameters):
        assert len(parameters.encode()) + SQL_BYTES_MAX < ARGUMENTS_BYTES_MAX
        part = read_rows(json.loads(parameters)["rows"])
        received.extend(part)
        return json.dumps({"changes": len(part)})

    monkeypatch.setattr(akshi._database._database, "execute", execute)
    assert akshi.database.execute_many("INSERT", iter(rows)) == len(rows)
    assert received == rows
