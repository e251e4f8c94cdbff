"""A nursery for a service that has no loop of its own, and starts tasks on demand."""

from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, TypeVarTuple

import trio

ArgumentsT = TypeVarTuple("ArgumentsT")


class Background:
    """A nursery that is open while `run` is running. Task failures propagate out of `run`."""

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Keep the nursery open until cancelled, which also cancels its tasks."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None
        raise AssertionError("unreachable: this task sleeps until it is cancelled")

    @property
    def is_running(self) -> bool:
        """Whether tasks can be started, which is only the case while `run` is active."""
        return self._nursery is not None

    def start_soon(
        self, work: Callable[[*ArgumentsT], Awaitable[object]], *arguments: *ArgumentsT
    ) -> None:
        assert self._nursery is not None, "the caller must check `is_running`"
        self._nursery.start_soon(work, *arguments)

    async def start(self, work: Callable[..., Awaitable[object]], *arguments: object) -> Any:
        """Like `trio.Nursery.start`."""
        assert self._nursery is not None, "the caller must check `is_running`"
        return await self._nursery.start(work, *arguments)
