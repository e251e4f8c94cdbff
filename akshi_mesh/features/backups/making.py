"""Make the next part of this node's copy: a full backup, or a differential backup.

A subprocess (`program/packer.py`) reads and encrypts the files. The node then signs the result.
"""

import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Annotated, Final

import trio

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.backups import sealed
from akshi_mesh.features.backups.disk_space import keep_reserve
from akshi_mesh.features.backups.progress import PART_FILE, MadePart, own_folder
from akshi_mesh.features.backups.settings import CopyPermit
from akshi_mesh.process.children import kill_child
from akshi_mesh.process.home import SECRETS_KEY_FILE, did_of
from akshi_mesh.process.machine_clock import wall_ms
from identity.cbor import NULLABLE, Record
from identity.files import make_private_directory
from sync.storage.database import Database
from sync.support import RELEASE

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

PACK_TIMEOUT_S: Final = 3_600.0  # a ten-year-old home takes a minute on an idle machine
# -P keeps the current directory out of `sys.path`. -I would also hide `pip install --user`.
_PACKER: Final = (sys.executable, "-P", "-m", "akshi_mesh.program.packer")
EXIT_DAMAGED: Final = 65  # the packer's exit code for `NodeDamaged`


class NodeDamaged(CommandFailed):
    """No copy was made, because a file that the node needs is corrupt."""


@dataclass(frozen=True, slots=True)
class PackOrder(Record):
    """What the packer process has to pack.

    Attributes:
        release: The node's release. The packer refuses to run if it belongs to another one.
        config: The path of runtime.toml, if the node has one.
        folder: An empty folder for the new part, and for the index of a full part.
        base: For a differential backup, the full part that it builds on.
        pinned_ms: The time since which the file node.db is complete and cannot change. Without it,
            the packer must copy the database first.
    """

    release: str
    home: str
    config: Annotated[str | None, NULLABLE]
    permit: CopyPermit
    folder: str
    base: Annotated[MadePart | None, NULLABLE]
    pinned_ms: Annotated[int | None, NULLABLE]


@dataclass(frozen=True, slots=True)
class PackResult(Record):
    """The ID and time of the part that the packer wrote, and warnings about missing files."""

    id: bytes
    made_ms: int
    left_out: tuple[str, ...]
    is_complete: bool


async def make_part(
    node: NodeContext, permit: CopyPermit, base: MadePart | None
) -> tuple[MadePart, tuple[str, ...]]:
    """Make a differential backup against `base`, or a full backup if `base` is None.

    A failure leaves a temporary folder behind. The caller removes it with
    `CopyProgress.delete_other_parts`.

    Returns:
        The signed part, and warnings about the files that are missing from it.

    Raises:
        CommandFailed, OSError: The part could not be made.
    """
    home = node.home
    # A full part needs a copy of the database, and then the part itself.
    keep_reserve(home.path, 0 if base else 2 * home.database_path.stat().st_size)
    if did_of(home) != node.did:
        raise NodeDamaged("the node's key file is damaged or was replaced; restore the last copy")
    make_private_directory(own_folder(home))
    folder = Path(mkdtemp(dir=own_folder(home), prefix="new-"))
    with ExitStack() as stack:
        pinned_ms = None
        # A differential backup reads node.db in place, so the file must not change. A full backup
        # copies the database instead, which also checks its integrity.
        if base:
            reader = stack.enter_context(closing(node.database.reader()))
            pinned_ms = await trio.to_thread.run_sync(_pin, node.database, reader)
        order = PackOrder(
            release=RELEASE,
            home=str(home.path),
            config=node.config.source,
            permit=permit,
            folder=str(folder),
            base=base,
            pinned_ms=pinned_ms,
        )
        result = await _run_packer(order)
    part = await trio.to_thread.run_sync(_sign_and_store, node, folder, result)
    return part, result.left_out


def _sign_and_store(node: NodeContext, folder: Path, result: PackResult) -> MadePart:
    sealed.sign_part(folder / PART_FILE, result.id, node.key)
    part = MadePart(
        result.id, (folder / PART_FILE).stat().st_size, result.made_ms, result.is_complete
    )
    folder.rename(part.path_in(node.home).parent)
    return part


def _pin(database: Database, reader: Database) -> int | None:
    """Keep the database's main file from changing until `reader` is closed.

    A checkpoint never copies what an open read transaction cannot see. So if a checkpoint copies
    the whole write-ahead log during one, the main file is that transaction's snapshot.

    Returns:
        The time at which the transaction began, or None if the node was too busy for this.
    """
    pinned_ms = wall_ms()
    reader.execute("BEGIN")
    reader.rows("SELECT count(*) FROM sqlite_schema")  # the first read takes the snapshot
    if database.checkpoint():
        return pinned_ms
    reader.execute("ROLLBACK")
    return None


async def _run_packer(order: PackOrder) -> PackResult:
    with trio.move_on_after(PACK_TIMEOUT_S):
        try:
            done = await trio.run_process(
                _PACKER,
                stdin=order.encode(),
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                deliver_cancel=kill_child,
            )
        finally:
            _delete_vault_key(Path(order.folder))
        if done.returncode == 0:
            return PackResult.decode(done.stdout)
        lines = done.stderr.decode(errors="replace").splitlines()
        error = NodeDamaged if done.returncode == EXIT_DAMAGED else CommandFailed
        raise error(lines[-1] if lines else f"the packer exited with {done.returncode}")
    raise CommandFailed(f"packing took more than {PACK_TIMEOUT_S / 60:g} minutes")


def _delete_vault_key(folder: Path) -> None:
    """Delete the vault's key from the scratch folder of a packer that was killed.

    The packer writes it there if a keyring or systemd holds it. The other leftovers can wait for
    `CopyProgress.delete_other_parts`, because they may be too large to delete during a shutdown.
    """
    for path in folder.glob(f"*/{SECRETS_KEY_FILE}"):
        path.unlink(missing_ok=True)
