"""Forward a local port to a server in a conversation's jail."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.forward.service import ForwardService

ForwardState = Literal["listening", "interrupted", "resumed", "connection-failed"]


@dataclass(frozen=True, slots=True)
class ForwardEvent:
    """An update about a forwarded port. The first one is always `listening`.

    Attributes:
        why: the reason for `interrupted` or `connection-failed`.
        cursor: always empty, because this stream cannot be resumed.
    """

    state: ForwardState
    url: str
    local_port: int
    why: str = ""
    cursor: str = ""


operations = Operations("forward")


@operations.streams(changes=True)
async def open_(
    forward: ForwardService,
    target: str,
    context_id: str,
    port: int,
    *,
    local_port: int | None = None,
    after: str = "",  # noqa: ARG001 - every streaming operation has this parameter
) -> AsyncIterator[ForwardEvent]:
    """Forward a loopback port to `port` in a conversation's jail, until the caller disconnects.

    `local_port` defaults to `port` if that is free, and 0 selects any free port. Pages from the
    forwarded port run in the browser, outside the sandbox.
    """
    return await forward.open(target, context_id, port, local_port)
