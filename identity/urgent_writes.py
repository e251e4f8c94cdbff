"""Let the writes of an urgent act, such as a revocation, succeed on a full disk.

The act runs within `urgent`, and names what makes room. The code that writes, a commit or the
replacement of a file, enters `room` around each write. So no layer between them passes it on, and
the room is free only while nothing else of this process can take it.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Final

MakeRoom = Callable[[], AbstractContextManager[None]]

# A list, which the act empties at its end: tasks that it has started inherit the variable.
_ACT: Final[ContextVar[list[MakeRoom] | None]] = ContextVar("urgent_act", default=None)


@contextmanager
def urgent(make_room: MakeRoom) -> Iterator[None]:
    """Use `make_room` for the writes of the block, also in its trio threads."""
    act = [make_room]
    token = _ACT.set(act)
    try:
        yield
    finally:
        act.clear()
        _ACT.reset(token)


def room_maker() -> MakeRoom | None:
    """Return what makes room for the current act; None unless that is urgent."""
    return next(iter(_ACT.get() or ()), None)


def room() -> AbstractContextManager[None]:
    """Make room for the block if it belongs to an urgent act. The block must not await."""
    return (room_maker() or nullcontext)()
