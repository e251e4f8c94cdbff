"""Keep what the default factories of a tier 2 agent generated. Spec: docs/spec/runner.md#defaults.

The call returns its own body, and its hash covers only its URL. So the replay log gives each later
attempt the body of the first one. Unlike a step, it does not change how the task may use SQL.
"""

import json
from dataclasses import dataclass
from typing import Final, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import ActFailed, FaultCode

URL: Final = b"http://task.akshi.internal/defaults/"
_KEY_CHARS: Final = 64  # a SHA-256 in hex follows `URL`


@dataclass(frozen=True, slots=True)
class KeepDefaults(CallWithoutTarget):
    """Return the body as a JSON string."""

    name = "task.defaults"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True
    json_bytes_max = 1 << 20  # `read_fetch` limits the body to 512 KiB

    body: str

    @classmethod
    def read(cls, request: object) -> Self:
        return cls(read_fetch(request).body.decode(errors="replace"))

    @classmethod
    def compared_part(cls, argument: bytes | memoryview) -> bytes | memoryview:
        return argument[: bytes(argument).index(URL) + len(URL) + _KEY_CHARS]

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if not context.agent.uses_runner:
            raise ActFailed(FaultCode.NOT_ALLOWED, "only a Python agent in tier 2 keeps defaults")
        return json.dumps(self.body)
