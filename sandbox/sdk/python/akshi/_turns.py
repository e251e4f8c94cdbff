"""Give calls their turns in a task's order, and make the async variants of the SDK's functions."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any

from akshi_values import Fault

from akshi._bugs import note_act
from akshi._host import Turn, _has_turn, runtime

# A task that uses one of these is likely to run again, so its order is worth recording.
_LASTING = ("approval", "ask", "sleep")


def _turn(name: str, *, lasts: bool = True, abandon: Callable[[], None] | None = None) -> Turn:
    """Return the turn of a call, which a replay finds by `name` and the count of such calls.

    `lasts` makes the task record its order. `abandon` is called if the call is cancelled.
    """
    if runtime.as_step is None or runtime.is_in_step() or _has_turn.get():
        return Turn()
    from akshi._order import Order, OrderedTurn

    try:
        state = runtime.state()
    except Fault:  # there is no task, which the call itself reports
        return Turn()
    # Several threads may get here at once.
    order = vars(state).get("order") or vars(state).setdefault("order", Order(state))
    return OrderedTurn(order, name, lasts=lasts, abandon=abandon)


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
