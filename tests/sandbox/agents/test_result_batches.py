"""A short task's result waits for the tasks that queue behind it, but only briefly."""

import trio

from sandbox.agents.result_batches import SHORT_DELAY_S, ResultBatches


async def test_short_result_waits_until_its_batch_ends_or_a_queued_task_is_slow(autojump_clock):
    batches = ResultBatches()
    await batches.join_short(b"before a slow task")
    assert trio.current_time() == SHORT_DELAY_S
    async with trio.open_nursery() as nursery:
        for task_id in (b"a", b"b"):
            nursery.start_soon(batches.join_short, task_id)
        await trio.sleep(SHORT_DELAY_S / 2)
        assert batches.delayed == {b"a", b"b"}
        batches.release_short()
    assert trio.current_time() == SHORT_DELAY_S + SHORT_DELAY_S / 2
    assert not batches.delayed
