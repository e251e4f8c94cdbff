"""The commands `backup` and `restore`."""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError

if TYPE_CHECKING:
    from akshi_mesh.commands.backups.choosing import ChosenCopy

_FILES = Option("--files/--no-files", help="With FILE: include the files of journals.")
_SHARE_PARTS = Option(
    "--share-parts/--no-share-parts",
    help="With --automatic: let the folder's copies depend on each other, to save space.",
)


def register_root(app: click.Group) -> None:
    command(app, "backup")(backup)
    command(app, "restore")(restore)


def backup(
    session: Session,
    file: Annotated[Path | None, Argument("FILE", help="Name for a new backup file.")] = None,
    *,
    files: Annotated[bool, _FILES] = True,
    automatic: Annotated[bool, Option(help="Keep sealed copies on your other devices.")] = False,
    to: Annotated[
        Path | None, Option(metavar="FOLDER", help="With --automatic: also keep them here.")
    ] = None,
    share_parts: Annotated[bool | None, _SHARE_PARTS] = None,
    now: Annotated[bool, Option(help="Make a copy, and wait until the holders have it.")] = False,
    off: Annotated[bool, Option(help="Stop making copies.")] = False,
    list_: Annotated[
        bool, Option("--list", help="List this node's copies, and those that it holds.")
    ] = False,
    delete: Annotated[
        str | None, Option(metavar="NAME", help="Delete the copies held for this device.")
    ] = None,
    accept_missing: Annotated[
        bool, Option(help="Accept what the last backup lacks, and stop warning.")
    ] = False,
    take_over: Annotated[bool, Option(help="Revive this node after it has stood down.")] = False,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Back up the node, automatically or to an encrypted file.

    A backup has the node's key, secrets, trust entries, journals, files, tasks, agents and notes.
    The node can keep running. A backup file needs a passphrase of your choice. Automatic copies are
    sealed to your recovery code, which can also come from standard input.

    Example: akshi-node backup --automatic
    """
    from akshi_mesh.commands.backups import automatic as copies
    from akshi_mesh.commands.backups import listing, manual

    if not files and file is None:
        raise UsageError("--no-files only applies to a backup FILE")
    if to is not None and not automatic:
        raise UsageError("--to only applies to --automatic; pass both, or neither")
    if share_parts is not None and not automatic:
        raise UsageError("--share-parts and --no-share-parts only apply to --automatic")
    modes = {
        "FILE": file is not None,
        "--automatic": automatic,
        "--now": now,
        "--off": off,
        "--list": list_,
        "--delete": delete is not None,
        "--accept-missing": accept_missing,
        "--take-over": take_over,
    }
    _require_one(modes, hint="akshi-node backup --automatic")
    if file is not None:
        manual.back_up_node(session, file, with_files=files)
    elif automatic:
        copies.turn_on(session, to, yes=yes, share_parts=share_parts)
    elif now:
        copies.copy_now(session)
    elif off:
        copies.turn_off(session)
    elif delete is not None:
        listing.delete_copies(session, delete, yes=yes)
    elif accept_missing:
        copies.accept_missing(session)
    elif take_over:
        from akshi_mesh.commands.backups.take_over import take_over as revive

        revive(session)
    else:
        listing.list_copies(session)


def _require_one(choices: Mapping[str, bool], *, hint: str) -> None:
    if not any(choices.values()):
        raise UsageError(f"expected one of {', '.join(choices)}", hint=hint)
    _refuse_combination(choices)


def _refuse_combination(choices: Mapping[str, bool]) -> None:
    given = [name for name, is_given in choices.items() if is_given]
    if len(given) > 1:
        raise UsageError(f"{given[0]} cannot be combined with {given[1]}")


def restore(
    session: Session,
    file: Annotated[
        Path | None, Argument("FILE", help="A backup file, or a folder with a sealed copy.")
    ] = None,
    *,
    from_: Annotated[
        str | None,
        Option("--from", metavar="NAME", help="Use this node's copy of the device NAME."),
    ] = None,
    check: Annotated[bool, Option(help="Only verify that it opens; change nothing.")] = False,
    data_only: Annotated[
        bool, Option(help="Only add its facts, reminders and notes to this node's assistant.")
    ] = False,
    files_to: Annotated[
        Path | None, Option(metavar="FOLDER", help="Only write its notes and other folders here.")
    ] = None,
    in_place: Annotated[
        bool, Option(help="Return a backup file's folders to their old paths.")
    ] = False,
    keep_chats: Annotated[bool, Option(help="Keep messenger chats paired.")] = False,
    keep_tokens: Annotated[bool, Option(help="Do not suspend API clients' tokens.")] = False,
    keep_access: Annotated[
        bool, Option(help="Confirm that you have withdrawn no access since the backup.")
    ] = False,
    yes: Annotated[
        bool,
        Option("--yes", help="Ask nothing: the device was not stolen, and the paths are fine."),
    ] = False,
) -> None:
    """Restore a node from a backup file or a sealed copy. The original must not run again.

    --from restores another device into a second home on this machine. A copy needs the recovery
    code, which can also come from standard input. For a stolen device, use --data-only.

    Tasks that were unfinished at backup time stay paused until you resume them, because they may
    have made progress since. So are the tasks that peers sent before the restore, and one-time
    scheduled tasks that have fallen due.

    The command lists the backup's peers, tokens, secrets and permissions, and asks what you have
    withdrawn since. Without an answer or --keep-access, they are on hold until `trust confirm`.

    Example: akshi-node restore --from server
    """
    from akshi_mesh.commands.backups import manual, restoring
    from akshi_mesh.commands.backups.installing import RestoreOptions

    _check_restore_options(
        sources={"FILE": file is not None, "--from": from_ is not None},
        modes={"--check": check, "--data-only": data_only, "--files-to": files_to is not None},
        options={
            "--in-place": in_place,
            "--keep-chats": keep_chats,
            "--keep-tokens": keep_tokens,
            "--keep-access": keep_access,
        },
    )
    if check or data_only or files_to is not None:
        _open_only(session, file, from_, files_to=files_to, data_only=data_only, yes=yes)
        return
    source = _source(session, file, from_, ask_owner=False)
    choices = RestoreOptions(
        keeps_chats=keep_chats,
        keeps_tokens=keep_tokens,
        keeps_access=keep_access,
        in_place=in_place,
    )
    if isinstance(source, Path):
        manual.restore_node(session, source, choices, yes=yes)
    else:
        restoring.restore_device(
            session, source, choices, is_second_home=from_ is not None, yes=yes
        )


def _open_only(
    session: Session,
    file: Path | None,
    device: str | None,
    *,
    files_to: Path | None,
    data_only: bool,
    yes: bool,
) -> None:
    """Take data or files from a backup, or else check it, without restoring its node."""
    from akshi_mesh.commands.backups import inspecting

    if data_only:
        session.require_home()
    source = _source(session, file, device, ask_owner=data_only)
    if files_to is not None:
        is_exact = isinstance(source, Path) or (file is not None and file.resolve() == source.path)
        inspecting.extract_files(session, source, files_to, is_exact=is_exact)
    elif data_only:
        from akshi_mesh.commands.backups.data_only import add_data

        with inspecting.opened(session, source) as opened:
            add_data(session, opened, yes=yes)
    else:
        inspecting.check(session, source)


def _check_restore_options(
    *, sources: dict[str, bool], modes: dict[str, bool], options: dict[str, bool]
) -> None:
    """Require one source and at most one mode. The `options` apply only to a full restore."""
    _require_one(sources, hint="akshi-node backup --list")
    _refuse_combination(modes)
    for option, is_given in options.items():
        _refuse_combination(modes | {option: is_given})


def _source(
    session: Session, file: Path | None, device: str | None, *, ask_owner: bool
) -> ChosenCopy | Path:
    from akshi_mesh.commands.backups import choosing

    if device is not None:
        return choosing.copy_of_device(session, device, ask_owner=ask_owner)
    assert file is not None, "exactly one source was given"
    return choosing.copy_at(session, file, ask_owner=ask_owner) if file.is_dir() else file
