"""Time limits of those who wait for a job, which runs on top of their stack (`akshi_jobs`).

The waiter goes on only if the job leaves the stack. So at the limit, a job that waits is *set
aside*: it is left at its call, which stays open. When the call has ended, the job runs again from
its start, and gets the answers that it had. A job that changes what others see must not run twice.
It goes on, and its waiter learns late that the limit has passed.
"""

import functools
import math
import opcode
import sys

import akshi_clock

WAY = (
    "a function that changes shared values cannot be interrupted, so its time limit was noticed"
    " late; use asyncio.wait_for with asyncio.to_thread or with a function NAME_async"
)
_STORES = {opcode.opmap[f"STORE_{name}"] for name in ("GLOBAL", "ATTR", "SUBSCR", "SLICE")}
_STORE_OUTER = opcode.opmap["STORE_DEREF"]
_CHANGING = {  # names of methods and functions
    *("add", "append", "appendleft", "clear", "discard", "extend", "insert", "next", "pop"),
    *("popitem", "popleft", "remove", "setattr", "setdefault", "update", "write", "writerow"),
}

limits = []  # of the waiters below the code that runs


class SetAside(BaseException):
    """Leaves a job at its wait, to run it again later."""


class Dropped(BaseException):
    """Leaves a job whose result nobody wants any more."""


class Limit:
    """The time limit of one waiter, within a block. `is_met` returns whether its wait is over."""

    def __init__(self, seconds: float, is_met) -> None:
        self.end_s, self.is_met = akshi_clock.monotonic() + seconds, is_met
        self.is_noticed = self.is_missed = False

    def __enter__(self):
        limits.append(self)
        return self

    def __exit__(self, *_) -> None:
        limits.remove(self)

    def left_s(self) -> float:
        return self.end_s - akshi_clock.monotonic()


class Pause:
    """A sleep of a job, which waits for it as for a started call."""

    is_question = False
    answer = ""

    def __init__(self, seconds: float) -> None:
        self._end_s = akshi_clock.monotonic() + seconds

    def left_s(self) -> float:
        return self._end_s - akshi_clock.monotonic()

    def is_over(self) -> bool:
        return self.left_s() <= 0

    def drop(self) -> None: ...


def left_s() -> float:
    """Return the time until the next limit that no job has passed yet."""
    return min((one.left_s() for one in limits if not one.is_noticed), default=math.inf)


def pass_due() -> bool:
    """Note that a job goes on beyond the due limits, and return whether somebody still waits."""
    due = [one for one in limits if not one.is_noticed and one.left_s() <= 0]
    for one in due:
        one.is_noticed, one.is_missed = True, not one.is_met()
    return any(one.is_missed for one in due)


def changes_values(function, depth: int = 4) -> bool:
    """Return whether the code of a job, or of functions that it names, may change shared values."""
    if isinstance(function, functools.partial):
        inner = [function.func, *function.args, *function.keywords.values()]
        return any(changes_values(one, depth) for one in inner)
    code = getattr(function, "__code__", None)
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    if code is None or package.startswith("akshi") or package in sys.stdlib_module_names:
        return False
    if _stores(code):
        return True
    inner = [function.__globals__.get(name) for name in code.co_names]
    inner += [getattr(type(getattr(function, "__self__", None)), n, None) for n in code.co_names]
    for cell in function.__closure__ or ():
        try:
            inner.append(cell.cell_contents)
        except ValueError:  # it has no value yet
            continue
    return depth > 0 and any(changes_values(one, depth - 1) for one in inner if callable(one))


def _stores(code) -> bool:
    steps = set(code.co_code[::2])
    if steps & _STORES or (_STORE_OUTER in steps and code.co_freevars):
        return True
    inner = [one for one in code.co_consts if isinstance(one, type(code))]
    return not _CHANGING.isdisjoint(code.co_names) or any(map(_stores, inner))
