"""A repair keeps what is readable, and a recovery adds only missing, unerased entries."""

import random
import sqlite3
from contextlib import closing

import pytest

from akshi_mesh.commands.node.recover import recover_entries, stored_erasers
from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.features.devices.state import FILE_NAME, GroupState, KnownDevice
from akshi_mesh.features.node.fsck import REPAIR, check_store, repair_store
from akshi_mesh.process.home import Home, did_of
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.program.main import main
from akshi_mesh.storage.hold import read_hold
from akshi_mesh.tables import TABLES
from identity.device_records import DeviceRole
from identity.files import load_trust, save_trust
from sandbox.rules.labels import Label
from sync.journal.check import salvage_journals
from sync.journal.feed import JournalFeed
from sync.journal.tables.writes import add_client_journal
from sync.storage.database import Database
from tests.device_groups import key
from tests.sync.journal.erasing import OTHERS, TEXTS, ErasingMesh, numbered, remove_all
from tests.sync.journal_mesh import NETWORK

pytestmark = pytest.mark.slow

PAGE_BYTES = 4_096
PRIVATE = Label(frozenset(), frozenset({"files"}))


class Store:
    """A node.db with three entries, whose journal is labeled private."""

    def __init__(self, folder):
        self.path = folder / "node.db"
        self.aside = folder / "aside.db"
        self.mesh = ErasingMesh(1)
        (self.node,) = self.mesh.nodes
        LabelStore(self.open()).mark("notes", "journal", PRIVATE)
        self.places = self.mesh.append(self.node)

    def open(self):
        self.node.database = Database.open(str(self.path), schemas=TABLES)
        self.node.start(self.mesh.now)
        return self.node.database

    def flip(self, *tables, offset=PAGE_BYTES - 1):
        """Change a bit in each table's root page, by default in its checksum."""
        sql = "SELECT rootpage FROM sqlite_schema WHERE name = ?"
        pages = [self.node.database.value(sql, (table,)) or 1 for table in tables]
        self.node.database.close()
        data = bytearray(self.path.read_bytes())
        for page in pages:
            data[(page - 1) * PAGE_BYTES + offset] ^= 0x40
        self.path.write_bytes(data)

    def repair(self):
        findings = repair_store(home_hooks(), self.path, network=NETWORK, now_ms=1)["findings"]
        remaining = check_store(home_hooks(), self.path, network=NETWORK)["findings"]
        assert not any(finding["remedy"] == REPAIR for finding in remaining)
        self.open()
        return findings

    def set_aside(self):
        self.node.database.close()
        self.path.rename(self.aside)
        return self.open()

    def recover(self):
        self.node.database.close()
        findings = recover_entries(
            home_hooks(), self.path, self.aside, network=NETWORK, erasers=lambda _: lambda *_: True
        )
        self.open()
        return findings


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path)
    yield store
    store.node.database.close()


def marked(findings, key):
    return {finding["what"] for finding in findings if finding.get(key)}


def test_repair_names_only_the_unverified_tables_and_keeps_feed_positions(store):
    head = JournalFeed(store.node.database, "notes").head()
    store.flip("sqlite_schema", "journal_entries", "store_labels")
    findings = store.repair()
    assert marked(findings, "is_warning") == {"table store_labels", "precaution"}
    assert not marked(findings, "is_lost")
    store.mesh.assert_has(store.node, TEXTS)
    assert JournalFeed(store.node.database, "notes").head() == head


def test_unverified_tables_halt_payments_and_deployments(store):
    database = store.node.database
    values = {"BLOB": "x'01'", "TEXT": "''", "INTEGER": "1"}
    row = ", ".join(
        values[column[2]] for column in database.rows("PRAGMA table_info(deploy_rights)")
    )
    database.execute(f"INSERT INTO deploy_rights VALUES ({row})")
    store.flip("spend_counts", "agent_records")
    assert "spend resume" in str(store.repair())
    assert not store.node.database.rows("SELECT * FROM deploy_rights")


@pytest.mark.parametrize(
    ("table", "kinds"),
    [
        ("secret_revocations", {"secrets"}),
        ("fleet_papers", {"members"}),
        ("mcp_pins", {"agents"}),
        ("clients_without_images", {"tokens"}),
        ("tasks_sent", None),
    ],
)
def test_repair_holds_only_what_the_lost_table_guards(store, table, kinds):
    store.flip(table, offset=0)
    store.repair()
    hold = read_hold(Home(store.path.parent).hold_path)
    assert (hold and hold.kinds) == kinds


def write_as_client(store, journal, *, is_signed=True):
    node = store.node
    originator = f"{node.key.did}/client.app"
    with node.database.transaction():
        node.engine.append(
            journal, node.id, tag="", text="a", originator=originator, now=store.mesh.now
        )
        add_client_journal(node.database, journal)
        if is_signed:
            node.engine.flush(store.mesh.now)


@pytest.mark.parametrize("is_signed", [True, False])
def test_journal_of_a_client_stays_untrusted_if_the_repair_loses_that_mark(store, is_signed):
    store.mesh.append(store.node, ["see src/client.py"])
    write_as_client(store, "inbox", is_signed=is_signed)
    store.flip("client_journals", offset=0)
    assert "table client_journals" in marked(store.repair(), "is_lost")
    assert store.node.view.has_client_entries("inbox")
    assert not store.node.view.has_client_entries("notes")


def test_recovered_entries_of_a_client_make_their_journal_untrusted(store):
    write_as_client(store, "inbox")
    store.set_aside()
    store.recover()
    assert store.node.view.has_client_entries("inbox")
    assert not store.node.view.has_client_entries("notes")


def test_repair_row_by_row_keeps_labels_and_unsigned_entries(store):
    with store.node.database.transaction():
        store.node.engine.append(
            "notes", store.node.id, tag="", text="unsigned", originator="", now=store.mesh.now
        )
    store.flip("tasks_sent", offset=0)
    assert marked(store.repair(), "is_lost") == {"table tasks_sent"}
    assert LabelStore(store.node.database).of_store("notes", "journal") == PRIVATE
    store.mesh.append(store.node, ["new"])
    store.mesh.assert_has(store.node, [*TEXTS, "unsigned", "new"])


def test_repair_row_by_row_remembers_which_logs_were_only_relayed(store):
    """Otherwise, the node would start to forward the erasures of an author that it has removed."""
    store.node.store.set_relayed_quota(store.places[0].log, b"relay")
    store.flip("tasks_sent", offset=0)
    store.repair()
    assert store.node.store.has_relayed_log("notes", store.node.id)


def test_garbled_log_does_not_cost_the_others(store):
    store.mesh.append(store.node, journal="other")
    store.node.database.close()
    with closing(sqlite3.connect(store.path)) as database, database:
        database.execute("UPDATE journal_logs SET frontier = x'00' WHERE id = 2")
    assert marked(store.repair(), "is_lost") == {"journals"}
    store.mesh.assert_has(store.node, TEXTS)


def test_garbled_table_definition_does_not_cost_the_journals(store):
    store.node.database.close()
    store.path.write_bytes(store.path.read_bytes().replace(b"TABLE posts", b"TABLF posts"))
    assert marked(store.repair(), "is_lost") == {"table posts"}
    store.mesh.assert_has(store.node, TEXTS)


def zero_pages(store, pages):
    store.node.database.close()
    with store.path.open("r+b") as file:
        for page in pages:
            file.seek((page - 1) * PAGE_BYTES)
            file.write(bytes(PAGE_BYTES))


def pages_of(store, table):
    sql = "SELECT pageno FROM dbstat WHERE name = ? ORDER BY path"
    return [page for (page,) in store.node.database.rows(sql, (table,))]


def append_many(store):
    texts = [f"{number} {'x' * (9_000 if number == 7 else 50)}" for number in range(900)]
    for start in range(0, len(texts), 100):
        store.mesh.append(store.node, texts[start : start + 100])
    return [*TEXTS, *texts]


def test_repair_keeps_the_entries_after_a_lost_page(store):
    texts = append_many(store)
    zero_pages(store, pages_of(store, "journal_entries")[6:7])
    assert marked(store.repair(), "is_lost")
    kept = store.node.texts(store.mesh.now)
    assert kept[-300:] == texts[-300:]
    assert set(kept) < set(texts)


@pytest.mark.parametrize("is_compacted", [False, True])  # which moves the tables
@pytest.mark.parametrize("lost", [slice(1), slice(1, 2), slice(None)])
def test_repair_finds_the_tables_without_the_schema(store, lost, is_compacted):
    texts = append_many(store)
    if is_compacted:
        store.node.database.execute("VACUUM")
    zero_pages(store, pages_of(store, "sqlite_schema")[lost])
    findings = store.repair()
    store.mesh.assert_has(store.node, texts)
    label = LabelStore(store.node.database).of_store("notes", "journal")
    if is_compacted and lost == slice(None):  # other tables have three columns of text too
        assert (label, "table store_labels" in marked(findings, "is_lost")) == (None, True)
    else:
        assert label == PRIVATE
    assert "spend resume" in str(findings)
    assert [
        path.name
        for path in store.path.parent.glob("node.db.*[0-9a-z]")
        if "damaged" not in path.name
    ] == []


def test_repair_without_the_schema_reads_the_wal_too(store):
    store.node.database.empty_log()
    texts = append_many(store)
    schema = pages_of(store, "sqlite_schema")
    files = {path: path.read_bytes() for path in (store.path, store.path.with_name("node.db-wal"))}
    store.node.database.close()
    for path, data in files.items():
        path.write_bytes(data)
    zero_pages(store, schema[1:])
    store.repair()
    store.mesh.assert_has(store.node, texts)


def test_altered_entry_is_neither_repaired_nor_recovered(store):
    store.node.database.close()
    for path in (store.aside, store.path):
        path.write_bytes(store.path.read_bytes().replace(b"hunter2", b"hunter3"))
    for step in (store.repair, store.recover):
        assert marked(step(), "is_lost")
        store.mesh.assert_has(store.node, ["after"], missing=2)


@pytest.mark.parametrize("seed", range(6))
def test_any_flipped_bit_leaves_the_entries_or_a_reported_loss(store, seed):
    rng = random.Random(seed)
    tables = ["journal_logs", "journal_entries", "journal_names", "journal_checkpoints"]
    store.flip(rng.choice(tables), offset=rng.randrange(-200, 16) % PAGE_BYTES)
    findings = store.repair()
    assert store.node.texts(store.mesh.now) == TEXTS or marked(findings, "is_lost")


def test_recovery_adds_entries_once_with_their_labels_and_erasures(store):
    store.mesh.erase(store.node, store.places[1])
    store.set_aside()
    before = store.aside.read_bytes()
    for count in (2, 0):
        assert store.recover()[0]["why"] == f"{count} entries added"
        store.mesh.assert_has(store.node, OTHERS, erased=1)
    assert LabelStore(store.node.database).of_store("notes", "journal") == PRIVATE
    assert store.aside.read_bytes() == before


def test_recovery_leaves_out_an_entry_that_was_erased_since(store):
    store.node.database.back_up(store.aside)
    store.mesh.erase(store.node, store.places[1])
    store.flip("journal_logs", offset=0)
    store.repair()
    store.mesh.assert_has(store.node, [])
    store.recover()
    store.mesh.assert_has(store.node, OTHERS, erased=1)
    assert b"hunter2" not in store.path.read_bytes()


def test_recovery_ignores_an_erasure_by_another_node_than_the_authors(store):
    sql = "INSERT INTO erasures (log, seq, journal, eraser) VALUES (?, ?, 'notes', ?)"
    store.set_aside().execute(sql, (*store.places[1], b"s" * 32))
    store.recover()
    store.mesh.assert_has(store.node, TEXTS)


def test_recovery_obeys_only_nodes_that_are_still_trusted(tmp_path):
    home = Home(tmp_path)
    assert main(["--home", str(tmp_path), "init"]) == 0
    me = did_of(home).public_key
    save_trust(tmp_path, load_trust(tmp_path).add(key("server")).revoke(key("revoked")))
    state = GroupState(home.security / FILE_NAME, me=me)
    for name in ("server", "blocked"):
        state.known[key(name)] = KnownDevice(key(name), name, DeviceRole.FULL, 0)
    state.save()
    with closing(Database.open(str(home.database_path), schemas=TABLES)) as database:
        with database.transaction():
            sql = "INSERT INTO revoked_strangers (author, data) VALUES (?, x'')"
            database.execute(sql, (key("stranger"),))
        may_erase = stored_erasers(home_hooks(), home, Config(), database)
        for node in (me, key("server")):
            assert may_erase("notes", node)
        for name in ("revoked", "stranger", "blocked", "removed"):
            assert not may_erase("notes", key(name)), name


@pytest.mark.parametrize("knows_the_log", [False, True])
def test_recovery_leaves_out_removed_entries(store, knows_the_log):
    if knows_the_log:
        store.node.database.back_up(store.aside)
        remove_all(store.node)
    else:
        store.set_aside().execute("INSERT INTO journal_removals VALUES ('notes', 0, 0, true)")
    store.recover()
    store.mesh.assert_has(store.node, [])


@pytest.mark.parametrize("content", [None, b"", b"not a database" * 100])
def test_recovery_refuses_a_file_without_journals(store, content):
    if content is not None:
        store.aside.write_bytes(content)
    with pytest.raises(UsageError):
        store.recover()


@pytest.mark.parametrize("seed", range(8))
def test_salvage_fills_the_gap_the_withheld_entry_and_the_end_of_a_log(seed):
    rng = random.Random(seed)
    mesh = ErasingMesh(2)
    ann, bob = mesh.nodes
    texts = numbered(600)
    shared = rng.randrange(20, 250)
    log_id = mesh.append(ann, texts[:shared])[0].log
    mesh.link(ann, bob)
    with bob.database.transaction():
        bob.store.tombstones.replace_entry(bob.store.log(log_id), shared - 2)
        bob.database.execute("UPDATE journal_tombstones SET is_erased = false")
        bob.store.remove(bob.store.log(log_id), rng.randrange(1, 18), 100)
        bob.store.want_again(bob.store.log(log_id))
    mesh.cut_all()
    for start in range(shared, len(texts), 50):
        mesh.append(ann, texts[start : start + 50])
    with bob.database.transaction():
        assert salvage_journals(ann.database, bob.database, network=NETWORK).is_sound
    mesh.assert_has(bob, texts)


def test_salvage_refuses_another_history_of_a_log():
    mesh = ErasingMesh(2)
    ann, twin = mesh.nodes
    twin.become(ann.key, ann.database.image(), ann.run, mesh.now)
    mesh.append(twin, numbered(5), author=ann.id)
    mesh.append(ann)
    with ann.database.transaction():
        assert salvage_journals(twin.database, ann.database, network=NETWORK).lost == 5
    mesh.assert_has(ann, TEXTS)
