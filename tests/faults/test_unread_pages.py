"""A node looks after the parts of its database that no query reads."""

import random
from contextlib import closing

import pytest

from akshi_mesh.features.journal import operations as journals
from sync.storage import scrub
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

PAGE_BYTES = 4_096


def test_node_stops_for_damage_in_a_page_that_it_does_not_need():
    with world.directory() as directory:
        node = world.node(directory, "ann", process=world.NodeProcess)  # with the real delay
        path = node.home / "node.db"
        schema = "CREATE TABLE unread AS SELECT 'some text'"
        Database.open(str(path), schemas=[schema]).close()
        with closing(Database.read_only(str(path))) as database:
            page = database.value("SELECT rootpage FROM sqlite_schema WHERE name = 'unread'")
        with path.open("r+b") as file:
            file.seek(page * PAGE_BYTES - 12)
            file.write(b"!")
        with world.running(node):
            world.wait_until(lambda: not node.process.home.is_held(), "the node to stop")
            assert node.type("fsck").code == 5


def leave_stale_copies(path):
    """Leave "hunter2" in the gaps of pages, as SQLite did before 3.55. Return the table's rows."""
    rng = random.Random(1)
    schema = "CREATE TABLE moved (key INTEGER PRIMARY KEY, text TEXT)"
    with closing(Database.open(str(path), schemas=[schema])) as database:
        with database.transaction():
            for key in rng.sample(range(20_000), 20_000):
                text = ("hunter2 " if key % 2 else "harmless") * rng.randrange(1, 40)
                database.execute("INSERT INTO moved VALUES (?, ?)", (key, text))
            database.execute("DELETE FROM moved WHERE key % 2")
        kept = database.rows("SELECT * FROM moved")
        start = scrub._GAP_START
        stale = f"CAST(substr(data, 1, {start}) || 'hunter2' || substr(data, {start} + 8) AS BLOB)"
        has_room = f"{scrub._byte(0)} = 13 AND {start} + 7 <= {scrub._GAP_END}"
        scrub._run(database, f"UPDATE sqlite_dbpage SET data = {stale} WHERE {has_room}")
    assert b"hunter2" in path.read_bytes()
    return kept


def test_stale_copies_go_if_a_command_has_migrated_the_database():
    with world.directory() as directory:
        node = world.node(directory, "ann")
        path = node.home / "node.db"
        leave_stale_copies(path)
        upgrade_copy = path.with_name("node.db.format-35")
        upgrade_copy.touch()
        with world.running(node):
            world.wait_until(lambda: b"hunter2" not in path.read_bytes(), "the scrub")
        assert upgrade_copy.exists()


@pytest.mark.job("processes")
def test_erasure_removes_the_stale_copies_that_sqlite_left_in_pages():
    with world.directory() as directory:
        node = world.node(directory, "ann")
        path = node.home / "node.db"
        kept = leave_stale_copies(path)
        with world.running(node):
            client = node.process.client
            client.erase("notes", client.append("notes", "mistake")["id"])

            def is_done():
                client.call(journals.append_batch, "notes", ["written during the scrub"])
                return not path.with_name("node.db-erased").exists()

            world.wait_until(is_done, "end of the erasure")
            assert not any(b"hunter2" in file.read_bytes() for file in node.home.glob("node.db*"))
            node.must("fsck")
            assert not node.events("conversation.kept")
        with closing(Database.read_only(str(path))) as database:
            assert database.rows("SELECT * FROM moved") == kept
