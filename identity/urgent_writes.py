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
    """Use `make_room` to free disk space for writes in this block, including its trio threads."""
    act = [make_room]
    token = _ACT.set(act)
    try:
        yield
    finally:
        act.clear()
        _ACT.reset(token)


def room_maker() -> MakeRoom | None:
    """Return the function that frees reserved disk space, or None outside an urgent operation."""
    return next(iter(_ACT.get() or ()), None)


def room() -> AbstractContextManager[None]:
    """Free reserved disk space for the block if the operation is urgent.

    The block must not await.
    """
    return (room_maker() or nullcontext)()
