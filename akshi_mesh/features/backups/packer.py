"""The process that packs one part of a sealed copy, so that the node's event loop stays free.

It reads a `PackOrder` from standard input, and writes a `PackResult` to standard output. It is also
the only safe place to read node.db as a plain file: closing that file in the node's own process
would release SQLite's locks.
"""

import os
import signal
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from akshi_mesh.config.load import load_config
from akshi_mesh.errors import OperatorError, Refused
from akshi_mesh.features.backups import difference, packing, sealed
from akshi_mesh.features.backups.making import PackOrder, PackResult
from akshi_mesh.features.backups.pieces import BackupEntry
from akshi_mesh.features.backups.progress import PART_FILE
from akshi_mesh.process.home import Home
from identity.errors import AkshiError
from sync.support import RELEASE

NICENESS: Final = 5  # yields to the node, but is not starved on a busy machine
MTIME_RESOLUTION_MS: Final = 2_000  # some file systems round an mtime down by this much
LEFT_OUT_MAX: Final = 8  # warnings that `status` shows


def pack(order: PackOrder) -> PackResult:
    """Write the unsigned part to `order.folder`.

    If node.db is pinned, the databases are read in place. If another database turns out to have
    changed since then, the part is written again from copies.

    Raises:
        Refused: The node runs another release than this process.
    """
    if order.release != RELEASE:  # opening the database would migrate it under the running node
        raise Refused("the program was upgraded since the node started: akshi-node restart")
    result = _pack(order, copies_databases=False) if order.pinned_ms else None
    result = result or _pack(order, copies_databases=True)
    assert result is not None, "copies of databases cannot change"
    return result


def _pack(order: PackOrder, *, copies_databases: bool) -> PackResult | None:
    """Write the part. Return None if a database that it has read in place may have changed."""
    home = Home(Path(order.home))
    folder = Path(order.folder)
    config = load_config(Path(order.config) if order.config else None, home=home.path)
    with packing.take_snapshot(
        home, config, copies_databases=copies_databases, scratch_in=folder
    ) as snapshot:
        if order.base == sealed.NO_BASE:
            content = difference.all_pieces(snapshot.entries, folder)
        else:
            content = difference.changed_pieces(snapshot.entries, Path(order.base_index))
        part_id = sealed.write_part(
            folder / PART_FILE, content, order.permit, made_ms=snapshot.made_ms, base=order.base
        )
    if _may_have_changed(snapshot.live_databases, order.pinned_ms - MTIME_RESOLUTION_MS):
        return None
    busy = [f"the database of {agent} kept changing" for agent in snapshot.without_database]
    return PackResult(part_id, snapshot.made_ms, (*busy, *snapshot.left_out)[:LEFT_OUT_MAX])


def _may_have_changed(databases: Iterable[BackupEntry], since_ms: int) -> bool:
    """Return whether one of these files may be newer than the pinned state of node.db."""
    for entry in databases:
        with suppress(FileNotFoundError):  # SQLite deletes a WAL only after a checkpoint
            if entry.path.lstat().st_mtime * 1_000 >= since_ms:
                return True
    return False


def main() -> None:
    """Run one order. After a failure, the last line on standard error is the reason."""
    os.nice(NICENESS)
    os.umask(0o077)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the scratch files are deleted
    try:
        result = pack(PackOrder.decode(sys.stdin.buffer.read()))
    except (OperatorError, AkshiError, OSError) as failure:
        sys.exit(str(failure))
    sys.stdout.buffer.write(result.encode())


if __name__ == "__main__":
    main()
