"""Nodes with the real links, timers, router, engines and blob exchange, in virtual time.

Only the network, the agent and the trust store are stand-ins. The agent echoes its input.
"""

import contextlib
import hashlib
import json
import math
import random
from collections import Counter
from functools import partial
from types import SimpleNamespace

import trio
from trio.testing import memory_stream_pair

from akshi_mesh.features.blob import store
from akshi_mesh.features.blob.exchange import BlobExchange
from akshi_mesh.router import MessageRouter
from akshi_mesh.transport import wire
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.links import Links
from identity.blobs import PIECE_BYTES, BlobRef
from identity.cid import wasm_cid
from sandbox.pacing.rate import LoopShare
from sync.clock import Moment
from sync.journal.view import JournalView
from sync.tasks.events import AgentReady, AttemptEnded
from sync.tasks.messages import Completed, text_parts
from sync.tasks.sender import NewTask
from testnet.workload import ENTRY_OVERHEAD_BYTES, TASK_OVERHEAD_BYTES
from tests.akshi_mesh.transport.world import MemoryTimestamps, MemoryTransport
from tests.sync.engine_node import NETWORK, NOW, Node

ROOMS_AT_ONCE_MAX = 2_000


class Spins(BaseException):
    """A link keeps reporting room while no time passes. Links would contain an `Exception`."""


def now():
    return Moment(trio.current_time(), NOW.wall_ms)


async def _no_secret(*_):
    return None


class _Router(MessageRouter):
    def __init__(self, me):
        super().__init__(me=me)
        self.downs = []
        self._rooms = Counter()

    def link_room(self, peer):
        self._rooms[trio.current_time()] += 1
        if self._rooms[trio.current_time()] > ROOMS_AT_ONCE_MAX:
            raise Spins
        super().link_room(peer)

    def link_down(self, peer, why):
        self.downs.append(why)
        super().link_down(peer, why)

    def report_link_bug(self, peer, bug):
        raise bug


class LinkedNode:
    """One node. `necessary_bytes` counts the work that it has been given."""

    ongoing = 0

    def __init__(self, key, nursery):
        node = Node(key)
        self.me = key.public_key
        self.mesh = node.mesh
        self.database = node.database
        self.router = _Router(self.me)
        self.mesh._output = self.router
        self.mesh._clock = now
        self.database.create(store.SCHEMA)
        self.blobs = store.BlobStore(self.database, _no_secret)
        self.runs = Counter()
        self.sent = {}  # the receiver and the text of each task, by ID
        self.files = {}  # likewise, the CID and the content
        self.appended = []
        self.necessary_bytes = 0
        self._nursery = nursery
        self._addresses = AddressBook()
        self._network = {}
        self.links = Links(
            key=key,
            network=NETWORK,
            addresses=self._addresses,
            transports={MemoryTransport.scheme: self._make_transport},
            is_trusted=lambda _: True,
            timestamps=MemoryTimestamps(),
            sink=self.router,
            wall_ms=lambda: NOW.wall_ms,
            random=random.Random(key.seed),
        )

    def _make_transport(self, authenticator):
        self.transport = MemoryTransport(self._network, authenticator)
        return self.transport

    async def run(self):
        unlimited = LoopShare(burst_ms=math.inf)  # real CPU time must not become virtual time
        self.links._share_of = lambda _: unlimited
        router = self.router
        router.connect(self.mesh, self.links, self)
        self.mesh.watch_transit(router.is_in_transit)
        exchange = BlobExchange(
            self.blobs,
            self.mesh.tasks._store,
            SimpleNamespace(sponsor_of=bytes, covers=lambda *_: True),
            me=self.me,
            send=router.send,
            deliver=lambda peer, data: router.messages(peer, [(wire.ENVELOPE, data)]),
            is_in_transit=router.is_in_transit,
        )
        await self._nursery.start(exchange.run)
        exchange._share = unlimited
        self.mesh.defer_until_blobs_arrive.fill(exchange.defer_until_blobs_arrive)
        router.on_message[wire.BLOB] = exchange.take
        router.observe_links(exchange)
        await self._nursery.start(router.run)
        await self._nursery.start(partial(self.links.run, listen=_address(1)))
        self.mesh.handle_task_event(AgentReady("echo"))

    def dial(self, other, path):
        """Keep a link to `other` over `path`. A later call replaces it for redialing."""

        def lay(nursery):
            left, near = memory_stream_pair()
            far, right = memory_stream_pair()
            nursery.start_soon(path.carry, near, far)
            return left, right

        self.transport.line = SimpleNamespace(lay=lay)
        self._network[2] = other.transport
        self._addresses.suggest(other.me, _address(2), source="test")
        self.links.keep(other.me)

    def start(self, attempt):
        async def echo():
            text = json.loads(attempt.message)["parts"][0].get("text", "")
            self.mesh.handle_task_event(AttemptEnded(attempt.task_id, Completed(text_parts(text))))

        self.runs[attempt.task_id] += 1
        self._nursery.start_soon(echo)

    def append(self, texts):
        with self.mesh.transaction():
            for text in texts:
                self.mesh.journals.append(
                    "notes", self.me, tag="", text=text, originator="", now=now()
                )
        self.appended += texts
        self.necessary_bytes += sum(len(text) + ENTRY_OVERHEAD_BYTES for text in texts)

    def send_task(self, other, text, parts=None):
        with self.mesh.transaction():
            task = NewTask(other.me, "echo", parts or text_parts(text))
            task_id, effects = self.mesh.tasks.submit(task, now())
            self.mesh.after_commit(effects)
        self.sent[task_id] = other, text
        self.necessary_bytes += 2 * len(text) + TASK_OVERHEAD_BYTES
        return task_id

    async def send_file(self, other, data):
        blob = BlobRef(wasm_cid(hashlib.sha256(data).digest()), len(data))
        upload = store.Upload(b"uploader", "owner", len(data))
        await self.blobs.begin(upload)
        for at in range(0, len(data), PIECE_BYTES):
            await self.blobs.append(upload, data[at : at + PIECE_BYTES])
        task_id = self.send_task(other, "", f'[{{"url":"{blob}"}}]')
        self.blobs.hold(task_id, blob.cid, upload.number)
        self.files[task_id] = blob.cid, data
        self.necessary_bytes += len(data)

    async def wait_tasks(self):
        """Wait for all results, and check that each task has run once, on its whole input."""
        for task_id, (other, text) in self.sent.items():
            while (result := self.mesh.tasks._store.sent.get(task_id).result) is None:
                await self.router.wait_changed([task_id])
            assert f'"{text}"' in result
            assert other.runs[task_id] == 1
            if task_id in self.files:
                cid, data = self.files[task_id]
                number = other.blobs.find(task_id, cid)
                assert other.blobs.read(number, offset=0, count=len(data)) == data

    async def wait_entries(self, count):
        while (stored := JournalView(self.database).counts("notes")["entries"]) < count:
            await self.router.wait_changed(["notes"])
        assert stored == count


def _address(port):
    return Address("node", port, MemoryTransport.scheme)


@contextlib.asynccontextmanager
async def running(keys):
    """Yield a running node for each key. They have no links yet."""
    async with trio.open_nursery() as nursery:
        nodes = [LinkedNode(key, nursery) for key in keys]
        for node in nodes:
            await node.run()
        yield nodes
        nursery.cancel_scope.cancel()


async def wait_delivered(*nodes):
    """Wait until each of `nodes` has its results, and the entries of all of them."""
    for node in nodes:
        await node.wait_tasks()
        await node.wait_entries(sum(len(writer.appended) for writer in nodes))
