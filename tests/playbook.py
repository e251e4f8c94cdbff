"""Drive a sans-I/O script with a list of expected steps and their responses."""

from collections.abc import Generator, Sequence
from typing import Any


def play[ResultT](
    script: Generator[Any, Any, ResultT], conversation: Sequence[tuple[object, object]]
) -> ResultT:
    """Run `script` to completion. Its steps must match `conversation` exactly and in order.

    A response that is an exception is raised at that step. The script's exceptions propagate.
    """
    said = 0
    try:
        step = next(script)
        for expected, answer in conversation:
            assert step == expected, f"step {said}: {step} instead of {expected}"
            said += 1
            step = (
                script.throw(answer) if isinstance(answer, BaseException) else script.send(answer)
            )
    except StopIteration as end:
        assert said == len(conversation), f"it ended before {conversation[said][0]}"
        result: ResultT = end.value
        return result
    raise AssertionError(f"one step more than was written down: {step}")
