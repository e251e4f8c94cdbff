"""Every node of a device group comes back whole, before it has synced with any other."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.akshi_mesh.features.backups.device_pair import held, turn_on
from tests.akshi_mesh.features.devices.world import add_device
from tests.akshi_mesh.features.files.stores import attach
from tests.promises import world

pytestmark = [pytest.mark.slow("night"), pytest.mark.usefixtures("forked_packer")]

CLERK = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text)")
    for entry in task.entries:
        akshi.database.execute("INSERT INTO seen VALUES (?)", entry.text)
    return " ".join(sorted(row[0] for row in akshi.database.query("SELECT text FROM seen").rows))
"""
CONFIG = '[[agents]]\nname = "clerk"\nsource = "clerk.py"\ncapabilities.database = true\n'
VIEWS = (
    ("whoami",),
    ("records", "list", "orders"),
    ("journal", "read", "readings"),
    ("journal", "read", "private"),
)


def files_of(node):
    paths = node.process.home.files_path.glob("*")
    return {path.name: path.read_bytes() for path in paths if path.is_file()}


def rows_of(path, table):
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        database.row_factory = sqlite3.Row
        return list(map(dict, database.execute(f"SELECT * FROM {table}")))


def everything(node):
    """Return the data of a stopped node."""
    state = {view: node.must(*view, "--json").objects for view in VIEWS}
    state["trust"] = [
        (row["did"], row["allow"]) for row in node.must("trust", "list", "--json").objects
    ]
    state["files"] = files_of(node)
    home = node.process.home
    state["seen"] = rows_of(home.databases_path / "clerk.db", "seen")
    for table in ("consumer_handled", "consumers"):
        state[table] = rows_of(home.database_path, table)
    for consumer in state["consumers"]:
        del consumer["is_restored"]  # a restore sets it, so that the consumer waits for its owner
    assert all(state.values()), state
    return state


def wait_handled(nodes, texts):
    for node in nodes:
        world.wait_until(
            lambda node=node: (
                node.process.client.ask("self/clerk", "Which?") == " ".join(sorted(texts))
            ),
            f"the consumer of {node.name}",
        )


def populate(nodes, directory):
    for journal in ("orders", "readings"):
        nodes[0].must("journal", "share", journal, "--devices")
    for node in nodes:
        node.must("agents", "allow", "clerk", "journal:readings")
        node.must("schedule", "add", "clerk", "--on-journal=readings", "--entries")
    for node in nodes:
        photo = directory / f"{node.name}.jpg"
        photo.write_bytes(os.urandom(1_200_000))
        node.must("records", "update", "orders", node.name, "--file", f"photo={photo}")
        node.must("journal", "append", "readings", node.name)
        attach(node, "private", node.name.encode())
    wait_handled(nodes, [node.name for node in nodes])
    world.wait_until(
        lambda: all(len(files_of(node)) == len(nodes) + 1 for node in nodes), "the photos"
    )


def test_each_node_returns_from_its_copy_and_all_from_their_backups(directory, monkeypatch):
    names = ["server", "laptop", "desktop"]
    nodes = [world.node(directory, name, CONFIG) for name in names]
    for node in nodes:
        (node.home / "clerk.py").write_text(CLERK)
    with world.running(*nodes):
        code = add_device(nodes[0], nodes[1]).encode()
        for node in nodes[2:]:
            add_device(nodes[0], node)
        addresses = {node.name: node.address for node in nodes}
        populate(nodes, directory)

        for node, holder in zip(nodes, [*nodes[1:], nodes[0]], strict=True):
            node.wait_linked(holder)
            turn_on(node, code)
            node.process.stop()
            before = everything(node)
            shutil.rmtree(node.home)
            world.wait_until(lambda a=node, b=holder: not b.is_linked(a.did), "the end of the link")
            path = next(row["path"] for row in held(holder) if row["device"] == node.name)
            restored = node.type("restore", path, "--keep-access", "--yes", stdin=code)
            assert restored.code == 0, restored
            assert everything(node) == before
            node.start(listen=addresses[node.name])

        (directory / "passphrase").write_text("correct horse battery staple")
        (directory / "passphrase").chmod(0o600)
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(directory / "passphrase"))
            for node in nodes:
                node.must("backup", str(directory / f"{node.name}.akshi"))
        for node in nodes:
            node.process.stop()
        states = [everything(node) for node in nodes]
        for node in nodes:
            shutil.rmtree(node.home)
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(directory / "passphrase"))
            for node in nodes:
                node.must("restore", str(directory / f"{node.name}.akshi"), "--keep-access")
        assert [everything(node) for node in nodes] == states

        for node in nodes:
            node.start(listen=addresses[node.name])
            node.must("schedule", "run", "clerk/1")
        nodes[0].must("journal", "append", "readings", "later")
        wait_handled(nodes, [*names, "later"])
