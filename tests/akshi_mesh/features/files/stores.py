"""File services on the engines of an in-memory mesh, and helpers for real nodes."""

from contextlib import aclosing, suppress

import trio

from akshi_mesh.client import File
from akshi_mesh.features.files.service import FileService
from akshi_mesh.features.files.state import FileState
from sandbox.rules.secrets import Search
from sync.journal.content import FILES_MARK, text_with_files
from sync.journal.writer import NewEntry


async def chunks_of(*chunks):
    for chunk in chunks:
        yield chunk


def source_of(upload):
    return {"upload": upload.id, "name": "roof.jpg", "media_type": "image/jpeg"}


class Filer:
    """A node of a `Mesh` with a folder of files, and a quota of 4 MiB."""

    def __init__(self, mesh, node, path):
        self.mesh = mesh
        self.node = node
        self.path = path
        self.all_secrets = self.strong_secrets = Search(())
        self._build()

    def _build(self):
        state = FileState(
            database=self.node.database,
            journals=self.node.engine,
            path=self.path,
            quota_mb=4,
            name_of=lambda _key: "ann",
            now_ms=lambda: self.mesh.now.wall_ms,
            flushed=trio.lowlevel.checkpoint,
            all_secrets=lambda: self.all_secrets,
            strong_secrets=lambda: self.strong_secrets,
            on_unlinked=lambda: self.mesh.perform(self.node, self.node.engine.confirm_unlinked()),
        )
        self.files = FileService(state)

    async def restart(self):
        self.mesh.cut_all()
        self.node.start(self.mesh.now)
        self._build()
        await self.files.sweeper.recover()

    async def upload(self, *chunks, owner="", size_bytes=None):
        async with aclosing(chunks_of(*chunks)) as stream:
            return await self.files.receive(owner, "notes", stream, size_bytes=size_bytes)

    def sign(self, file, nonce=b"", author=None):
        """Write an entry that describes `file`, and return its place."""
        engine = self.node.engine
        author = author or self.node.id
        entry = NewEntry("", text_with_files("photo", [file]), FILES_MARK, nonce)
        with self.node.database.transaction():
            engine.append_entries("notes", author, [entry], "me", self.mesh.now)
            self.mesh.perform(self.node, engine.flush(self.mesh.now))
        (place,) = engine.last_places("notes", author, 1)
        self.mesh.settle()
        return place

    async def attach(self, data):
        upload = await self.upload(data)
        file = self.files.uploads.describe("", "notes", source_of(upload))
        return self.sign(file, self.files.uploads.nonce_for([upload.id]))

    def row(self, place):
        return self.files.table.find("notes", place, 0)

    async def fetch(self, place, data):
        async with self.files.store.partial(self.row(place)) as part:
            await part.write(data[part.offset :])
            await part.publish()

    async def read(self, place, **options):
        async with await self.files.open("notes", place, 0, **options) as opened:
            return await opened.read(1 << 30)

    async def on_disk(self):
        await self.files.sweeper.purge()
        return sorted(path.read_bytes() for path in self.path.rglob("*") if path.is_file())


def attach(node, journal, data):
    return node.process.client.append(journal, "", files=[File(data)])


def read_back(node, entry, **options):
    with node.process.client.open(entry, **options) as file:
        return file.read()


def paths_with(node, data):
    """Return the files in a real node's folder that have this content."""
    paths = []
    for path in node.process.home.files_path.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            if path.read_bytes() == data:
                paths.append(path)
    return paths
