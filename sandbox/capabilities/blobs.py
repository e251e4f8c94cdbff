"""Read and write a task's blobs. This needs no capability.

A guest calls `http-fetch.fetch` with a URL under ORIGIN, and the gate routes the call here (ADR
0028). See docs/spec/blobs.md.
"""

import base64
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

from identity.blobs import PIECE_BYTES
from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow, require_port
from sandbox.capabilities.body_store import BodyStore
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

ORIGIN: Final = b"http://blobs.akshi.internal/"
CALL_BYTES_MAX: Final = 5 * PIECE_BYTES
CALL_MS: Final = 3.0  # event loop time to hash, scan and store CALL_BYTES_MAX
_REQUEST: Final = re.compile(r"(?:GET /(bafkrei[a-z2-7]{52})|PUT /([0-9]{1,10}))/([0-9]{1,10})")


class BlobPort(Protocol):
    """The node's blob store. A `holder` is the task ID or uploader that references a blob."""

    def read(self, holder: bytes, cid: str, *, offset: int, count: int) -> bytes:
        """Return up to `count` bytes of a blob that `holder` has access to."""

    def read_held(self, holder: bytes, cid: str, *, offset: int, count: int) -> bytes:
        """Like `read`, but also find the HTTP bodies of the task `holder`."""

    async def write(self, task: TaskRun, data: bytes, *, size: int, offset: int) -> str:
        """Store the next chunk of a blob. Return its URL after the last chunk, else ""."""

    def bodies(self, task: TaskRun) -> BodyStore:
        """Return the storage for the large HTTP bodies of `task`."""

    def check(self, holder: bytes, json: str) -> None:
        """Raise `PortRefused` unless `holder` can share every blob referenced in `json`."""

    def share(self, holder: bytes, json: str, *, task_id: bytes) -> None:
        """Give the task `task_id` access to the blobs that `json` references.

        `holder` is the task or uploader that is sharing them.
        """


@dataclass(frozen=True, slots=True)
class UseBlob(CallWithoutTarget):
    """Read a chunk of the blob `cid` or, if `cid` is empty, write a chunk of a new blob."""

    name = "task.blob"
    capability = None
    effect = Effect.STAGED
    flow = no_flow  # the task already has the label of every message whose blobs it can read
    json_bytes_max = 2 * CALL_BYTES_MAX

    cid: str
    size: int
    offset: int
    data: bytes

    @classmethod
    def read(cls, request: object) -> Self:
        fetch = read_fetch(request)
        found = _REQUEST.fullmatch(f"{fetch.method} {fetch.url.path}")
        if found is None or len(fetch.body) > CALL_BYTES_MAX:
            why = f"expected GET /CID/OFFSET, or PUT /SIZE/OFFSET with up to {CALL_BYTES_MAX} bytes"
            raise MalformedInput(why)
        return cls(found[1] or "", int(found[2] or 0), int(found[3]), fetch.body)

    @property
    def target(self) -> str:
        return f"{self.cid or self.size}/{self.offset}"

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        task = context.task
        blobs = require_port(
            context.ports.blobs, "file transfer is unavailable: this node stores no blobs"
        )
        context.charge(CALL_MS)
        if self.cid:
            data = blobs.read(task.id, self.cid, offset=self.offset, count=CALL_BYTES_MAX)
            body = f'"body_base64":"{base64.b64encode(data).decode()}"'
        else:
            url = await blobs.write(task, self.data, size=self.size, offset=self.offset)
            body = f'"body":"{url}"'
        return f'{{"status":200,"headers":{{}},"url":"{ORIGIN.decode()}{self.target}",{body}}}'
