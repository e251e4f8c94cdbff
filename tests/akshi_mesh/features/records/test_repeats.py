"""A job with idempotency keys runs again on a restored node."""

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.features.journal.service import TABLES, JournalService
from akshi_mesh.features.records import service
from sync.embeddings import HashingEmbedder
from sync.journal.content import PATCH_MARK
from sync.journal.writer import NewEntry
from sync.keep import Keep
from sync.search import SearchIndex
from tests.akshi_mesh.features.records.desk import Desk
from tests.sync.journal_mesh import NETWORK, Mesh

DAY_S = 86_400


class MeshDesk(Desk):
    """The services of one node of a `Mesh`. They take this object for their `SyncEngine`."""

    def __init__(self, mesh, node):
        self.mesh = mesh
        self.node = node
        self.me = node.id
        self.database = node.database
        self.database.create((*TABLES, *service.TABLES))
        self.transaction = self.database.transaction
        self.start()

    def start(self):
        self.node.start(self.mesh.now)
        self.journals = self.node.engine
        self.service = JournalService(
            self.database,
            JournalSearch(self.database, SearchIndex.at(None, HashingEmbedder())),
            [],
            network=NETWORK,
            clock=lambda: self.mesh.now,
            name_of=bytes.hex,
            mesh=self,
            started_s=self.mesh.now_s,
        )
        self.records = service.RecordService(self.service)

    def after_commit(self, effects):
        self.mesh.perform(self.node, effects)

    def restore(self, image):
        self.mesh.cut_all()
        self.mesh.settle(7_200)
        self.database.restore(image)
        self.start()

    async def add(self, amount=-5, key="job"):
        self.mesh.settle(1)
        return await self.update("a", {}, apply={"qty": {"add": amount}}, idempotency_key=key)

    async def count(self, quantity, key=None):
        self.mesh.settle(1)
        await self.update("a", {"qty": quantity}, force=True, idempotency_key=key)

    def append(self, *texts, key="job"):
        return self.service.append_batch("notes", texts, tag="", key=key)


class Shop(Mesh):
    def __init__(self):
        super().__init__(3)
        self.shop, self.hub, self.depot = (MeshDesk(self, node) for node in self.nodes)

    async def sync(self, peer=None):
        """Link the shop to one peer until both are done."""
        self.connect(self.shop.node, (peer or self.hub).node)
        self.settle(30)
        await self.shop.records.repeats.correct_all()
        self.settle(30)
        self.cut_all()

    async def shown(self):
        """Return the quantity and the conflicts, on which the shop and the hub agree."""
        here, there = [await desk.records.merged("notes", "a") for desk in (self.shop, self.hub)]
        assert (here.winners(), here.conflicts()) == (there.winners(), there.conflicts())
        return (await self.shop.value("a"))["qty"], list(here.conflicts())

    async def lose_addition(self, amount=-5):
        """From 100, add `amount`, let the hub have it, and restore the shop."""
        await self.shop.count(100)
        backup = self.shop.database.image()
        await self.shop.add(amount)
        await self.sync()
        self.shop.restore(backup)
        return backup


@pytest.fixture
def mesh():
    return Shop()


@pytest.mark.parametrize(("amount", "total"), [(-5, 95), (0.1, 100.1), ("-2.50", "97.50")])
async def test_addition_that_is_repeated_offline_counts_once(mesh, amount, total):
    await mesh.lose_addition(amount)
    await mesh.shop.add(amount)
    await mesh.sync()
    assert await mesh.shown() == (total, [])
    assert (await mesh.shop.add(amount))["is_repeat"]
    mesh.shop.start()
    await mesh.sync()
    assert len(await mesh.hub.records.patches("notes", "a")) == 4


@pytest.mark.parametrize(("amount", "key", "total"), [(-5, "other", 90), (-7, "job", 88)])
async def test_other_addition_counts_too(mesh, amount, key, total):
    await mesh.lose_addition()
    await mesh.shop.add(amount, key)
    await mesh.sync()
    assert await mesh.shown() == (total, [])


async def test_peer_cannot_cancel_an_addition_by_copying_its_mark(mesh):
    await mesh.lose_addition()
    (_, addition) = await mesh.hub.records.patches("notes", "a")
    copy = addition.patch._replace(rank=addition.patch.rank + 1)
    mesh.hub.service.writes.commit(OWNER, "notes", [NewEntry("a", str(copy), PATCH_MARK)])
    await mesh.sync()
    assert await mesh.shown() == (90, [])


async def test_plain_value_that_replaced_the_repeat_stays(mesh):
    await mesh.lose_addition()
    await mesh.shop.add()
    await mesh.shop.count(40)
    await mesh.sync()
    assert await mesh.shown() == (40, ["qty"]), "the count has not seen the first addition"
    assert len(await mesh.hub.records.patches("notes", "a")) == 4


async def test_plain_value_that_arrives_after_the_correction_stays(mesh):
    await mesh.lose_addition()
    await mesh.shop.add()
    await mesh.sync(mesh.depot)
    await mesh.depot.count(40)
    await mesh.sync()
    assert await mesh.shown() == (95, [])
    await mesh.sync(mesh.depot)
    assert await mesh.shop.value("a") == {"qty": 40}


async def test_repeat_is_not_added_to_a_count_that_has_the_first_addition(mesh):
    await mesh.shop.count(100)
    backup = mesh.shop.database.image()
    await mesh.shop.add()
    await mesh.sync()
    await mesh.hub.count(93)
    mesh.shop.restore(backup)
    await mesh.shop.add()
    await mesh.sync()
    assert await mesh.shown() == (93, [])


async def test_job_that_sets_and_then_adds_keeps_its_addition(mesh):
    backup = mesh.shop.database.image()
    for _ in range(2):
        mesh.shop.restore(backup)
        await mesh.shop.count(100, key="create")
        await mesh.shop.add()
        await mesh.sync()
    assert (await mesh.shown())[0] == 95


async def test_correction_does_not_bring_back_a_deleted_record(mesh):
    await mesh.lose_addition()
    await mesh.shop.add()
    mesh.shop.start()
    await mesh.sync(mesh.depot)
    mesh.connect(mesh.hub.node, mesh.depot.node)
    mesh.settle(30)
    await mesh.hub.delete("a")
    await mesh.sync()
    assert await mesh.hub.value("a") is None
    await mesh.hub.update("a", {}, force=True)
    assert await mesh.hub.value("a") == {"qty": 95}


async def test_correction_that_a_second_restore_repeats_counts_once(mesh):
    await mesh.lose_addition()
    await mesh.shop.add()
    backup = mesh.shop.database.image()
    mesh.connect(mesh.hub.node, mesh.depot.node)
    mesh.settle(30)
    mesh.cut_all()
    await mesh.sync()
    mesh.shop.restore(backup)
    await mesh.sync(mesh.depot)  # which has the first addition, but not the correction
    await mesh.sync()
    assert await mesh.shown() == (95, [])


async def test_key_that_is_used_again_after_it_expired_adds_again(mesh):
    await mesh.shop.count(100)
    await mesh.shop.add()
    backup = mesh.shop.database.image()
    mesh.settle(31 * DAY_S)
    assert not (await mesh.shop.add())["is_repeat"]
    mesh.shop.start()
    mesh.settle(31 * DAY_S)
    assert not (await mesh.shop.add())["is_repeat"]
    await mesh.sync()
    mesh.shop.restore(backup)
    await mesh.sync()
    assert await mesh.shown() == (85, [])


async def test_repeat_counts_once_after_the_node_was_off_for_months(mesh):
    await mesh.lose_addition()
    mesh.settle(90 * DAY_S)
    await mesh.shop.add()
    await mesh.sync()
    assert await mesh.shown() == (95, [])


async def lose_append(mesh, *texts):
    backup = mesh.shop.database.image()
    first = mesh.shop.append(*texts)
    await mesh.sync()
    mesh.shop.restore(backup)
    return first


@pytest.mark.parametrize("count", [1, 300])
async def test_append_is_known_again_once_its_entries_have_returned(mesh, count):
    texts = [f"line {number}" for number in range(count)]
    first = await lose_append(mesh, *texts)
    await mesh.sync()
    assert mesh.shop.append(*texts) == first._replace(is_repeat=True)
    assert not mesh.shop.append("other", key="other").is_repeat
    assert mesh.shop.node.texts(mesh.now) == [*texts, "other"]


@pytest.mark.parametrize("texts", ["a", "ax", "abc", "abcd"])
async def test_returned_append_refuses_other_content(mesh, texts):
    await lose_append(mesh, "a", "b")
    mesh.hub.append("unrelated")
    await mesh.sync()
    with pytest.raises((BadRequest, Denied), match=r"different content|2 of that write's"):
        mesh.shop.append(*texts)
    assert mesh.shop.node.texts(mesh.now) == ["a", "b", "unrelated"]


async def test_batch_is_known_although_a_peer_has_trimmed_its_start(mesh):
    texts = ["x" * 1_000, "b"]
    first = await lose_append(mesh, *texts)
    with mesh.hub.transaction():
        mesh.hub.journals.retention.trim("notes", Keep(size_bytes=900), now_ms=mesh.now.wall_ms)
    await mesh.sync()
    again = mesh.shop.append(*texts)
    assert (again.is_erased, again.places, again.ids) == (True, first.places, ["", first.ids[1]])


def test_keyed_entry_keeps_a_random_half_of_its_id(mesh):
    backup = mesh.shop.database.image()
    (first,) = mesh.shop.append("a").ids
    mesh.shop.restore(backup)
    (second,) = mesh.shop.append("a").ids
    (other_node,) = mesh.hub.append("a").ids
    assert first[:16] == second[:16] != other_node[:16]
    assert first[16:] != second[16:]
