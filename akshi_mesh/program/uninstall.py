"""The `uninstall` command, which removes what a node has put on this machine."""

import shlex
import shutil
import sys
from contextlib import nullcontext, redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human
from akshi_mesh.process.home import LINUX, Home


def register(app: click.Group) -> None:
    command(app, "uninstall")(uninstall)


def uninstall(
    session: Session,
    *,
    delete_data: Annotated[
        bool, Option("--delete-data", help="Also delete the node's keys and data, permanently.")
    ] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only list what would be removed.")] = False,
    yes: Annotated[bool, Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Remove the node's service, caches and installed programs.

    A running node is stopped. Keys and data are kept unless you pass --delete-data.

    Example: akshi-node uninstall --dry-run
    """
    from akshi_mesh.program.footprint import footprint

    items = footprint(session.home, session.config_path, delete_data=delete_data)
    if session.as_json:
        output.print_json_lines(items)
    else:
        output.print_table((item.action, item.kind, item.path) for item in items)
    if delete_data:
        _warn_of_held_copies(session.home)
    if dry_run:
        return
    if session.home.exists:
        session.require_home()
    if not yes:
        _confirm(delete_data=delete_data)
    _stop(session)
    # The node may have written more files while it was still running.
    items = footprint(session.home, session.config_path, delete_data=delete_data)
    _remove(session, [Path(item.path) for item in items if item.action == "remove"])
    if session.home.exists:
        output.note("kept the node's keys and data; to delete them, add --delete-data")
    output.note(f"done; to remove the program itself, run: {_package_removal()}")


def _warn_of_held_copies(home: Home) -> None:
    from akshi_mesh.features.backups import store

    devices = store.devices_in(store.held_folder(home))
    if count := sum(1 for device in devices if store.held_copies(home, device)):
        output.note(f"this also deletes the backups of {human.plural(count, 'other device')}")
        output.hint("akshi-node backup --list")


def _confirm(*, delete_data: bool) -> None:
    if not sys.stdin.isatty():
        raise UsageError("nothing was removed: confirmation needs a terminal", hint="add --yes")
    if not delete_data:
        click.confirm("Stop the node and remove these files?", abort=True, err=True)
        return
    question = "The node's identity, secrets and data will be lost. Type 'delete' to continue"
    if click.prompt(question, default="", show_default=False, err=True) != "delete":
        raise UsageError("nothing was removed: the answer was not 'delete'")


def _stop(session: Session) -> None:
    from akshi_mesh.commands.node.commands import stop
    from akshi_mesh.commands.service import commands as service

    progress = replace(session, as_json=False)
    with redirect_stdout(sys.stderr):
        if service.unit_path(session.home).exists():
            service.remove(progress)
        if session.home.exists:
            stop(progress)


def _remove(session: Session, paths: list[Path]) -> None:
    from akshi_mesh.program.footprint import containers
    from sandbox.runtimes.native import workspace_jail

    folders = containers(session.home)
    with session.home.lock() if session.home.exists else nullcontext():
        for path in paths:
            if path.is_symlink() or not path.is_dir():
                path.unlink(missing_ok=True)
            elif LINUX:
                workspace_jail.remove(path)  # agents can leave read-only or very deep directories
            else:
                shutil.rmtree(path)
    for folder in folders:
        with suppress(OSError):  # it is missing, or holds files that are kept
            folder.rmdir()


def _package_removal() -> str:
    """Return the command that removes this package with the tool that installed it."""
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return "pipx uninstall akshi-mesh"
    if Path(sys.prefix, "uv-receipt.toml").exists():
        return "uv tool uninstall akshi-mesh"
    return f"{shlex.quote(sys.executable)} -m pip uninstall akshi-mesh"
