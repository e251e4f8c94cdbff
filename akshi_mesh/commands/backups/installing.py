"""Make a node's home from an unpacked backup.

A restored node cannot fork a journal, because each run writes its own logs (docs/spec/journal.md,
section 2). Unfinished tasks may have made progress after the backup, so they stay paused until the
owner resumes them.
"""

import os
import secrets
import shlex
import shutil
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import filterfalse, product
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.node_process import ended_by_signals
from akshi_mesh.commands.backups import placing
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.backups.contents import FOLDERS, BackupContents, SavedFolder
from akshi_mesh.features.backups.damage import find_damage
from akshi_mesh.features.backups.folder_grants import repoint
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import Home, did_of
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import SCHEMA, AuditLog
from akshi_mesh.storage.hold import EVERYTHING, AccessKind, place_hold
from identity.files import flush_path, make_private_directory, move_away
from identity.log_counter import counter_path
from sandbox.audit import AuditEvent
from sync.errors import DatabaseDamaged
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from sync.tasks.schema import SCHEMA as TASKS


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """The owner's choices for a restore.

    Attributes:
        keeps_chats: Whether messenger chats stay paired, because the owner still has the phone.
        keeps_tokens: Whether API clients' tokens work without being confirmed.
        keeps_access: Whether the owner has already said that no access was withdrawn.
        in_place: Whether folders return to their old paths, instead of `restored/` in the home.
        device: The device's petname, for folders that go to `~/akshi-restored/DEVICE`.
        confirm: Called with one printable line for each folder's destination, before anything is
            written outside the staging folder. It raises to abort the restore. Without it, the
            lines of an in-place restore become notes in the result.
    """

    keeps_chats: bool = False
    keeps_tokens: bool = False
    keeps_access: bool = False
    in_place: bool = False
    device: str = "node"
    confirm: placing.ConfirmPlan | None = None


@dataclass(frozen=True, slots=True)
class RestoredFolder:
    """A folder that agents may write. Its files are at `path`, and agents use `granted_path`.

    The two differ if the files were restored into the home, from where the owner has to move them.
    """

    path: str
    granted_path: str


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of restoring a backup.

    Attributes:
        tasks_held: The number of unfinished tasks that are paused until the owner resumes them.
        without_database: The agents whose databases are missing from the backup.
        notes: Messages about anything else that the restore has paused, skipped or unpaired.
        missing: Sentences about the folders and databases that only earlier backups have.
        damage: What is corrupt in the backup, if anything.
    """

    did: str
    home: str
    made_ms: int
    tasks_held: int
    without_database: tuple[str, ...]
    notes: tuple[str, ...] = ()
    folders: tuple[RestoredFolder, ...] = ()
    missing: tuple[str, ...] = ()
    damage: str | None = None


def refuse_node(home: Home) -> None:
    """Raise Refused if `home` already contains a node."""
    if home.exists:
        raise Refused(f"{home.path} already contains a node", hint=move_away(home.path))


@contextmanager
def staging(home: Home) -> Iterator[Home]:
    """Lock the empty `home`, and yield a temporary folder in it, to unpack a backup into.

    Raises:
        Refused: `home` already contains a node.
    """
    made = home.make_lockable()
    with home.lock(), ended_by_signals():
        refuse_node(home)
        staged = home.staged_path
        shutil.rmtree(staged, ignore_errors=True)  # left over from a killed restore
        make_private_directory(staged)
        if home.path in made:  # an existing directory may be part of a git repository
            (home.path / ".gitignore").write_text("*\n")
        try:
            yield Home(staged)
        finally:
            shutil.rmtree(staged, ignore_errors=True)
    home.create()


def install(hooks: HomeHooks, home: Home, staged: Home, options: RestoreOptions) -> Restored:
    """Move the backup that was unpacked into `staged` to `home`. Call this inside `staging`.

    Raises:
        Refused: The original node is running on this machine, or a folder cannot be restored.
        UsageError: The backup is invalid.
    """
    contents = BackupContents.extract_from(staged.path)
    _refuse_running_original(staged, contents)
    in_home = staged.path / placing.IN_HOME
    if (staged.path / home.staged_path.name).exists() or (contents.folders and in_home.is_file()):
        raise UsageError("invalid backup: it has a file with a reserved name")
    # The marker reaches the home before the key does, so the node can never run without it.
    held = EVERYTHING - {AccessKind.TOKENS} if options.keeps_tokens else EVERYTHING
    place_hold(
        staged.hold_path, held, f"it was restored as it was at {human.when(contents.made_ms)}"
    )
    if options.in_place:
        contents = _without_returned_folders(home, staged, contents)
    folders, notes = _restore_folders(home, staged, contents, options)
    moves = {
        saved.path: folder.granted_path
        for saved, folder in zip(contents.folders, folders, strict=True)
    }
    notes += _repoint_grants(home, staged, contents, moves)
    damage = find_damage(staged)
    try:
        tasks_held, database_notes = _prepare_database(hooks, staged, contents, options, moves)
    except DatabaseDamaged as failure:
        # This cannot wait for the owner's repair, or old tasks and pairings would be active.
        damage = damage or f"its database is damaged: {failure.why}"
        notes.append("the database had to be repaired before it could be restored")
        findings = _repair_database(hooks, staged)
        notes += (finding.replace(str(staged.path), str(home.path)) for finding in findings)
        tasks_held, database_notes = _prepare_database(hooks, staged, contents, options, moves)
    notes += database_notes
    _move_files(staged.path, home.path)
    return Restored(
        did=str(did_of(home)),
        home=str(home.path),
        made_ms=contents.made_ms,
        tasks_held=tasks_held,
        without_database=contents.without_database,
        notes=tuple(notes),
        folders=tuple(folders),
        missing=tuple(Inventory.of(home).missing),
        damage=damage,
    )


def _refuse_running_original(staged: Home, contents: BackupContents) -> None:
    did = did_of(staged)
    old = Home(Path(contents.home))
    with suppress(PermissionError):  # the old path is in another user's directory
        if old.exists and old.is_held() and did_of(old) == did:
            raise Refused(
                f"cannot restore the backup: the original node is still running at {old.path}",
                hint=f"akshi-node stop --home {shlex.quote(contents.home)}",
            )


def _without_returned_folders(home: Home, staged: Home, contents: BackupContents) -> BackupContents:
    """If a folder's disk is back, do not point the agents to the backup's empty folder instead."""
    missing = Inventory.of(staged).missing_folders

    def has_returned(folder: SavedFolder) -> bool:
        path = Path(folder.path)
        return (
            folder.path in missing
            and os.path.isdir(path)  # noqa: PTH112 - unlike `Path.is_dir`, this never raises
            and bool(placing.why_unsafe(path, home.path) or placing.why_occupied(path))
            and not any(file.is_file() for file in (staged.path / folder.stored).rglob("*"))
        )

    return replace(contents, folders=tuple(filterfalse(has_returned, contents.folders)))


def _restore_folders(
    home: Home, staged: Home, contents: BackupContents, options: RestoreOptions
) -> tuple[list[RestoredFolder], list[str]]:
    """Put the saved folders where `options` say. Return them in order, and notes for the owner."""
    confirm = options.confirm or (lambda _lines: None)
    if options.in_place:
        plan = placing.place(contents.folders, staged.path, home.path, options.device, confirm)
        paths = [str(placement.destination) for placement in plan]
        folders = [RestoredFolder(path, path) for path in paths]
        notes = [] if options.confirm else [placement.describe() for placement in plan]
    else:
        plan = placing.place_in_home(contents.folders, staged.path, home.path, confirm)
        folders = [
            RestoredFolder(str(placement.destination), _granted_path(placement.folder, contents))
            for placement in plan
        ]
        notes = []
    shutil.rmtree(staged.path / FOLDERS, ignore_errors=True)
    return folders, notes


def _granted_path(folder: SavedFolder, contents: BackupContents) -> str:
    """Return the folder's old path. A grant of `~/PATH` is expanded for the current user."""
    for text, path in contents.spellings.items():
        if path == folder.path and text.startswith("~/"):
            return placed(text, base=Path("/"))
    return folder.path


def _repoint_grants(
    home: Home, staged: Home, contents: BackupContents, moves: Mapping[str, str]
) -> list[str]:
    """Point runtime.toml to the folders' new paths. Return a note if that is not possible."""
    if not moves or not staged.config_path.is_file():
        return []
    try:
        edit = ConfigEdit(staged.config_path)
        repoint(edit, contents.spellings, moves, home.path)
    except UsageError as failure:
        return [escape_text(f"set the folders' paths in runtime.toml yourself: {failure}")]
    staged.config_path.write_text(edit.text)
    return []


def _prepare_database(
    hooks: HomeHooks,
    staged: Home,
    contents: BackupContents,
    options: RestoreOptions,
    moves: Mapping[str, str],
) -> tuple[int, list[str]]:
    """Run the restore hooks and pause unfinished tasks. Return their number, and any notes."""
    if not staged.database_path.exists():
        return 0, []
    path = str(staged.database_path)
    with closing(Database.open(path, schemas=(*TASKS, *SCHEMA), durability="power")) as database:
        made = f"as it was at {human.when(contents.made_ms)}"
        log = AuditLog(database, draw=secrets.token_bytes, wall_ms=wall_ms)
        log.note(AuditEvent.NODE, subject=str(did_of(staged)), code="restored", detail=made)
        notes = []
        if hooks.assistant:
            notes = hooks.assistant.restore_chats(database, staged, keeps_chats=options.keeps_chats)
        if not options.keeps_tokens:
            hooks.client.suspend_tokens(database)
        for on_restore in hooks.on_restore:
            notes += on_restore(database) or ()
        with database.transaction():
            for on_folder_moved, (old, new) in product(hooks.on_folder_moved, moves.items()):
                with suppress(UnicodeEncodeError):  # only UTF-8 paths can be in the database
                    on_folder_moved(database, old, new)
        running = RunningTasks(database)
        running.hold_sent_before(wall_ms())
        tasks_held = running.hold_unfinished(f"the node was restored, {made}")
    return tasks_held, notes


def _move_files(staged: Path, home: Path) -> None:
    """Move the restored files from `staged` into `home`.

    The node's key is moved last, so that an interrupted restore does not look like a complete node.
    """
    stamp = wall_ms()
    counter_path(str(Home(home).database_path)).unlink(missing_ok=True)  # of an earlier node
    for folder, _, files in os.walk(staged):
        for name in (*files, "."):
            flush_path(Path(folder, name))
    # The home may be a directory that other programs use, so a backup cannot add hidden files.
    names = sorted(path.name for path in staged.iterdir() if not path.name.startswith("."))
    for name in sorted(names, key=lambda name: name == "security"):
        if os.path.lexists(home / name):
            (home / name).rename(home / f"{name}.before-{stamp}")
            output.note(f"renamed the existing {home / name} to {name}.before-{stamp}")
        (staged / name).rename(home / name)
        flush_path(home)


def _repair_database(hooks: HomeHooks, home: Home) -> list[str]:
    """Repair a database as `fsck --repair` does, and return the findings."""
    from akshi_mesh.features.node.fsck import repair_store
    from identity.envelope import NETWORK

    network = NETWORK
    if home.config_path.exists():  # the rest of the file may not be valid on this machine
        network = ConfigEdit(home.config_path).get(("mesh", "network"), NETWORK)
    report = repair_store(hooks, home.database_path, network=network, now_ms=wall_ms())
    return [f"{finding['what']}: {finding['why']}" for finding in report["findings"]]
