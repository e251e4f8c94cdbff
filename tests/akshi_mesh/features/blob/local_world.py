"""A blob service with sample peers and data."""

import hashlib
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from akshi_mesh.api.operation import Caller
from akshi_mesh.features.blob import store
from akshi_mesh.features.blob.exchange import BlobExchange, BlobPiece
from akshi_mesh.features.blob.service import BlobService
from identity.blobs import PIECE_BYTES, BlobRef, uploader
from identity.cid import wasm_cid
from identity.envelope import Envelope, Kind
from identity.keys import Did, SigningKey
from sync.tasks.messages import TaskBody
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.schema import SCHEMA
from sync.tasks.states import SenderPhase
from sync.tasks.store import TaskStore
from tests.databases import empty_database
from tests.sandbox.fakes import task

ME, PEER, OTHER = (SigningKey.from_seed(bytes([n]) * 32).public_key for n in range(3))
EDITOR, GUEST = (Caller(name, frozenset(), agents=frozenset()) for name in ("editor", "guest"))
TASK = b"t" * 32
DATA = hashlib.shake_128().digest(2 * PIECE_BYTES + 7)
CID = wasm_cid(hashlib.sha256(DATA).digest())
NAMED = f'"{BlobRef(CID, len(DATA))}"'


class World:
    """One node's blob service. Its peer serves `served`, or does not respond."""

    def __init__(self) -> None:
        self.db = empty_database((*SCHEMA, *store.SCHEMA))
        self.tasks, self.store = TaskStore(self.db), store.BlobStore(self.db, self.leaks)
        self.blobs = BlobService(self.store, self.tasks, bytes, me=ME)
        trust: Any = SimpleNamespace(sponsor_of=bytes, covers=lambda peer, *_: peer == PEER)
        self.exchange = BlobExchange(
            self.store,
            self.tasks,
            trust,
            me=ME,
            send=self.send,
            deliver=self.deliver,
        )
        self.served: bytes | None = DATA
        self.said: list[BlobPiece] = []
        self.delivered = 0

    async def leaks(self, _: str, data: bytes) -> str | None:
        return "key" if b"a secret" in data else None

    def send(self, peer: bytes, _: int, body: bytes) -> bool:
        self.said.append(piece := BlobPiece.decode(body))
        if piece.data is None and self.served is not None:
            data = self.served[piece.offset : piece.offset + PIECE_BYTES]
            self.exchange.take(peer, replace(piece, data=data).encode())
        return True

    async def deliver(self, *_: bytes) -> None:
        self.delivered += not self.offer()

    def offer(self, kind: Kind = Kind.TASK, peer: bytes = PEER) -> bool:
        body = TaskBody("reader", "m", (), NAMED).encode()
        opened = Envelope(TASK, peer, kind, b"", ME, None, 0, None, TASK, body, b"")
        return self.exchange.defer_until_blobs_arrive(peer, opened)

    async def put(self, data: bytes = DATA, caller: Caller = EDITOR, step: int = 30_001) -> None:
        for at in range(0, len(data), step):
            await self.blobs.put(caller, 1, data[at : at + step], size=len(data), offset=at)

    async def hold(self, *, is_sent: bool = True) -> None:
        """Attach DATA to TASK."""
        await self.put()
        with self.db.transaction():
            self.blobs.share(uploader("editor"), NAMED, task_id=TASK)
            head = TASK, PEER, "reader", "m", None, b""
            if is_sent:
                self.tasks.sent.add(SentTask(*head, None, None, 0, 0, 0, 1, client="editor"))
            else:
                self.tasks.received.add(ReceivedTask(*head, 0, 0, "", ""))

    async def answer(self, number: int, agent: str, asker: bytes, *, size: int = 1) -> bytes:
        """Run a task that writes the first byte of a blob and ends. Return its id."""
        run = task(number, agent=agent, originator=str(Did(asker)))
        await self.blobs.write(run, b"x", size=size, offset=0)
        ended = ReceivedTask(run.id, asker, agent, f"m{number}", None, b"", 0, 0, "", "")
        with self.db.transaction():
            self.tasks.received.add(ended._replace(finished_ms=1))
        return run.id

    def end(self, result: str) -> None:
        with self.db.transaction():
            self.tasks.sent.end(
                TASK,
                SenderPhase.ANSWERED,
                ended_ms=1,
                reason="",
                result=result,
            )

    def asked_by(self, peer: bytes, task_id: bytes = TASK) -> bytes | None:
        self.exchange.take(peer, BlobPiece(task_id, CID, 5).encode())
        return self.said.pop().data if self.said else None
