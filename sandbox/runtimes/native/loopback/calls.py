"""The host calls through which a native agent's HTTP requests are served.

Every request thus passes through the gate, with its rules, approvals, budgets and audit log, and
credentials never reach the agent.
"""

import io
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import trio

from sandbox.capabilities.body_store import BodyStore
from sandbox.errors import ActFailed, Fault, ModelRefused
from sandbox.formats.original import Original
from sandbox.formats.stored_body import (
    BodyWriter,
)
from sandbox.hostcall import (
    Argument,
)
from sandbox.pacing.signal import Signal
from sandbox.runtimes.native.loopback.downloads import BodyPipe

TASK_HEADER: Final = "akshi-task"  # identifies a request's task; never forwarded
FETCH: Final = "http-fetch.fetch"


class OpenCall:
    """A host call in progress, whose output may be streamed before its result is known.

    Attributes:
        body: the stream of a download, or None for other calls.
        bodies: the calling task's storage for large HTTP bodies.
        download: the status, headers and body of a large S3 object that has begun to arrive.
        has_overlapped: whether the task had another call pending at the same time.
    """

    def __init__(self, bodies: BodyStore | None = None) -> None:
        self.number = -1
        self.has_overlapped = False
        self.bodies = bodies
        self.ended = trio.Event()
        self.body: BodyPipe | None = None
        self.download: tuple[int, Mapping[str, str], BodyWriter] | None = None
        self._result: str | Fault = ""
        self._text = io.StringIO()  # unread text, bounded by the limit on model responses
        self._changed = Signal()

    def add_text(self, text: str) -> None:
        self._text.write(text)
        self._changed.notify()

    def begin_download(self, status: int, headers: Mapping[str, str], body: BodyWriter) -> None:
        self.download = (status, headers, body)
        self._changed.notify()

    async def wait_response(self) -> None:
        """Wait until the call has ended, or has a `download`."""
        while self.download is None and not self.ended.is_set():
            await self._changed.watch().wait()

    def end(self, result: str | Fault) -> None:
        self._result = result
        self.ended.set()
        if self.body is not None:
            self.body.end()
        self._changed.notify()

    async def text(self) -> str:
        """Wait for new streamed text and return it.

        Returns an empty string at the end of the call.
        """
        while not self._text.tell() and not self.ended.is_set():
            self._changed.clear()
            await self._changed.wait()
        text = self._text.getvalue()
        self._text = io.StringIO()
        return text

    async def answer(self) -> str:
        """Wait for the call's result and return it, or raise ActFailed."""
        await self.ended.wait()
        result = self._result
        if not isinstance(result, Fault):
            return result
        if result.provider is not None:
            raise ModelRefused(result.code, result.why, result.provider)
        raise ActFailed(result.code, result.why)


@dataclass(eq=False)
class RecentWrite:
    """What all tries of one write to S3 share. See `s3_retries`.

    Attributes:
        target: the request's path and query.
        turn: held by the try whose client is waiting.
        is_owed: whether the next try should get the outcome of `call`, which no client has seen.
        left_s: when the last try ended.
    """

    digest: bytes
    target: str
    turn: trio.Lock = field(default_factory=trio.Lock)
    call: OpenCall | None = None
    is_owed: bool = False
    left_s: float = 0.0


class HostCalls(ABC):
    """Makes the host calls for one HTTP request from a native agent."""

    async def call(self, function: str, *arguments: Argument) -> str:
        """Make a host call and return its result, or raise ActFailed."""
        return await (await self.start(function, *arguments)).answer()

    @abstractmethod
    async def body_store(self) -> BodyStore | None:
        """Return where to store a large request body, or None if the task cannot send one."""

    @abstractmethod
    async def recent_writes(self) -> list[list[RecentWrite]]:
        """Return the writes of each task that the request may belong to, the likeliest first."""

    @abstractmethod
    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
    ) -> OpenCall:
        """Start a host call without waiting for its result.

        Raises ActFailed if the call cannot be attributed to a running task.
        """
