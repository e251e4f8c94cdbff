"""The commands `backup FILE` and `restore FILE`. The file format is in `backup_file.py`."""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups import installing
from akshi_mesh.commands.backups.backup_file import open_backup, write_backup
from akshi_mesh.commands.backups.report import (
    fail_for_loss,
    fail_if_damaged,
    loss_of_agents,
    note_gaps,
    report_restore,
)
from akshi_mesh.commands.backups.withheld import WithheldKey
from akshi_mesh.commands.confirming import review_hold
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.backups import packing, pieces
from akshi_mesh.features.backups.damage import check_security_files
from akshi_mesh.features.backups.disk_space import SPARE_BYTES
from akshi_mesh.features.backups.health import SEALED_KEY_NOTE, manual_backup_path
from akshi_mesh.features.backups.inventory import ACCEPT, unaccepted_gaps
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.presentation import human
from akshi_mesh.process.passphrase import ask_backup, ask_new
from identity.errors import Malformed
from identity.files import is_key_sealed, make_private_directory, replacing


def back_up_node(session: Session, file: Path, *, with_files: bool = True) -> None:
    """Ask for a new passphrase, and back up the session's node to `file`.

    Raises:
        CommandFailed: The backup was written, but something in it is missing or damaged.
        UsageError: `file` already exists.
    """
    session.require_home()
    if file.exists():
        raise UsageError(f"{file} already exists; choose another name")
    config = session.last_config()
    passphrase = ask_new()
    home = session.home
    # A disk that is already short of space is a reason to make a backup, not to refuse one.
    reserve_bytes = min(SPARE_BYTES, shutil.disk_usage(home.path).free // 2)
    with (
        replacing(file) as target,
        output.progress("copying the node"),
        packing.take_snapshot(
            session.home_hooks, home, config, reserve_bytes=reserve_bytes, with_files=with_files
        ) as snapshot,
    ):
        if snapshot.files and not with_files:
            count = human.plural(len(snapshot.files), "file")
            snapshot.notes.append(f"the backup was made with --no-files, and omits {count}")
        try:
            check_security_files(home)
        except Malformed as damage:
            snapshot.leave_out(f"the backup has a damaged file: {damage.why}")
        content: Iterator[pieces.BackupPiece] = (
            piece for entry in snapshot.entries for piece in pieces.pieces_of(entry)
        )
        if file.parent.stat().st_dev == home.path.stat().st_dev:
            content = snapshot.keeping_reserve(content)
        write_backup(target, content, passphrase, has_files=with_files and bool(snapshot.files))
    note_gaps(snapshot.inventory, ())
    if is_key_sealed(home.path):
        output.note(SEALED_KEY_NOTE)
    if busy := snapshot.without_database:
        raise CommandFailed(
            f"wrote {file} without the database of {', '.join(busy)}, which kept changing",
            hint=f"stop the agent during the next backup: akshi-node agents stop {busy[0]}",
        )
    # Record the time for `doctor`. The backup has succeeded even if the home's disk is failing.
    with suppress(OSError):
        make_private_directory(session.home.copies_path)
        if not snapshot.damaged:
            manual_backup_path(session.home).touch(mode=0o600)
        if not CopySettings.path_in(home).exists():  # otherwise, it describes the automatic copies
            snapshot.inventory.save(home)
    size = file.stat().st_size
    session.answer({"file": str(file), "size_bytes": size}, text=f"{file}: {size:,} bytes")
    if unaccepted_gaps(home, snapshot.inventory):
        raise CommandFailed(
            f"wrote {file}, but it is incomplete; keep your earlier backups",
            hint="akshi-node fsck" if snapshot.damaged else f"if that is intended: {ACCEPT}",
        )


def restore_node(
    session: Session, file: Path, options: installing.RestoreOptions, *, yes: bool
) -> None:
    """Ask for the passphrase of `file`, and install its node in the session's home.

    Raises:
        Refused: The home already contains a node, the original node is running on this machine, or
            the disk is too small.
        UsageError: The file is not a valid backup, or the passphrase is wrong.
        CommandFailed: The backup was unpacked, but is damaged.
    """
    installing.refuse_node(session.home)
    # The home is only created once the passphrase is known to be right.
    with open_backup(file, ask_backup) as content, installing.staging(session.home) as staged:
        with output.progress("restoring the node"):
            pieces.unpack(content, staged.path, str(file))
        was_held = staged.hold_path.exists()
        restored = installing.install(session.home_hooks, session.home, staged, options)
    report_restore(session, restored)
    output.note("never run the old home again: peers refuse two nodes with one key")
    review_hold(session, keeps_access=options.keeps_access, was_held=was_held, may_ask=not yes)
    fail_if_damaged(restored)
    fail_for_loss(restored, loss_of_agents(session, restored))
    output.hint("akshi-node config check")


def unpack_backup(file: Path, folder: Path, key: WithheldKey) -> None:
    """Ask for the passphrase, and unpack `file` into `folder`. Raises UsageError or Refused."""
    with open_backup(file, ask_backup) as content, output.progress("opening the backup"):
        pieces.unpack(key.without_secrets(content), folder, str(file))
