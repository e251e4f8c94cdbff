"""A blocking wait ends the sharing of processes, even if its neighbors cannot be restarted."""

from unittest.mock import Mock

import pytest

from sandbox.runtimes.native.warm.process import BLOCKED_S, RunnerProcess


@pytest.mark.parametrize("has_sent_sql", [False, True])
def test_long_blocking_wait_stops_sharing_and_restarts_no_task_beside_sql(has_sent_sql):
    tenants = [Mock(may_restart=True, is_bound=is_bound) for is_bound in (False, has_sent_sql)]
    process = Mock(is_ending=False, tenants=lambda: tenants, _has_reported_block=False)
    process._channel.blocked_s = BLOCKED_S
    stop_sharing = Mock()
    for _ in range(2):  # the pool asks twice a second
        RunnerProcess.separate_if_blocked(process, stop_sharing)
    stop_sharing.assert_called_once()
    process._log.write_text.assert_called_once()
    assert [tenant.restart.called for tenant in tenants] == [not has_sent_sql] * 2
