"""Sleeps that survive a restart."""

import sys

from wit_world.imports import task as _task

from akshi._host import _timeout_ms, runtime
from akshi._turns import _async


def sleep(seconds: float) -> None:
    """Wait for `seconds`, which may be days. The task can give up its process meanwhile.

    The time counts from the first call, so it also passes while the node is off. A sleep of less
    than five seconds counts against the task's time limit, and a negative one returns at once.
    `await akshi.sleep_async(seconds)` lets other coroutines run meanwhile.

    The task may run again from its start after the sleep. In tier 2, put clocks and random values
    that come before it into steps.
    """
    runtime.call(_task.wait, _timeout_ms(seconds, "the length of a sleep"))


async def sleep_async(seconds: float) -> None:
    """Like `sleep`, but let other coroutines run meanwhile."""
    if sys.platform == "wasi" and runtime.is_node:
        import asyncio

        # `task.wait` cannot run in the background here, but the loop's clock is the node's.
        await asyncio.sleep(_timeout_ms(seconds, "the length of a sleep") / 1_000)
    else:
        await _async(sleep)(seconds)
