"""A graceful shutdown waits for a bounded time, and `stop` does not wait."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from akshi_mesh.commands.service.commands import UNIT
from akshi_mesh.features.node.shutdown import NodeShutdown
from sandbox.pacing.drain import DRAIN_S, OpenActs


@pytest.mark.parametrize(("stop_s", "killed_s"), [(None, DRAIN_S), (3.0, 3.0)])
async def test_shutdown_kills_unfinished_call_at_deadline_or_on_stop(
    autojump_clock, stop_s, killed_s
):
    killed, holds = [], []
    supervisor = Mock(acts=OpenActs(), wait_stopped=AsyncMock())
    supervisor.stop_now = lambda: killed.append(trio.current_time())
    ending = NodeShutdown(supervisor, interrupt_tasks=holds.append, stopping=Mock(), stopped_s=0.5)
    with supervisor.acts.act("clerk", "prompt m"):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ending.stop_gracefully)
            if stop_s is not None:
                await trio.sleep(stop_s)
                await ending.stop_immediately()
    assert killed == [killed_s]
    assert holds[-1] is (stop_s is not None)


def test_systemd_stop_timeout_exceeds_drain_time():
    assert int(UNIT.partition("TimeoutStopSec=")[2].split()[0]) >= DRAIN_S + 10


@pytest.mark.parametrize("is_idle", [False, True])
async def test_shutdown_reports_job_and_waits_until_it_ends_or_idles(autojump_clock, is_idle):
    killed = []
    supervisor = Mock(acts=OpenActs(), wait_stopped=AsyncMock())
    supervisor.stop_now = lambda: killed.append(trio.current_time())
    ending = NodeShutdown(supervisor, interrupt_tasks=Mock(), stopping=Mock(), stopped_s=0.5)
    async with trio.open_nursery() as nursery:
        with supervisor.acts.job("coder", "task 9b1c02de") as set_idle:
            nursery.start_soon(ending.stop_gracefully)
            await trio.sleep(5)
            assert "task 9b1c02de of coder" in next(ending.warnings())
            set_idle(is_idle)
            await trio.sleep(5)
    assert int(killed[0]) == (5 if is_idle else 10)


async def test_slow_agents_do_not_use_up_the_time_for_the_last_flush(autojump_clock):
    deadlines = []
    supervisor = Mock(acts=OpenActs(), wait_stopped=trio.sleep_forever)

    def stopping(after_s):
        deadlines.append(trio.current_time() + after_s)

    ending = NodeShutdown(supervisor, interrupt_tasks=Mock(), stopping=stopping, stopped_s=0.5)
    with supervisor.acts.act("clerk", "prompt m"):  # it never records its outcome
        await ending.stop_gracefully()
    assert deadlines[-1] == pytest.approx(trio.current_time())  # the watchdog's grace starts here
