"""Let an urgent operation, such as a revocation, write even when the disk is full.

The operation runs inside `urgent`, which registers a way to free reserved space. Low-level code
wraps each commit or file replacement in `room`. Intermediate layers need not pass anything along,
and the space is free only while nothing else in this process can use it.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Final

MakeRoom = Callable[[], AbstractContextManager[None]]

# Child tasks inherit context variables. The value is a list so that clearing it also ends their
# access to the reserve.
_ACT: Final[ContextVar[list[MakeRoom] | None]] = ContextVar("urgent_act", default=None)


@contextmanager
def urgent(make_room: MakeRoom) -> Iterator[None]:
    """Allow the writes in this block to use the node's reserved disk space if the disk is full.

    `make_room` returns a context manager that releases the reserved space while it is entered. The
    permission also applies in trio threads that the block starts.
    """
    act = [make_room]
    token = _ACT.set(act)
    try:
        yield
    finally:
        act.clear()
        _ACT.reset(token)


def room_maker() -> MakeRoom | None:
    """Return the function that frees reserved disk space, or None outside an `urgent()` block."""
    return next(iter(_ACT.get() or ()), None)


def room() -> AbstractContextManager[None]:
    """Free the reserved disk space during this block, if it runs inside an `urgent()` block.

    The block must not await.
    """
    return (room_maker() or nullcontext)()
