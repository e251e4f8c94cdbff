"""Tell a tier 1 Python agent the machine's time zone, for `datetime.now()` and its relatives.

The guest gets the zone's rules instead of its name, because it has no zone database. They are
recorded like any result, so a task keeps its zone in a replay.
"""

import base64
import json
from dataclasses import dataclass
from typing import Final, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow

URL: Final = b"http://assistant.akshi.internal/local-zone"


@dataclass(frozen=True, slots=True)
class ReadLocalZone(CallWithoutTarget):
    """Return a response whose body is a TZif file in base64, or is empty for UTC."""

    name = "task.local-zone"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    @classmethod
    def read(cls, request: object) -> Self:  # noqa: ARG003 - override
        return cls()

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        agent = context.agent
        # The zone hints at the owner's location, so an agent that does not need it gets UTC.
        gets_utc = agent.utc or agent.builtin or agent.url or agent.world or not agent.source
        body = "" if gets_utc else base64.b64encode(context.machine_zone()).decode()
        return json.dumps({"status": 200, "headers": {}, "url": URL.decode(), "body": body})
