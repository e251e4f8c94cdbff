"""Let agents and API clients write blobs, read them, and attach them to tasks.

Knowing a CID does not grant access: a task or uploader can only read and share blobs that it holds
a reference to. Spec: docs/spec/blobs.md.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.raw import RawBody, RawResult
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.blob.bodies import BlobBodyWriter, TaskBodies
from akshi_mesh.features.blob.config import BlobsConfig
from akshi_mesh.features.blob.exchange import BlobExchange, check_size
from akshi_mesh.features.blob.store import (
    OVERLAP_BYTES,
    SCHEMA,
    TEMPORARY,
    BlobStore,
    Upload,
    give_turn,
)
from akshi_mesh.process.containment import contained
from akshi_mesh.storage.audit_log import refuse_without_storage
from akshi_mesh.transport.wire import BLOB, ENVELOPE
from identity.blobs import PIECE_BYTES, blobs_in, uploader
from identity.keys import Did
from sandbox.errors import FaultCode, PortRefused
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import TaskRun
from sync.tasks.store import TaskStore

TABLES: Final = SCHEMA
SWEEP_S: Final = 300.0
UPLOADS_MAX: Final = 128  # unfinished uploads per account; each buffers a chunk
STEP_BYTES: Final = 4 * PIECE_BYTES  # of a raw body per event loop step, which takes about 1 ms


class BlobService:
    """Lets agents and API callers store and read blobs, the large attachments of tasks.

    `sponsor_of` maps a peer's public key to the key of the quota owner that is charged for the
    peer's blobs.
    """

    def __init__(
        self, store: BlobStore, tasks: TaskStore, sponsor_of: Callable[[bytes], bytes], *, me: bytes
    ) -> None:
        self._store = store
        self._tasks = tasks
        self._sponsor_of = sponsor_of
        self._me = me
        # Returns whether data has a secret that is redacted from a caller's other responses.
        self.has_secret: Callable[[Caller, bytes], bool] = lambda _caller, _data: False
        self._uploads: dict[str, dict[bytes | int, Upload]] = {}  # by account, the stalest first
        self._unfinished_bodies: dict[bytes, BlobBodyWriter] = {}  # by task

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Periodically delete unreferenced blobs, until cancelled."""
        task_status.started()
        await trio.sleep(SWEEP_S)  # an upload from before a restart may still be attached to a task
        while True:
            for uploads in self._uploads.values():
                for key, upload in list(uploads.items()):
                    if not self._store.is_fresh(upload.number):
                        del uploads[key]
            for task_id, writer in list(self._unfinished_bodies.items()):
                if not self._store.is_fresh(writer.upload.number):
                    del self._unfinished_bodies[task_id]
            with contained("blob.kept"):
                await self._store.sweep()
            await wait_tick(SWEEP_S)

    # --- for programs -----------------------------------------------------------------------------

    async def put(self, caller: Caller, key: int, data: bytes, *, size: int, offset: int) -> str:
        new = Upload(uploader(caller.client), f"by {caller.client or ''}", size)
        try:
            return await self._append(key, new, data, offset)
        except PortRefused:
            # The message cannot be sent now, so its earlier files must not block the next one.
            self._store.allow_eviction(new.holder)
            raise

    async def upload(self, caller: Caller, body: RawBody) -> str:
        if body.size_bytes is None:
            raise BadRequest("a blob needs a Content-Length", hint="upload a file, not a pipe")
        upload = Upload(uploader(caller.client), f"by {caller.client or ''}", body.size_bytes)
        blob = None
        try:
            await self._store.begin(upload)
            async for chunk in body.chunks:
                for at in range(0, len(chunk), STEP_BYTES):
                    blob = await self._store.append(upload, chunk[at : at + STEP_BYTES])
                    await give_turn()
        except BaseException as failure:
            self._store.release(upload.number)
            if isinstance(failure, PortRefused):
                self._store.allow_eviction(upload.holder)  # as in `put`
            raise
        return str(blob)

    async def download(self, caller: Caller, task_id: bytes, cid: str) -> RawResult:
        number = self._readable(caller, task_id, cid)
        size_bytes = self._store.size_of(number)
        offsets = iter(range(0, size_bytes, STEP_BYTES))

        async def read() -> bytes:
            await give_turn()
            number = self._readable(caller, task_id, cid)  # the task may have been erased since
            return self._store.read(number, offset=next(offsets), count=STEP_BYTES)

        # The blob was scanned when it was stored, but the owner may have added a secret since.
        for offset in range(0, size_bytes, STEP_BYTES):
            data = self._store.read(number, offset=offset, count=STEP_BYTES + OVERLAP_BYTES)
            if self.has_secret(caller, data):
                raise Denied("could not download the large part: it contains a secret of this node")
            await give_turn()
        return RawResult(size_bytes, read)

    def get(self, caller: Caller, task_id: bytes, cid: str, *, offset: int) -> bytes:
        if offset < 0:
            raise BadRequest("expected an offset of 0 or more bytes into the stored content")
        return self._store.read(self._readable(caller, task_id, cid), offset=offset)

    def _readable(self, caller: Caller, task_id: bytes, cid: str) -> int:
        sent = self._tasks.sent.get(task_id)
        was_sent = (
            sent is not None
            and sent.client == caller.client
            and (cid in (sent.result or "") or self._tasks.questions.names(task_id, cid))
        )
        number = self._store.find(task_id, cid) if was_sent or caller.client is None else None
        if number is None:
            raise NotFound(_missing(cid), hint="send the task again")
        return number

    def forget(self, client: str) -> None:
        """Discard a removed client's uploads, so a new client with that name cannot read them."""
        for upload in self._uploads.pop(f"by {client}", {}).values():
            self._store.release(upload.number)
        self._store.forget(uploader(client))

    # --- for tasks --------------------------------------------------------------------------------

    @refuse_without_storage()
    def read(self, holder: bytes, cid: str, *, offset: int, count: int) -> bytes:
        return self._store.read(self._held(holder, cid), offset=offset, count=count)

    @refuse_without_storage()
    def read_held(self, holder: bytes, cid: str, *, offset: int, count: int) -> bytes:
        is_body = self._store.find(holder, TEMPORARY + cid) is not None
        return self.read(holder, TEMPORARY + cid if is_body else cid, offset=offset, count=count)

    async def write(self, task: TaskRun, data: bytes, *, size: int, offset: int) -> str:
        with refuse_without_storage():
            account = self._account_of(task)
            if not offset:
                self._release_abandoned(account)
            new = Upload(task.id, account, size, task.agent)
            return await self._append(task.id, new, data, offset)

    def bodies(self, task: TaskRun) -> TaskBodies:
        return TaskBodies(self._store, task, self._account_of, self._unfinished_bodies)

    def _account_of(self, task: TaskRun) -> str:
        node = Did.parse(task.originator.partition("/")[0]).public_key
        client = self._tasks.sent.client_of(task.id)
        if node == self._me and not client:
            return f"of {task.agent}"  # so that agents cannot evict each other's results
        return f"for {client or Did(self._sponsor_of(node))}"

    def check(self, holder: bytes, json: str) -> None:
        blobs = blobs_in(json)
        for blob in blobs:  # if the message is refused, they must not block the next one
            self._store.allow_eviction(holder, blob.cid)
        check_size(blobs)
        for blob in blobs:
            if not self._store.can_add_reference(self._held(holder, blob.cid)):
                why = (
                    f"cannot attach the blob: too many tasks refer to {blob.cid}; upload a new copy"
                )
                raise PortRefused(FaultCode.BUDGET_EXCEEDED, why)

    @refuse_without_storage()
    def share(self, holder: bytes, json: str, *, task_id: bytes) -> None:
        for blob in blobs_in(json):
            if (number := self._store.find(holder, blob.cid)) is not None:
                self._store.hold(task_id, blob.cid, number)
                self._store.release(number)

    def _release_abandoned(self, account: str) -> None:
        """Discard the incomplete uploads of tasks that have finished."""
        uploads = self._uploads.get(account, {})
        for key, upload in list(uploads.items()):
            task = self._tasks.received.get(upload.holder)
            if task is not None and task.finished_ms is not None:
                self._store.release(uploads.pop(key).number)

    def _held(self, holder: bytes, cid: str) -> int:
        number = self._store.find(holder, cid)
        if number is None:
            raise PortRefused(FaultCode.INVALID, _missing(cid))
        return number

    async def _append(self, key: bytes | int, new: Upload, data: bytes, offset: int) -> str:
        """Append a chunk to the upload `key`, or start the upload `new` if `offset` is 0.

        Return the blob's URL once it is complete, and "" until then.
        """
        uploads = self._uploads.setdefault(new.account, {})
        upload = uploads.pop(key, None)  # so that no concurrent request can continue it
        if upload is None or (upload.size, upload.offset) != (new.size, offset):
            if upload is not None:
                self._store.release(upload.number)
            if offset:
                raise PortRefused(
                    FaultCode.INVALID, "upload chunk is out of order: start again at offset 0"
                )
            upload = new
            await self._store.begin(upload)
        blob = await self._store.append(upload, data)
        if blob is None:
            uploads[key] = upload
            if len(uploads) > UPLOADS_MAX:
                self._store.release(uploads.pop(next(iter(uploads))).number)
        elif upload.agent:  # the agent's task now keeps the blob alive
            self._store.release(upload.number)
        return str(blob or "")


def _missing(cid: str) -> str:
    return f"large part {cid[:80]!r} not found: it was never sent, was refused, or was evicted"


def build(node: NodeContext) -> BlobService:
    async def deliver(peer: bytes, envelope: bytes) -> None:
        if peer in node.router.is_linked:
            await node.router.messages(peer, [(ENVELOPE, envelope)])

    def has_secret(caller: Caller, data: bytes) -> bool:
        cleaned = node.cleaned if caller.client is None else node.cleaned_for_others
        text = data.hex()  # as in a response of `get`, so that both routes withhold the same
        return cleaned(text) != text

    store = BlobStore(
        node.database,
        partial(node.secrets.leaks, are_sent=False),
        quota_bytes=lambda: node.config.section(BlobsConfig).quota_mb << 20,
    )
    service = BlobService(store, node.tasks, node.trust.sponsor_of, me=node.key.public_key)
    exchange = BlobExchange(
        store,
        node.tasks,
        node.trust,
        me=node.key.public_key,
        send=node.router.send,
        deliver=deliver,
        is_in_transit=node.router.is_in_transit,
    )
    service.has_secret = has_secret
    node.ports.blobs = service
    node.mesh.defer_until_blobs_arrive.fill(exchange.defer_until_blobs_arrive)
    node.router.on_message[BLOB] = exchange.take
    node.observers.append(exchange)
    node.client_removed.append(service.forget)
    node.task_erased.append(store.erase)
    node.runs += service.run, exchange.run
    return service
