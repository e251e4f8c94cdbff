"""An in-process node that copies itself to a folder."""

from contextlib import asynccontextmanager

from akshi_mesh.features.backups import operations, store
from akshi_mesh.features.backups.layout import MARKER
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.process.home import did_of
from bench.local_node import local_node
from testnet.processes import NodeProcess
from tests.akshi_mesh.features.backups.sealed_parts import RECOVERY


@asynccontextmanager
async def copying(tmp_path):
    """Yield a node that copies itself to a folder, and a function that lists those copies."""
    process = NodeProcess.create("server", tmp_path / "home", "")
    (tmp_path / "usb").mkdir()
    (tmp_path / "usb" / MARKER).touch()
    device = did_of(process.home).public_key
    permit = CopyPermit.sign(RECOVERY, device, "server")
    CopySettings(1, permit, str(tmp_path / "usb")).save(process.home)
    async with local_node(process) as node:
        write(node, "CREATE TABLE diary (text)")
        write(node, "INSERT INTO diary VALUES (randomblob(300000))")
        await node.call(operations.copy)  # also waits for a copy that began before these writes
        yield node, lambda: store.copies_in(store.folder_of(tmp_path / "usb", device))


def write(node, sql):
    with node.database.transaction():
        node.database.execute(sql)
