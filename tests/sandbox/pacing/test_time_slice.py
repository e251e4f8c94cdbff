"""A time slice ends by CPU time, or by the wall clock if the disk stalls."""

import time

import pytest

from sandbox.pacing.time_slice import time_slice


@pytest.mark.parametrize(
    ("cpu_s", "wall_s", "is_over"),
    [
        pytest.param(0.5, 0.5, False, id="begun"),
        pytest.param(1, 1, True, id="computed"),
        pytest.param(0.5, 3, False, id="preempted"),
        pytest.param(0, 4, True, id="stalled"),
    ],
)
def test_slice_counts_cpu_time_up_to_a_limit_on_the_wall_clock(cpu_s, wall_s, is_over):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "thread_time", lambda: 10)
        patch.setattr(time, "perf_counter", lambda: 70)
        is_late = time_slice(1)
        patch.setattr(time, "thread_time", lambda: 10 + cpu_s)
        patch.setattr(time, "perf_counter", lambda: 70 + wall_s)
        assert is_late() is is_over
