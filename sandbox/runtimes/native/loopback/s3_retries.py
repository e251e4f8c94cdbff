"""Answer an S3 client's retry of a write with the outcome of its first try.

The node sends an upload only after it has scanned and hashed all of it. On a slow link, the client
then waits far longer for the response than it would outside the jail, and may time out and retry.
A retry that gets the first outcome makes no host call, so a replay does not depend on how often
the client timed out.

A retry must be told from a program that writes the same object twice:

- The AWS SDKs give all tries of one operation the same random ID.
- Without an ID, an identical request is a retry if the client closed the earlier connection before
  the response. That holds for RETRY_S, and only until the task sends another write to the object,
  after which the same request has a new effect.
"""

import hashlib
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Final
from urllib.parse import unquote

import trio

from sandbox.errors import ActFailed, FaultCode
from sandbox.pacing.race import result_unless
from sandbox.runtimes.native.loopback.calls import FETCH, HostCalls, OpenCall, RecentWrite
from sandbox.runtimes.native.loopback.server import WebRequest

OPERATION_HEADER: Final = "amz-sdk-invocation-id"
WRITES_MAX: Final = 128  # remembered per task, which has at most 64 open calls
RETRY_S: Final = 30.0  # clients back off for up to 20 s


@dataclass(eq=False)
class WriteTry:
    """One try of the write `request`. Call `start`, then `wait`, and always `close`."""

    request: WebRequest
    calls: HostCalls
    _begun_s: float = field(default_factory=trio.current_time, init=False)
    _write: RecentWrite | None = field(default=None, init=False)  # set while it has the turn
    _has_left: bool = field(default=False, init=False)

    @property
    def operation(self) -> str:
        """The ID that all tries of the operation share, or "" if the client sends none."""
        return dict(self.request.headers).get(OPERATION_HEADER, "")

    async def start(self, argument: bytes) -> OpenCall:
        """Return the call of an earlier try if its outcome stands, or else start a new one."""
        digest = hashlib.sha256(repr(self.operation).encode())
        digest.update(argument)
        tables = await self.calls.recent_writes()
        write = _entry_in(tables, digest.digest(), self.request.target)
        await write.turn.acquire()
        self._write = write
        if write.call is not None and await self._is_retry_of(write, write.call):
            return write.call
        for other in chain.from_iterable(tables):
            if _may_overlap(other.target, write.target):
                other.is_owed = False
        write.call = None
        write.is_owed = True
        write.call = await self.calls.start(FETCH, argument)
        return write.call

    async def wait(self, call: OpenCall) -> None:
        """Wait until `call` has ended, or the client has left and is still owed its outcome."""
        if await self._stays_for(call) and self._write is not None:
            self._write.is_owed = False

    def close(self) -> None:
        if self._write is not None:
            self._write.left_s = trio.current_time()
            self._write.turn.release()

    async def _is_retry_of(self, write: RecentWrite, call: OpenCall) -> bool:
        is_recent = not call.ended.is_set() or self._begun_s < write.left_s + RETRY_S
        if not (self.operation or (write.is_owed and is_recent)):
            return False
        if not await self._stays_for(call):
            return True  # the next try decides
        try:
            result = json.loads(await call.answer())
        except ActFailed as failure:
            if failure.code is FaultCode.CANCELLED:  # withdrawn, because the client had left
                return False
            return write.is_owed or failure.code is FaultCode.UNKNOWN
        is_refused = result.get("body", "").startswith("<Error>")  # as `error_body` writes it
        return write.is_owed or not is_refused

    async def _stays_for(self, call: OpenCall) -> bool:
        """Wait for the end of `call`, and return False if the client hangs up first."""
        if self._has_left:
            return False
        with suppress(OSError):  # the connection cannot be watched
            await result_unless(call.ended.wait, self.request.wait_closed or trio.sleep_forever)
            self._has_left = not call.ended.is_set()
        if not self._has_left:
            await call.ended.wait()
        return not self._has_left


def _entry_in(tables: Sequence[list[RecentWrite]], digest: bytes, target: str) -> RecentWrite:
    """Return the write with `digest`, after adding it to the first table if it is new."""
    for write in chain.from_iterable(tables):
        if write.digest == digest:
            return write
    table = tables[0]
    while len(table) >= WRITES_MAX and (old := next(filter(_is_idle, table), None)):
        table.remove(old)
    table.append(RecentWrite(digest, target))
    return table[-1]


def _is_idle(write: RecentWrite) -> bool:
    return not write.turn.locked() and (write.call is None or write.call.ended.is_set())


def _may_overlap(first: str, second: str) -> bool:
    """Return whether the writes to two request targets could change the same data.

    >>> _may_overlap("/b/k?partNumber=1&uploadId=u", "/b/k?partNumber=2&uploadId=u")
    False
    >>> _may_overlap("/b/k", "/b?delete"), _may_overlap("/b/k", "/b/%6b")
    (True, True)
    """
    if "partNumber=" in first and "partNumber=" in second:
        return first == second
    paths = (unquote(target.partition("?")[0]).removesuffix("/") for target in (first, second))
    shorter, longer = sorted(paths, key=len)
    return f"{longer}/".startswith(f"{shorter}/")
