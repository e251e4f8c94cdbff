"""Tell a method that only checks an instance from one that may change it.

Most `__post_init__` methods and model validators only raise errors. If `where` assumed that each of
them changes fields, every query on such a class would fetch the whole journal.
"""

import dis
from collections.abc import Collection
from itertools import pairwise
from typing import Any

_LOAD_CONSTANT = ("LOAD_CONST", "LOAD_COMMON_CONSTANT")  # Python 3.15 loads None with the second


def only_checks(method: Any, field_names: Collection[str]) -> bool:
    """Return whether `method` does nothing with `self` but read these fields and return it.

    The answer is False whenever its bytecode leaves any doubt. Reading a list or another mutable
    value is enough to change it, so the result says nothing about such a field in `field_names`.
    """
    code = getattr(method, "__code__", None)
    if code is None or not code.co_argcount:
        return False
    own = code.co_varnames[0]
    if own in code.co_cellvars or "__class__" in code.co_freevars:  # a closure, or `super()`
        return False
    for step, following in pairwise(dis.get_instructions(code)):
        names: tuple[Any, ...] = ()
        if step.opcode in dis.haslocal:  # since Python 3.13, one step can use two variables
            names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        if own in names[:-1]:
            return False
        is_own = own in names
        if following.opname == "RETURN_VALUE":
            if following.is_jump_target:  # another branch provides the value, as in `x or self`
                return False
            if not (is_own or (step.opname in _LOAD_CONSTANT and step.argval is None)):
                return False
        elif is_own and not (following.opname == "LOAD_ATTR" and following.argval in field_names):
            return False
    return True
