"""A forward jump counts as a correction only if it undoes a setback."""

from contextlib import closing

import pytest

from akshi_mesh.storage.clock_setbacks import SETBACKS_MAX, TABLE, note_jump
from sync.clock import DAY_MS
from sync.storage.database import MEMORY, Database


@pytest.mark.parametrize(
    ("jumps", "slow_days"),
    [
        pytest.param([(400, 403)], None, id="downtime"),
        pytest.param([(400, 100), (101, 401)], (100, 101), id="correction"),
        pytest.param([(400, 100), (101, 104)], None, id="downtime while behind"),
        pytest.param([(400, 100), (101, 104), (105, 405)], (100, 105), id="correction after it"),
        pytest.param([(400, 100), (109, 100), (101, 410)], (100, 109), id="reboot to an old date"),
        pytest.param([(400, 100), (101, 401), (402, 900)], None, id="only once"),
        pytest.param([(110, 100), (120, 123)], None, id="downtime after a fast clock"),
        pytest.param([(110, 100), (120, 130)], (100, 120), id="late correction"),
        pytest.param([(900, 400), (401, 100), (101, 402)], (100, 101), id="fast, then slow"),
        pytest.param(
            [(400, 100), *((day, 100) for day in range(101, 201)), (101, 600)],
            (100, 200),
            id="many reboots",
        ),
    ],
)
def test_last_jump_gives_the_days_that_a_slow_clock_showed(jumps, slow_days):
    with closing(Database.open(MEMORY, schemas=[TABLE])) as database, database.transaction():
        for from_day, to_day in jumps:
            step = note_jump(database, from_day * DAY_MS, to_day * DAY_MS)
            assert database.value("SELECT count(*) FROM clock_setbacks") <= SETBACKS_MAX
    assert (step and (step.first_ms // DAY_MS, step.last_ms // DAY_MS)) == slow_days
