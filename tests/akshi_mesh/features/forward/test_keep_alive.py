"""The idle timeout of a jail with forwarded connections."""

import math
from types import SimpleNamespace

import trio

from sandbox.runtimes.native.process import IDLE_S, ProgramProcess


class IdleProcess(ProgramProcess):
    """A process that has an idle timer, but no jail or tasks."""

    def __init__(self):
        self._idle = trio.CancelScope(deadline=IDLE_S)
        self._keep_alives = 0
        self._table = SimpleNamespace(tasks={})


async def test_idle_timeout_starts_when_the_last_connection_closes(mock_clock):
    process = IdleProcess()
    with process.kept_alive():
        with process.kept_alive():
            mock_clock.jump(5)
        assert process._idle.deadline == math.inf
    assert process._idle.deadline == 5 + IDLE_S
