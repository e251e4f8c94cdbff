"""Large transfers use idle time, and keep moving on a busy node."""

import trio

from sandbox.pacing.rate import BULK_WAIT_S, BulkShare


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
