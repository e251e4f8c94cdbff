"""Keep the task of an unstreamed chat request for its client's retry.

A client or proxy that times out closes the connection and repeats the request. Chat APIs have no
idempotency key, so a new task would repeat whatever the first one has already done. Only a request
that was cut is matched: identical requests that are both connected are separate tasks.
"""

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio
from starlette.requests import Request

from akshi_mesh.features.task.operations import TaskInfo

RETRY_S: Final = 60.0  # the OpenAI and Anthropic SDKs retry within 8 s


def retry_key(request: Request, body: bytearray) -> bytes:
    """Return a hash of the token and the body of `request`, which a retry repeats."""
    tokens = [request.headers.get(name) for name in ("authorization", "x-api-key")]
    digest = hashlib.sha256(repr(tokens).encode())
    digest.update(body)
    return digest.digest()


@dataclass(frozen=True, slots=True, eq=False)
class _CutTurn:
    task: TaskInfo
    taken: trio.Event = field(default_factory=trio.Event)


class CutTurns:
    """The tasks whose requests were cut within the last `RETRY_S` seconds, by `retry_key`."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._turns: dict[bytes, list[_CutTurn]] = {}

    def keep(self, key: bytes, task: TaskInfo, cancel: Callable[[], Awaitable[None]]) -> None:
        """Keep `task` for a retry. Without one, or if the server stops first, call `cancel`."""
        turn = _CutTurn(task)
        self._turns.setdefault(key, []).append(turn)
        self._nursery.start_soon(self._expire, key, turn, cancel)

    def take(self, key: bytes) -> TaskInfo | None:
        """Return a task that was kept under `key`, for which the caller is then responsible."""
        if key not in self._turns:
            return None
        turn = self._turns[key][0]
        self._forget(key, turn)
        turn.taken.set()
        return turn.task

    async def _expire(
        self, key: bytes, turn: _CutTurn, cancel: Callable[[], Awaitable[None]]
    ) -> None:
        try:
            with trio.move_on_after(RETRY_S):
                await turn.taken.wait()
        finally:
            if not turn.taken.is_set():
                self._forget(key, turn)
                with trio.CancelScope(shield=True):
                    await cancel()

    def _forget(self, key: bytes, turn: _CutTurn) -> None:
        self._turns[key].remove(turn)
        if not self._turns[key]:
            del self._turns[key]
