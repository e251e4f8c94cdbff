"""Helpers for journals that many runs have written."""

from sync.journal.writer import JournalWriter
from tests.sync.journal_mesh import Mesh, Node


def write_runs(mesh: Mesh, node: Node, count: int) -> None:
    """Write one entry in each of `count` runs, without sending any."""
    with node.database.transaction():
        for number in range(count):
            writer = JournalWriter(
                node.store,
                run=node.random.randbytes(16),
                authors=node.keys.get,
                random=node.random,
                now=mesh.now,
                quota_mb=1,
            )
            writer.append("notes", node.id, tag="", text=str(number), originator="", now=mesh.now)
            list(writer.seal(mesh.now))


def sent_bytes(mesh: Mesh) -> int:
    return sum(len(body) for _, _, body in mesh.sent)
