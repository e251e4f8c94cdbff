"""The host call with which the Python SDK answers a cancellation. Spec: docs/spec/cleanup.md.

`sandbox.agents.cleanup` decides on the answer.
"""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import MalformedInput

URL: Final = b"http://task.akshi.internal/clean-up"


class CallPlace(StrEnum):
    """Where the agent's code made a refused call. The node cannot check this."""

    FINALLY = "finally"  # or `__exit__`
    EXCEPT = "except"
    STEP = "step"  # one that has acted, in tier 1
    RESULT = "result"  # the SDK waits for the result of a cancelled request
    OTHER = "other"


_BODY: Final = re.compile(r"([0-9]{1,9}) (finally|except|step|result|other)")


@dataclass(frozen=True, slots=True)
class CleanUp(CallWithoutTarget):
    """Ask whether a refused call may be repeated. The body is its number and its `CallPlace`."""

    name = "task.clean-up"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    refused: int
    place: CallPlace

    @classmethod
    def read(cls, request: object) -> Self:
        found = _BODY.fullmatch(read_fetch(request).body.decode(errors="replace"))
        if found is None:
            raise MalformedInput("expected the number of a refused call, and its place")
        return cls(int(found[1]), CallPlace(found[2]))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return str(context.cleanup.decide(self.refused, self.place))

    def answered(self, context: CallContext, answer: str) -> None:
        context.cleanup.apply(self.refused, answer)
