"""Write and compare the journal `notes` on real nodes."""

import sqlite3
from contextlib import closing

from tests.promises import world


def append(node, count, *, prefix=None):
    for number in range(count):
        node.must("journal", "append", "notes", f"{prefix or node.name} {number}")


def texts(node):
    """Return the node's entries, or none if it does not have the journal yet."""
    read = node.type("journal", "read", "notes", "--json")
    return sorted(entry["text"] for entry in read.objects) if read.code == 0 else []


def wait_same(count, first, *others):
    def is_same():
        expected = texts(first)
        return len(expected) == count and all(texts(node) == expected for node in others)

    world.wait_until(is_same, f"{count} entries on {[node.name for node in (first, *others)]}")


def permits(node):
    node.must("peers")  # starts a comparison, which can end a permit
    (path,) = node.home.rglob("node.db")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return database.execute("SELECT * FROM permits").fetchall()
