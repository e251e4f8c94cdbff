"""Whole nodes that run in the test's event loop, and share the journal `photos` on loopback."""

import random
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.files.copies import StoredCopies
from akshi_mesh.features.files.reading import OpenedFile
from akshi_mesh.features.files.transfer import protocol
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.program.hook_providers import home_hooks
from bench.local_node import local_node
from sync.journal.entry import EntryPlace
from testnet.processes import NodeProcess

JOURNAL = "photos"
ON_DEMAND = f'[[journals]]\nname = "{JOURNAL}"\nfiles = "on-demand"\n'
WAIT_S = 60


def photo(size_bytes=100_000):
    return random.Random(size_bytes).randbytes(size_bytes)


def only_here(member):
    """Return the names of the files that a node holds, and that have no second copy."""
    node = member.node
    copied = StoredCopies(home_hooks(), node.home, node.config, node.database).of_held_files()
    held = node.files.table.select("sponsor IS NOT NULL")
    return [row.stored for row in held if row not in copied]


async def until(condition):
    with trio.fail_after(WAIT_S):
        while not condition():
            await trio.sleep(0.01)


async def request(asker, server, service, body, **arguments):
    arguments = {"journal": JOURNAL, "mode": 1, **arguments}
    async with await asker.node.links.streams.open(server.key, service, arguments) as stream:
        await stream.send_all(body)
        await stream.send_eof()
        return b"".join([chunk async for chunk in stream])


def get_item(place, offset=0):
    return protocol.GET_ITEM.pack(place.log, place.seq * 16, offset)


async def falls_silent(*members):
    with trio.fail_after(WAIT_S):
        while any(member.opened for member in members):
            for member in members:
                member.opened.clear()
            await trio.sleep(0.3)


class LinkedNode:
    """`opened` has the requests of the streams that this node opened, `opened_to` their peers."""

    def __init__(self, name, node):
        self.name = name
        self.node = node
        self.key = node.me
        self.opened = []
        self.opened_to = set()
        real_open = node.links.streams.open

        async def counted_open(peer, service, request):
            self.opened.append({"service": service, **request})
            self.opened_to.add(peer)
            return await real_open(peer, service, request)

        node.links.streams.open = counted_open

    async def link(self, other, *, all_writers=True):
        rights = [f"journal:{JOURNAL}", *([f"writers:{JOURNAL}"] if all_writers else [])]
        other.node.trust.add(str(self.node.did), name=self.name, allow=rights)
        address = str(other.node.node.bound)
        self.node.trust.add(str(other.node.did), name=other.name, address=address, allow=rights)
        await until(lambda: self.node.mesh.support.release_of(other.key))

    async def attach(self, *contents, journal=JOURNAL):
        async def chunks(data):
            yield data

        sources = []
        for data in contents:
            upload = await self.node.files.receive("", journal, chunks(data), size_bytes=len(data))
            sources.append({"upload": upload.id, "name": "a.jpg", "media_type": "image/jpeg"})
        entry = await self.node.call(journals.append, journal, "photo", files=sources)
        return EntryPlace.parse(entry["place"])

    def row(self, place):
        return self.node.files.table.find(JOURNAL, place, 0)

    def has(self, place):
        return bool(self.row(place) and self.row(place).is_held)

    async def path(self, place):
        await until(lambda: self.has(place) and not self.row(place).upload)
        return self.node.home.files_path / self.row(place).stored

    def on_disk(self):
        return [path for path in self.node.home.files_path.rglob("*") if path.is_file()]

    async def read(self, place, wait_s=WAIT_S):
        await until(lambda: self.row(place))
        async with await self.node.files.open(JOURNAL, place, 0, wait_s=wait_s) as file:
            return await file.read(1 << 30)

    def configure(self, **settings):
        table = JournalConfig(JOURNAL, **settings)
        self.node.use_config(replace(self.node.config, journals=(table,)))

    def warnings(self):
        return "\n".join(line for source in self.node.warnings for line in source())

    def pending(self, other):
        return self.node.files.with_peer(other.key) or {}

    def garble(self, place):
        """Send wrong bytes for a file, as an older node with a bad disk does."""
        real_open = self.node.files._reader.open

        async def garbling_open(row, **options):
            file = await real_open(row, **options)

            async def read(size_bytes):
                return (await OpenedFile.read(file, size_bytes))[::-1]

            if row.place == place:
                file.read = read
            return file

        self.node.files._reader.open = garbling_open

    def stall(self, place):
        """Stop sending a file after its first MiB, until the returned event is set."""
        resume = trio.Event()
        real_open = self.node.files._reader.open

        async def stalling_open(row, **options):
            file = await real_open(row, **options)

            async def read(size_bytes):
                if file.offset and row.place == place:
                    await resume.wait()
                return await OpenedFile.read(file, size_bytes)

            file.read = read
            return file

        self.node.files._reader.open = stalling_open
        return resume


@asynccontextmanager
async def nodes(path, **configs):
    async def run(name, task_status):
        async with local_node(NodeProcess.create(name, path / name, configs[name])) as node:
            task_status.started(LinkedNode(name, node))
            await done.wait()

    done = trio.Event()
    async with trio.open_nursery() as nursery:
        yield [await nursery.start(run, name) for name in configs]
        done.set()
