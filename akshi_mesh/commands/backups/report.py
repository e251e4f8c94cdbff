"""Tell the owner what a restore has brought back, and what needs their attention."""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups.choosing import ChosenCopy, point_to_better
from akshi_mesh.commands.backups.installing import Restored, RestoredFolder
from akshi_mesh.commands.backups.lost_tasks import PAUSE_NOTE
from akshi_mesh.commands.backups.opening import first_faulty
from akshi_mesh.commands.backups.placing import why_occupied, why_unsafe
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.backups.agent_databases import damaged_databases
from akshi_mesh.features.backups.health import SEALED_KEY_NOTE
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.features.inference.checks import local_routes
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import Home
from identity.files import is_key_sealed
from identity.keys import SigningKey
from sandbox.agents.databases import agents_with_database, is_lost
from sandbox.errors import JailMissing


def report_restore(session: Session, restored: Restored) -> None:
    """Print the result of a restore. `session` must belong to the restored home."""
    _report(session, restored)
    if is_key_sealed(session.home.path):
        output.note(SEALED_KEY_NOTE)
    note_gaps(Inventory.of(session.home), restored.without_database)


def note_gaps(inventory: Inventory, without_database: Sequence[str]) -> None:
    """Print what a backup lacks."""
    for note in (*inventory.notes, *inventory.left_out):
        output.note(escape_text(note))
    for agent in without_database:
        output.note(escape_text(f"the backup has no database for agent {agent}"))
    for sentence in inventory.missing:
        output.note(escape_text(f"the backup is incomplete: {sentence}"))


def point_to_good_copy(session: Session, copy: ChosenCopy, recovery: SigningKey) -> None:
    """Name the last good copy before the damaged or incomplete `copy`."""
    faulty = first_faulty(session, copy, recovery)
    point_to_better(session, replace(faulty, elsewhere=copy.elsewhere))
    if better := next(faulty.better_copies(), None):
        output.note("or take only the files of its folders, and leave the node as it is:")
        output.hint(f"akshi-node restore {shlex.quote(str(better.path))} --files-to FOLDER")


def fail_if_damaged(restored: Restored) -> None:
    """Raise CommandFailed if the restored node may not start, or has lost data."""
    if restored.damage:
        raise CommandFailed(
            f"unpacked the backup into {restored.home}, but {restored.damage}",
            hint="restore an earlier one, or keep what is intact: akshi-node fsck --repair",
        )


def damage_of_agents(session: Session, unpacked: Home) -> str | None:
    """Check the agents' databases in an unpacked backup, and say which are damaged, if any."""
    paths = sorted(unpacked.databases_path.glob("[!.]*.db"))
    if not paths:
        return None
    damaged = set(Inventory.of(unpacked).damaged)  # this includes those that had lost their WAL
    try:
        level = session.last_config().sandbox.for_workers
        damaged.update(damaged_databases(paths, unpacked.path, level))
    except (JailMissing, UsageError, OSError) as failure:
        output.note(f"the agents' databases were not checked: {failure}")
    names = ", ".join(sorted(damaged))
    return escape_text(f"the database of {names} is damaged") if damaged else None


def loss_of_agents(session: Session, restored: Restored) -> str | None:
    """Say which agents' databases are damaged or missing in the restored home of `session`."""
    inventory = Inventory.of(session.home)
    folder = session.home.databases_path
    lost = {agent for agent in agents_with_database(folder) if is_lost(folder / f"{agent}.db")}
    missing = sorted(lost.union(restored.without_database, inventory.missing_databases))
    absence = escape_text(f"the database of {', '.join(missing)} is missing") if missing else None
    return " and ".join(filter(None, (damage_of_agents(session, session.home), absence))) or None


def fail_for_loss(restored: Restored, loss: str | None) -> None:
    """Raise CommandFailed for a result of `loss_of_agents`."""
    if loss:
        raise CommandFailed(
            f"restored the node into {restored.home}, but {loss}",
            hint="the node can run; take that database from an earlier backup, or restore that one",
        )


def _report(session: Session, restored: Restored) -> None:
    session.answer(
        restored,
        text=(restored.did, f"home {restored.home}, as it was at {human.when(restored.made_ms)}"),
    )
    if restored.tasks_held:
        output.note(
            f"paused {human.plural(restored.tasks_held, 'task')} that may have continued after "
            "the backup; a resumed task asks for approval before it changes anything outside"
        )
    output.note(PAUSE_NOTE)
    for note in restored.notes:
        output.note(note)
    for folder in restored.folders:
        if folder.path != folder.granted_path:
            _explain_move(folder, Path(restored.home))
    output.note("secrets and budgets are as they were at the backup")
    try:
        config = session.last_config()
    except UsageError as failure:  # such as a model directory that this machine lacks
        output.note(f"the node cannot start until you correct its configuration: {failure}")
        return
    if routes := local_routes(config):
        output.note(
            f"these models were served by the old machine itself: {', '.join(routes)}; on another "
            "machine, install their servers or change their routes, and run: akshi-node doctor"
        )


def _explain_move(folder: RestoredFolder, home: Path) -> None:
    """Explain how to move a folder out of the home, where agents cannot use it."""
    target = Path(folder.granted_path)
    where = escape_text(f"agents use {target}, and the backup's files are in {folder.path}")
    if why_unsafe(target, home) or why_occupied(target):
        output.note(f"{where}; copy any that you need")
    else:
        output.note(f"{where}; to put them back:")
        quoted = shlex.quote(str(target))
        output.hint(f"mkdir -p {quoted} && cp -Rp {shlex.quote(f'{folder.path}/.')} {quoted}")
