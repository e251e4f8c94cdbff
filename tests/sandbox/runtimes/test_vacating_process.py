"""When a runner whose tasks are being parked may get another task, and when it must end."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from sandbox.runtimes.base import ProcessRequest
from sandbox.runtimes.native.runner.channel import RunnerHello
from sandbox.runtimes.native.warm.process import RunnerProcess


@pytest.fixture
def unwound():
    return trio.Event()


@pytest.fixture
async def process(mock_clock, nursery, unwound):
    """A process whose only task is blocked on a decision."""
    image = Mock(machine=None, endpoints=Mock(has_postgres=False))
    process = RunnerProcess(image, 256 << 20, Mock(), whose="", on_room=lambda: None)
    process.hello = RunnerHello()
    task = Mock(id="parked", calls=Mock(waiting=1, has_ended=False))
    task.assignment.tenant.waiting_calls = 1
    process._table.tasks[task.id] = task
    process._nursery = nursery
    process._channel = Mock(is_blocked=True, open_calls=1, is_idle=AsyncMock(return_value=True))
    process._channel.unwind = unwound.wait
    return process


async def test_process_suits_no_task_until_its_runner_has_unwound(process, unwound):
    request = ProcessRequest("ann", rights=None)
    assert process.park_if_due(lambda: True)
    await trio.testing.wait_all_tasks_blocked()
    process.vacate_for(request)  # the pool asks this for each further task in its queue
    assert not process.suits(request)
    unwound.set()
    await trio.testing.wait_all_tasks_blocked()
    assert process.suits(request)
    assert not process.is_killed


async def test_process_with_erased_data_ends_when_its_task_is_parked(process, unwound):
    process.retire()
    assert not process.is_killed
    unwound.set()
    assert process.park_if_due(lambda: True)
    await trio.testing.wait_all_tasks_blocked()
    assert process.is_killed
