"""`invite --equal` with `--read-only` and `--all-writers`, on nodes in the test's event loop."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.invite import journal_rights, operations
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from sync.journal.view import JournalView
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.invite import world

pytestmark = pytest.mark.slow("processes")

WRITES = ["journal:prices"]
READS = ["prices"]
ACCEPTED = "SELECT journal FROM accepted_read_only"


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def invite(inviter, **options):
    until_ms = inviter.node.trust.now_ms() + world.HOUR_MS
    made = await inviter.node.call(operations.make, until_ms=until_ms, equal=True, **options)
    return made.line


async def join(joiner, inviter, **options):
    name = None if inviter.node.trust.has_entry(joiner.key) else joiner.name
    line = await invite(inviter, name=name, **options)
    return await joiner.node.call(operations.join, line, name=inviter.name)


def accepted(node):
    """Return the journals that `node` has accepted as read-only."""
    return sorted(name for (name,) in node.node.database.rows(ACCEPTED))


def rights(node, peer):
    return sorted(map(str, node.node.trust.store.get(peer.key).rights))


async def texts(node, journal="prices"):
    return [entry["text"] for entry in (await node.node.call(journals.read, journal))["entries"]]


async def has_entries(node, count):
    await until(lambda: JournalView(node.node.database).counts("prices")["entries"] == count)


async def share(sharer, peer, *, read_only):
    await sharer.node.call(journals.share, "prices", peer.name, read_only=read_only)


async def test_reader_learns_its_right_and_writes_only_once_it_may(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await hub.node.call(journals.append, "prices", "tea 3")
        joined = await join(shop, hub, read_only=READS, allow=["journal:sales"])
        assert joined.may == ("reader:prices", "journal:sales")
        assert rights(hub, shop) == ["journal:sales", "reader:prices"]
        assert rights(shop, hub) == ["journal:prices", "journal:sales"]
        assert accepted(shop) == ["prices"]
        await has_entries(shop, 1)
        with pytest.raises(Denied) as refusal:
            await shop.node.call(journals.append, "prices", "tea 0")
        assert refusal.value.hint.endswith(f"journal share prices --with {shop.node.did}")
        assert "prices" not in shop.warnings()

        await share(hub, shop, read_only=False)
        await until(lambda: not shop.node.journal.is_read_only("prices"))
        assert accepted(shop) == []
        await shop.node.call(journals.append, "prices", "tea 4")
        await has_entries(hub, 2)
        assert await texts(hub) == await texts(shop) == ["tea 3", "tea 4"]


async def test_every_kind_of_write_is_refused_but_a_repeat_and_an_erasure_are_not(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        call = shop.node.call
        await join(shop, hub, allow=WRITES)
        await call(journals.share, "prices", "hub")
        patch = await call(records.update, "prices", "tea", {"eur": 3}, idempotency_key="patch")
        entry = await call(journals.append, "prices", "text", idempotency_key="entry")
        await share(hub, shop, read_only=True)
        await until(lambda: shop.node.journal.is_read_only("prices"))
        await call(journals.accept, "prices")
        for write in (
            lambda: call(journals.append, "prices", "text", idempotency_key="new"),
            lambda: call(journals.append_batch, "prices", ["a", "b"]),
            lambda: call(records.update, "prices", "tea", {"eur": 0}, force=True),
            lambda: call(records.update_many, "prices", [{"id": "jam", "fields": {"eur": 1}}]),
            lambda: call(records.delete, "prices", "tea", version=patch["version"]),
            lambda: shop.attach(b"photo", journal="prices"),
        ):
            with pytest.raises(Denied, match="read-only"):
                await write()
        await has_entries(shop, 2)
        again = await call(journals.append, "prices", "text", idempotency_key="entry")
        assert again["id"] == entry["id"]
        again = await call(records.update, "prices", "tea", {"eur": 3}, idempotency_key="patch")
        assert again["version"] == patch["version"]
        assert (await call(records.erase, "prices", "tea"))["erased"]


async def test_sharer_cannot_stop_a_former_writer_from_writing(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        line = await invite(hub, name="shop", allow=WRITES)
        assert (await shop.node.call(operations.join, line)).may == ("journal:prices",)
        await share(hub, shop, read_only=True)
        again = await shop.node.call(operations.join, line)  # as a boot script would
        assert again.may == ("reader:prices",)
        assert accepted(shop) == []
        assert "prices" not in shop.warnings()
        await shop.node.call(journals.append, "prices", "tea 0")
        assert await texts(shop) == ["tea 0"]


async def test_accepting_a_read_only_offer_refuses_writes(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await join(shop, hub)
        await share(hub, shop, read_only=True)
        await until(lambda: shop.node.mesh.journals.store.differences.marks_of(hub.key))
        assert not shop.node.journal.is_read_only("prices"), "an offer is not a share"
        await shop.node.call(journals.accept, "prices")
        with pytest.raises(Denied, match="read-only"):
            await shop.node.call(journals.append, "prices", "tea 0")


async def test_journal_is_read_only_only_if_all_its_peers_say_so(tmp_path):
    async with nodes(tmp_path, hub="", shop="", till="") as (hub, shop, till):
        is_read_only = shop.node.journal.is_read_only
        assert not is_read_only("prices")
        await join(shop, hub, read_only=READS)
        shop.node.trust.add(str(till.node.did), name="till", allow=WRITES)  # it never connects
        assert not is_read_only("prices")
        await shop.node.call(journals.append, "prices", "for the till")
        await shop.node.call(journals.unshare, "prices", "till")
        assert is_read_only("prices")
        await shop.node.call(journals.unshare, "prices", "hub")
        assert not is_read_only("prices")


async def test_invitation_does_not_make_a_private_journal_read_only(tmp_path):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await shop.node.call(journals.append, "prices", "mine")
        joined = await join(shop, hub, read_only=READS)
        assert (joined.may, joined.unshared) == (("reader:prices",), ("prices",))
        assert accepted(shop) == []


@pytest.mark.parametrize("has_hub_dialed", [False, True])
async def test_invitation_only_adds_to_the_rights_of_a_connected_peer(tmp_path, has_hub_dialed):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        await join(*((hub, shop) if has_hub_dialed else (shop, hub)), allow=["journal:sales"])
        joined = await join(shop, hub, read_only=["prices", "sales"])
        assert joined.may == ("reader:prices", "journal:sales")
        assert accepted(shop) == ["prices"]
        assert (await join(shop, hub, allow=WRITES)).may == ("journal:prices",)
        await shop.node.call(journals.append, "prices", "tea 4")


async def test_join_that_timed_out_says_so_and_can_be_repeated(tmp_path, monkeypatch):
    async with nodes(tmp_path, hub="", shop="") as (hub, shop):
        line = await invite(hub, read_only=READS)
        with monkeypatch.context() as patch:
            patch.setattr(journal_rights, "NAMES_WAIT_S", 0)
            (note,) = (await shop.node.call(operations.join, line)).notes
        assert "could not confirm" in note
        await shop.node.call(operations.join, line)
        assert accepted(shop) == ["prices"]


async def test_all_writers_lets_the_invited_node_relay_its_own_writers(tmp_path):
    async with nodes(tmp_path, top="", depot="", laptop="") as (top, depot, laptop):
        joined = await join(depot, top, allow=WRITES, read_only=["rules"], all_writers=True)
        assert rights(top, depot) == ["journal:prices", "reader:rules", "writers:prices"]
        assert sorted(joined.may) == rights(top, depot)
        await join(laptop, depot, allow=WRITES)
        await laptop.node.call(journals.append, "prices", "from the bottom")
        await has_entries(top, 1)
