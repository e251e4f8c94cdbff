"""Give calls their turns in a task's order, and make the async variants of the SDK's functions."""

import functools
import itertools
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from akshi_values import Fault

from akshi._bugs import note_act
from akshi._host import SdkState, Turn, _has_turn, runtime

if TYPE_CHECKING:
    from akshi._order import Order

# A task that uses one of these is likely to run again, so its order is worth recording.
_LASTING = ("approval", "ask", "sleep")


def _turn(name: str, *, lasts: bool = True, abandon: Callable[[], None] | None = None) -> Turn:
    """Return the turn of a call, which a replay finds by `name` and the count of such calls.

    `lasts` makes the task record its order. `abandon` is called if the call is cancelled.
    """
    if runtime.as_step is None or runtime.is_in_step() or _has_turn.get():
        return Turn()
    from akshi._order import OrderedTurn

    try:
        state = runtime.state()
    except Fault:  # there is no task, which the call itself reports
        return Turn()
    return OrderedTurn(_order_of(state), name, lasts=lasts, abandon=abandon)


def _step_count(digest: str) -> int:
    """Return the number that tells a new step apart from the others with the hash `digest`."""
    state = runtime.state()
    if runtime.as_step is None:
        return next(state.step_counts.setdefault(digest, itertools.count()))
    return _order_of(state).number_step(digest)


def _order_of(state: SdkState) -> Order:
    from akshi._order import Order

    # Several threads may get here at once.
    order: Order = vars(state).get("order") or vars(state).setdefault("order", Order(state))
    return order


def _async[**Parameters, ResultT](
    function: Callable[Parameters, ResultT],
) -> Callable[Parameters, Coroutine[Any, Any, ResultT]]:
    """Return an async variant of `function` that does not block the event loop."""

    @functools.wraps(function)
    async def sibling(*arguments: Parameters.args, **named: Parameters.kwargs) -> ResultT:
        note_act()  # the thread that makes the call does not see the caller's exception
        async with _turn(function.__name__, lasts=function.__name__ in _LASTING) as turn:
            return await turn.awaited(functools.partial(function, *arguments, **named))

    sibling.__name__ += "_async"
    return sibling
