"""A waiting task in tier 2 keeps its process if a replay could repeat some of its work."""

from unittest.mock import Mock

import pytest

from sandbox.agents.tenancy import Tenancy


@pytest.mark.parametrize("work", ["none", "step", "mark", "sql outside", "staged sql"])
def test_only_a_task_without_unfinished_work_gives_way(work):
    wait = Mock(ends_soon=False, began_ms=0, **{"wall_ms.return_value": 0})
    wait.request.function.name = "task.wait"
    attempt = Mock(has_staged_sql=work == "staged sql")
    attempt.context = Mock(calls={1: wait}, is_abandoned=False, has_turn=False)
    steps = attempt.context.steps
    steps.open = [0] if work == "step" else []
    steps.marks = {0} if work == "mark" else set()
    steps.postgres.used_outside = "stock" if work == "sql outside" else ""
    tenancy = Tenancy(Mock(attempt=attempt), Mock(), is_turn_wanted=lambda: False)
    assert bool(tenancy.is_due(is_wanted=True)) == (work == "none")
