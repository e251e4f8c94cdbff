"""A real record service over an in-memory store, which is called through its operations."""

import trio

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.following import JournalFollowers
from akshi_mesh.features.journal.service import TABLES
from akshi_mesh.features.journal.writes import NewEntry
from akshi_mesh.features.records import operations, service
from akshi_mesh.router import MessageRouter
from sync.journal.content import PATCH_MARK
from sync.journal.entry import EntryPlace
from tests.akshi_mesh.features.journal.world import journal_service


class Desk:
    """Each operation on the journal `notes` is a method."""

    def __init__(self):
        self.journals = journals = journal_service()
        self.database = journals.database
        self.database.create((*TABLES, *service.TABLES))
        self.records = service.RecordService(journals)
        self.engine = journals.mesh.journals
        router = MessageRouter(me=journals.mesh.me)
        self.engine.store.arrivals.on_arrival.fill(router.changed)
        journals.followers = JournalFollowers(
            journals.reader,
            journals.fetch_from_keepers,
            router.wait_changed,
            trio.lowlevel.checkpoint,
        )

    def __getattr__(self, name):
        operation = getattr(operations, name)
        return lambda *args, **kwargs: operation.function(
            self.records, OWNER, "notes", *args, **kwargs
        )

    def sign(self, record_id, *texts):
        """Write any strings as patches, and return their places."""
        entries = [NewEntry(record_id, text, PATCH_MARK) for text in texts]
        return list(map(str, self.journals.writes.commit(OWNER, "notes", entries).places))

    def sign_in_new_log(self, record_id, text):
        """Write a patch as after a restart, so that it can conflict with the earlier ones."""
        run = (int.from_bytes(self.engine._run) + 1).to_bytes(16)
        self.engine._run = self.engine.store.arrivals.run = run
        return self.sign(record_id, text)

    def erase_places(self, places):
        with self.journals.mesh.transaction():
            self.engine.erase("notes", list(map(EntryPlace.parse, places)), self.journals.clock())

    async def value(self, record_id, **options):
        record = (await self.get(record_id, **options))["record"]
        return record and record["value"]

    async def ids(self, after=None, **options):
        page = await self.list_(after=after, **options)
        rest = await self.ids(page["after"], **options) if page["after"] else []
        return [record["id"] for record in page["records"]] + rest

    async def changes(self, after=""):
        return {
            change["id"]: change["record"] and change["record"]["value"]
            async for batch in await self.watch(after=after, wait=False)
            for change in batch.changes
        }
