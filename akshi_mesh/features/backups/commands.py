"""The commands `backup` and `restore`."""

from pathlib import Path
from typing import Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError


def register_root(app: click.Group) -> None:
    command(app, "backup")(backup)
    command(app, "restore")(restore)


def backup(
    session: Session, file: Annotated[Path, Argument("FILE", help="Name for the new file.")]
) -> None:
    """Back up the node to an encrypted file.

    The backup contains keys, secrets, trust entries, journals, tasks and agents.

    The node can keep running. You choose a passphrase, which you will need to restore the backup.

    Example: akshi-node backup monday.akshi
    """
    from akshi_mesh.features.backups.backup_file import write_backup

    session.require_home()
    if file.exists():
        raise UsageError(f"{file} already exists; choose another name")
    size = write_backup(session, file)
    session.answer({"file": str(file), "size_bytes": size}, text=f"{file}: {size:,} bytes")


def restore(
    session: Session,
    file: Annotated[Path, Argument("FILE", help="A file created by `backup`.")],
    in_place: Annotated[
        bool, Option("--in-place", help="Return agents' folders to their old paths, where safe.")
    ] = False,
    keep_chats: Annotated[
        bool, Option("--keep-chats", help="Keep chats paired, if you still have the phone.")
    ] = False,
) -> None:
    """Restore a node from a backup. The original node must never run again, on any machine.

    Tasks that were unfinished at backup time stay paused until you resume them, because they may
    have made progress since. One-time scheduled tasks that have fallen due since are held too.

    Example: akshi-node restore monday.akshi
    """
    from akshi_mesh.features.backups.backup_file import read_backup
    from akshi_mesh.features.backups.installing import RestoreOptions
    from akshi_mesh.features.backups.report import report_restore

    options = RestoreOptions(keeps_chats=keep_chats, in_place=in_place)
    report_restore(session, read_backup(session.home, file, options))
    output.note("never run the old home again: peers refuse two nodes with one key")
    output.hint("akshi-node config check")
