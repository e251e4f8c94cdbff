"""Open a backup or a sealed copy without installing it, for `--check` and `--data-only`."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.backups import manual, restoring
from akshi_mesh.features.backups.choosing import ChosenCopy
from akshi_mesh.features.backups.contents import BackupContents
from akshi_mesh.process.home import Home, did_of
from identity.keys import Did
from sync.storage.database import Database


@dataclass(frozen=True, slots=True)
class OpenedBackup:
    """A backup that is unpacked in the temporary `home`. `name` refers to it in messages."""

    home: Home
    contents: BackupContents
    did: Did
    name: str


@contextmanager
def opened(session: Session, source: ChosenCopy | Path) -> Iterator[OpenedBackup]:
    """Ask for the passphrase or recovery code, and unpack `source` into a temporary folder."""
    # /tmp is often in memory, and too small for a large home.
    parent = session.home.cache_path if session.home.cache_path.is_dir() else None
    with TemporaryDirectory(dir=parent, prefix="backup-") as folder:
        home = Home(Path(folder))
        if isinstance(source, Path):
            manual.unpack_backup(source, home.path)
            name = "the backup's node"
        else:
            source.print_age()
            name = restoring.open_copy(source, restoring.ask_for_code(source), home)
        yield OpenedBackup(home, BackupContents.extract_from(home.path), did_of(home), name)


def check(session: Session, source: ChosenCopy | Path) -> None:
    """Verify that `source` opens, and raise CommandFailed if its database is corrupt."""
    with opened(session, source) as backup:
        if backup.home.database_path.exists():
            path = str(backup.home.database_path)
            with closing(Database.read_only(path, as_found=True)) as database:
                if problems := database.check():
                    why = f"it opens, but its database is damaged: {problems[0]}"
                    raise CommandFailed(why, hint="check an older one")
    made_ms = backup.contents.made_ms
    folders = [folder.path for folder in backup.contents.folders]
    text = f"ok: {backup.name} can be restored as it was at {output.when(made_ms)}"
    session.answer(
        {"ok": True, "did": str(backup.did), "made_ms": made_ms, "folders": folders},
        text=[text, *(f"with the folder {folder}" for folder in folders)],
    )
