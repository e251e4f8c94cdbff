"""Wait for a result, unless something else happens first."""

from collections.abc import Awaitable, Callable

import trio

from sandbox.errors import first_of


async def result_unless[ResultT](
    work: Callable[[], Awaitable[ResultT]], interruption: Callable[[], Awaitable[None]]
) -> ResultT | None:
    """Return the result of `work`, or cancel it and return None if `interruption` returns first.

    If both are ready, `work` wins. An exception is raised as it is, and not in a group.
    """

    async def interrupt(scope: trio.CancelScope) -> None:
        await interruption()
        scope.cancel()

    result = None
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt, nursery.cancel_scope)
            result = await work()
            nursery.cancel_scope.cancel()
    except ExceptionGroup as failures:
        raise first_of(failures) from None
    return result
