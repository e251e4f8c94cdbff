"""Large transfers use idle time, and keep moving on a busy node."""

from types import SimpleNamespace

import pytest
import trio

from sandbox.pacing.rate import BULK_WAIT_S, BURST_MS, IDLE_POLL_S, SHARE, BulkShare


async def test_an_idle_loop_does_not_delay_a_transfer(autojump_clock):
    share = BulkShare()
    share.charge(60_000)
    await share.settle()
    assert trio.current_time() < BULK_WAIT_S


async def test_a_busy_loop_does_not_stall_a_transfer(mock_clock, nursery):
    async def keep_busy():
        while True:
            mock_clock.jump(BULK_WAIT_S / 100)
            await trio.lowlevel.checkpoint()

    for _ in range(100):
        nursery.start_soon(keep_busy)
    share = BulkShare()
    share.charge(60_000)
    await share.settle()
    assert trio.current_time() < 10 * BULK_WAIT_S


@pytest.mark.parametrize("debt_s", [BULK_WAIT_S / 2, 60])
async def test_busy_loop_delays_a_transfer_by_its_debt_up_to_a_limit(
    autojump_clock, monkeypatch, debt_s
):
    busy = SimpleNamespace(tasks_runnable=1)
    monkeypatch.setattr(trio.lowlevel, "current_statistics", lambda: busy)
    share = BulkShare()
    share.charge(BURST_MS - 1 + 1_000 * SHARE * debt_s)  # work needs 1 ms in the budget
    await share.settle()
    assert trio.current_time() == pytest.approx(min(debt_s, BULK_WAIT_S), abs=1.5 * IDLE_POLL_S)
