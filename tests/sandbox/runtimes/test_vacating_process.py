"""A runner that is removing its parked tasks may still exit, so it must not get another task."""

from unittest.mock import AsyncMock, Mock

import trio
import trio.testing

from sandbox.runtimes.base import ProcessRequest
from sandbox.runtimes.native.runner.channel import RunnerHello
from sandbox.runtimes.native.warm.process import RunnerProcess


async def test_process_suits_no_task_until_its_runner_has_unwound(nursery, mock_clock):
    image = Mock(machine=None, endpoints=Mock(has_postgres=False))
    process = RunnerProcess(image, 256 << 20, Mock(), whose="", on_room=lambda: None)
    process.hello = RunnerHello()
    process.tenants = lambda: [Mock(waiting_calls=1)]
    unwound = trio.Event()
    process._nursery = nursery
    process._channel = Mock(is_blocked=True, open_calls=1, is_idle=AsyncMock(return_value=True))
    process._channel.unwind = unwound.wait
    request = ProcessRequest("ann", rights=None)

    assert process.park_if_due(lambda: True)
    await trio.testing.wait_all_tasks_blocked()
    process.vacate_for(request)  # the pool asks this for each further task in its queue
    assert not process.suits(request)
    unwound.set()
    await trio.testing.wait_all_tasks_blocked()
    assert process.suits(request)
