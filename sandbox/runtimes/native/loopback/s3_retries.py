"""Answer an S3 client's retry of a write with the outcome of its first try.

The node sends an upload only after it has scanned and hashed all of it. On a slow link, the client
then waits far longer for the response than it would outside the jail, and may time out and retry.
The AWS SDKs give all tries of one operation the same random ID, which tells such a retry from a
program that writes the same object twice. A retry that gets the first outcome makes no host call,
so a replay does not depend on how often the client timed out.
"""

import hashlib
import json
from dataclasses import dataclass
from typing import Final

from sandbox.capabilities.body_store import BodyStore
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats.original import Original
from sandbox.hostcall import Argument
from sandbox.runtimes.native.loopback.calls import HostCalls, OpenCall

OPERATION_HEADER: Final = "amz-sdk-invocation-id"
WRITES_MAX: Final = 128  # remembered per task, which has at most 64 open calls


@dataclass(frozen=True, slots=True)
class RetriedWrite(HostCalls):
    """Makes the host call for one try of the operation with the ID `operation`."""

    calls: HostCalls
    operation: str

    async def body_store(self) -> BodyStore | None:
        return await self.calls.body_store()

    async def recent_writes(self) -> dict[bytes, OpenCall]:
        return await self.calls.recent_writes()

    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
    ) -> OpenCall:
        digest = hashlib.sha256(repr(self.operation).encode())
        for argument in arguments:
            digest.update(argument if isinstance(argument, bytes) else repr(argument).encode())
        key = digest.digest()
        writes = await self.recent_writes()
        # While this try waits for an earlier one that fails, another may take that one's place.
        while (earlier := writes.get(key)) is not None:
            if await _may_have_written(earlier):
                return earlier
            if writes.get(key) is earlier:
                del writes[key]
        call = await self.calls.start(function, *arguments, streams=streams, original=original)
        writes[key] = call
        if len(writes) > WRITES_MAX:
            del writes[next(old for old in writes if writes[old].ended.is_set())]
        return call


async def _may_have_written(call: OpenCall) -> bool:
    """Wait for `call`, and return False if the node or the server has refused it."""
    try:
        result = json.loads(await call.answer())
    except ActFailed as failure:
        return failure.code is FaultCode.UNKNOWN
    return not result.get("body", "").startswith("<Error>")  # as `error_body` writes it
