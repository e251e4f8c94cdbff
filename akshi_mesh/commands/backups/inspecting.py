"""Open a backup or a sealed copy without installing it, to check it or to take data from it."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups import manual, opening, placing, report
from akshi_mesh.commands.backups.choosing import ChosenCopy
from akshi_mesh.commands.backups.unsealing import open_files
from akshi_mesh.commands.backups.withheld import WithheldKey
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.backups.contents import FOLDERS, BackupContents
from akshi_mesh.features.backups.damage import find_damage
from akshi_mesh.features.backups.health import SEALED_KEY_NOTE
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import Home
from identity.files import make_private_directory
from identity.keys import Did, SigningKey


@dataclass(frozen=True, slots=True)
class OpenedBackup:
    """A backup that is unpacked in the temporary `home`. `name` refers to it in messages."""

    home: Home
    contents: BackupContents
    did: Did
    name: str
    needs_passphrase: bool = False
    recovery: SigningKey | None = None  # the key that opened it, if it is a sealed copy


@contextmanager
def opened(
    session: Session, source: ChosenCopy | Path, recovery: SigningKey | None = None
) -> Iterator[OpenedBackup]:
    """Ask for the passphrase or recovery code, and unpack all but the secrets of `source`."""
    key = WithheldKey()
    with opening.temporary_home(session) as home:
        if isinstance(source, Path):
            manual.unpack_backup(source, home.path, key)
            name = "the backup's node"
        else:
            if recovery is None:
                source.print_age()
                recovery = opening.ask_for_code(source)
            name = opening.open_copy(source, recovery, home, key)
            output.note(f"it is a copy of {name}, {Did(source.device)}")
        contents = BackupContents.extract_from(home.path)
        did, needs_passphrase = key.identify()
        report.note_gaps(Inventory.of(home), contents.without_database)
        yield OpenedBackup(home, contents, did, name, needs_passphrase, recovery)


def check(session: Session, source: ChosenCopy | Path) -> None:
    """Verify that `source` opens, and say what it lacks. Raise CommandFailed if it is damaged."""
    with opened(session, source) as backup:
        damage = find_damage(backup.home) or report.damage_of_agents(session, backup.home)
        inventory = Inventory.of(backup.home)
        files_missing = 0
        if isinstance(source, ChosenCopy) and backup.recovery:
            files_missing = open_files(source.path, backup.recovery, backup.home, writes=False)
    is_complete = not inventory.missing and not backup.contents.without_database
    if isinstance(source, ChosenCopy) and backup.recovery and (damage or not is_complete):
        report.point_to_good_copy(session, source, backup.recovery)
    if damage:
        raise CommandFailed(f"it opens, but {damage}", hint="check an older one")
    if backup.needs_passphrase:
        output.note(SEALED_KEY_NOTE)
    made_ms = backup.contents.made_ms
    folders = [folder.path for folder in backup.contents.folders]
    text = f"{backup.name} can be restored as it was at {human.when(made_ms)}"
    is_complete = is_complete and not files_missing
    text = f"ok: {text}" if is_complete else f"incomplete: only part of {text}"
    session.answer(
        {
            "ok": True,
            "did": str(backup.did),
            "made_ms": made_ms,
            "folders": folders,
            "is_complete": is_complete,
            "files_missing": files_missing,
            "left_out": [*inventory.missing, *inventory.left_out],
            "needs_passphrase": backup.needs_passphrase,
        },
        text=[text, *(f"with the folder {folder}" for folder in folders)],
    )


def extract_files(
    session: Session, source: ChosenCopy | Path, target: Path, *, is_exact: bool
) -> None:
    """Write the saved folders of `source` into the new or empty folder `target`.

    Unless `is_exact`, the last complete copy takes the place of one that lacks a folder.
    """
    target = target.resolve()
    if why := placing.why_occupied(target):
        raise UsageError(f"cannot write to {target}, {why}", hint="name a new folder")
    with opened(session, source) as backup:
        better = None
        may_go_back = not is_exact and Inventory.of(backup.home).missing_folders
        if isinstance(source, ChosenCopy) and backup.recovery and may_go_back:
            faulty = opening.first_faulty(session, source, backup.recovery)
            better = next(faulty.better_copies(), None)
        if better is None:
            _write_folders(session, backup, target)
            return
    output.note(f"using the last complete copy instead, made at {human.when(better.made_ms)}")
    with opened(session, better, backup.recovery) as complete:
        _write_folders(session, complete, target)


def _write_folders(session: Session, backup: OpenedBackup, target: Path) -> None:
    made_ms = backup.contents.made_ms
    if not any(path.is_file() for path in (backup.home.path / FOLDERS).rglob("*")):
        hint = "pass the path of another copy, from: akshi-node backup --list --json"
        raise CommandFailed(
            f"the backup of {human.when(made_ms)} has no files in folders", hint=hint
        )
    make_private_directory(target)
    written = []
    lines = []
    for folder in backup.contents.folders:
        path = placing.copy_into(folder, backup.home.path, target)
        written.append({"path": str(path), "granted_path": folder.path})
        lines.append(f"{path} has the files of {folder.path}, as of {human.when(made_ms)}")
    session.answer({"made_ms": made_ms, "folders": written}, text=list(map(escape_text, lines)))
    output.note("no node was changed; copy the files that you need back into the agents' folders")
