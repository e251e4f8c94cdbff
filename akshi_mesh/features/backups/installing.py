"""Make a node's home from an unpacked backup.

A restored node cannot fork a journal, because each run writes its own logs (docs/spec/journal.md,
section 2). Unfinished tasks may have made progress after the backup, so they stay paused until the
owner resumes them.
"""

import os
import secrets
import shlex
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.context.hooks import home_hooks
from akshi_mesh.errors import Refused
from akshi_mesh.features.backups.contents import BackupContents
from akshi_mesh.process.home import Home, did_of
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import SCHEMA, AuditLog
from identity.files import flush_path, make_private_directory, move_away
from sandbox.audit import AuditEvent
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from sync.tasks.schema import SCHEMA as TASKS


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The owner's choices for a restore.

    Attributes:
        keeps_chats: Whether the owner still has the phones of the messenger chats.
        in_place: Whether folders return to their old paths, instead of `restored/` in the home.
        device: The device's petname, for folders that go to `~/akshi-restored/DEVICE`.
        confirm: Called with one printable line for each folder's destination, before anything is
            written outside the staging folder. It raises to abort the restore.
    """

    keeps_chats: bool = False
    in_place: bool = False
    device: str = ""
    confirm: Callable[[Sequence[str]], None] | None = None


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of restoring a backup.

    Attributes:
        tasks_held: The number of unfinished tasks that are paused until the owner resumes them.
        without_database: The agents whose databases are missing from the backup.
        notes: What else the restore has held, skipped or unpaired, and what to do about it.
    """

    did: str
    home: str
    made_ms: int
    tasks_held: int
    without_database: tuple[str, ...]
    notes: tuple[str, ...] = ()


def refuse_node(home: Home) -> None:
    """Raise Refused if `home` already contains a node."""
    if home.exists:
        raise Refused(f"{home.path} already contains a node", hint=move_away(home.path))


@contextmanager
def staging(home: Home) -> Iterator[Home]:
    """Lock the empty `home`, and yield a temporary folder in it, to unpack a backup into."""
    made = home.make_lockable()
    with home.lock():
        refuse_node(home)
        staged = home.staged_path
        shutil.rmtree(staged, ignore_errors=True)  # left over from a killed restore
        make_private_directory(staged)
        if home.path in made:  # an existing directory may be part of a git repository
            (staged / ".gitignore").write_text("*\n")
        try:
            yield Home(staged)
        finally:
            shutil.rmtree(staged, ignore_errors=True)
    home.create()


def install(home: Home, staged: Home, options: RestoreOptions) -> Restored:  # noqa: ARG001
    """Move the backup that was unpacked into `staged` to `home`. Call this inside `staging`.

    Raises:
        Refused: The original node is running on this machine.
        UsageError: The backup is invalid.
    """
    contents = BackupContents.take(staged.path)
    waiting, notes = _prepare_restored_state(staged, contents)
    _move_files(staged.path, home.path)
    did = str(did_of(home))
    busy = contents.without_database
    return Restored(did, str(home.path), contents.made_ms, waiting, busy, tuple(notes))


def _prepare_restored_state(staged: Home, contents: BackupContents) -> tuple[int, list[str]]:
    """Pause unfinished tasks and run the restore hooks; return the number of tasks, and the notes.

    Raises:
        Refused: The original node is running on this machine.
    """
    did = did_of(staged)
    old = Home(Path(contents.home))
    if old.exists and old.is_held() and did_of(old) == did:
        raise Refused(
            f"cannot restore the backup: the original node is still running at {old.path}",
            hint=f"akshi-node stop --home {shlex.quote(contents.home)}",
        )
    if not staged.database_path.exists():
        return 0, []
    path = str(staged.database_path)
    with closing(Database.open(path, schemas=(*TASKS, *SCHEMA), durability="power")) as database:
        made = f"as it was at {output.when(contents.made_ms)}"
        log = AuditLog(database, draw=secrets.token_bytes, wall_ms=wall_ms)
        log.note(AuditEvent.NODE, subject=str(did), code="restored", detail=made)
        notes: list[str] = []
        for on_restore in home_hooks().on_restore:
            notes += on_restore(database) or ()
        return RunningTasks(database).hold_unfinished(f"the node was restored, {made}"), notes


def _move_files(staged: Path, home: Path) -> None:
    """Move the restored files from `staged` into `home`.

    The node's key is moved last, so that an interrupted restore does not look like a complete node.
    """
    stamp = time.time_ns() // 1_000_000
    for folder, _, files in os.walk(staged):
        for name in (*files, "."):
            flush_path(Path(folder, name))
    names = sorted(path.name for path in staged.iterdir())
    for name in sorted(names, key=lambda name: name == "security"):
        if os.path.lexists(home / name):
            (home / name).rename(home / f"{name}.before-{stamp}")
            output.note(f"renamed the existing {home / name} to {name}.before-{stamp}")
        (staged / name).rename(home / name)
        flush_path(home)
