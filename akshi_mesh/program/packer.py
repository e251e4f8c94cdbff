"""The process that packs one part of a sealed copy, so that the node's event loop stays free.

It reads a `PackOrder` from standard input, and writes a `PackResult` to standard output. It is also
the only safe place to read node.db as a plain file: closing that file in the node's own process
would release SQLite's locks.
"""

import os
import signal
import sys
from pathlib import Path
from typing import Final

from akshi_mesh.config.load import load_config
from akshi_mesh.config.model import TelemetryConfig
from akshi_mesh.errors import OperatorError, Refused
from akshi_mesh.features.backups import difference, folders, packing, sealed
from akshi_mesh.features.backups.damage import check_pinned_file, check_security_files
from akshi_mesh.features.backups.disk_space import SPARE_BYTES
from akshi_mesh.features.backups.inventory import unaccepted_gaps
from akshi_mesh.features.backups.making import EXIT_DAMAGED, PackOrder, PackResult
from akshi_mesh.features.backups.progress import PART_FILE
from akshi_mesh.features.backups.sealed_files import file_list
from akshi_mesh.features.backups.snapshot import HomeSnapshot
from akshi_mesh.process.home import Home
from akshi_mesh.process.logs import configure_logs
from akshi_mesh.program.hook_providers import home_hooks
from identity.errors import AkshiError, Malformed
from sync.errors import DatabaseDamaged
from sync.support import RELEASE

NICENESS: Final = 5  # yields to the node, but is not starved on a busy machine
LEFT_OUT_MAX: Final = 8  # warnings that `status` shows


def pack(order: PackOrder) -> PackResult:
    """Write the unsigned part to `order.folder`.

    If node.db is pinned, the databases are read in place. If another database turns out to have
    changed since then, the part is written again from copies.

    Raises:
        Refused: The node runs another release than this process.
        DatabaseDamaged, Malformed: The node would not start from this copy.
    """
    if order.release != RELEASE:  # opening the database would migrate it under the running node
        raise Refused("the program was upgraded since the node started: akshi-node restart")
    home = Home(Path(order.home))
    check_security_files(home)
    if order.pinned_ms is not None:
        part_id, snapshot = _pack(order, copies_databases=False)
        read_in_place = snapshot.live_databases
        if not any(_may_have_changed(entry.path, order.pinned_ms) for entry in read_in_place):
            if home.database_path.exists():
                check_pinned_file(str(home.database_path))
            return _finish(home, part_id, snapshot)
        Path(order.folder, PART_FILE).unlink()
    return _finish(home, *_pack(order, copies_databases=True))


def _pack(order: PackOrder, *, copies_databases: bool) -> tuple[bytes, HomeSnapshot]:
    """Write the part. Return its ID, and the snapshot that it was made from."""
    home = Home(Path(order.home))
    folder = Path(order.folder)
    config = load_config(Path(order.config) if order.config else None, home=home.path)
    with packing.take_snapshot(
        home_hooks(),
        home,
        config,
        copies_databases=copies_databases,
        scratch_in=folder,
        reserve_bytes=SPARE_BYTES,
        with_files=False,
        checked_ms=order.base.made_ms if order.base and order.base.is_complete else 0,
    ) as snapshot:
        file_list.save_sources(folder, snapshot.files)
        if order.base is None:
            base_id = sealed.NO_BASE
            content = difference.all_pieces(snapshot.entries, folder)
        else:
            base_id = order.base.id
            index = order.base.path_in(home).parent
            content = difference.changed_pieces(snapshot.entries, index, order.base.made_ms)
        content = snapshot.keeping_reserve(content)
        part_id = sealed.write_part(
            folder / PART_FILE, content, order.permit, made_ms=snapshot.made_ms, base=base_id
        )
    return part_id, snapshot


def _finish(home: Home, part_id: bytes, snapshot: HomeSnapshot) -> PackResult:
    """Store the part's inventory for the next one, and return the result."""
    inventory = snapshot.inventory
    inventory.save(home)
    busy = [f"the database of {agent} kept changing" for agent in snapshot.without_database]
    left_out = (*busy, *unaccepted_gaps(home, inventory))[:LEFT_OUT_MAX]
    is_complete = not (inventory.missing or busy)
    return PackResult(part_id, snapshot.made_ms, left_out, is_complete)


def _may_have_changed(path: Path, since_ms: int) -> bool:
    try:
        return folders.may_be_newer(path.lstat().st_mtime_ns, since_ms)
    except FileNotFoundError:  # SQLite deletes a WAL only after a checkpoint
        return False


def main() -> None:
    """Run one order. After a failure, the last line on standard error is the reason."""
    os.nice(NICENESS)
    os.umask(0o077)
    configure_logs(TelemetryConfig())  # by default, a log line would go into the result
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the scratch files are deleted
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # the node blocks it
    try:
        result = pack(PackOrder.decode(sys.stdin.buffer.read()))
    except DatabaseDamaged as damage:
        remedy = "restore the last copy, or stop the node and run: akshi-node fsck --repair"
        sys.stderr.write(f"the node's database is damaged ({damage.why}); {remedy}\n")
        sys.exit(EXIT_DAMAGED)
    except Malformed as damage:
        sys.stderr.write(f"one of the node's files is damaged: {damage}\n")
        sys.exit(EXIT_DAMAGED)
    except (OperatorError, AkshiError, OSError) as failure:
        sys.exit(str(failure))
    sys.stdout.buffer.write(result.encode())


if __name__ == "__main__":
    main()
