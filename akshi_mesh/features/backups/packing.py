"""List the files that a backup of a running node contains, in a consistent state.

A backup has the home without its machine-specific lock, API token and cache, the agents' code,
and the folders that agents may write.
"""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.backups import folders
from akshi_mesh.features.backups.agent_databases import damaged_databases
from akshi_mesh.features.backups.contents import FOLDERS_MAX, BackupContents, SavedFolder
from akshi_mesh.features.backups.disk_space import keep_reserve
from akshi_mesh.features.backups.folder_grants import relative_grants
from akshi_mesh.features.backups.inventory import DATABASE_PREFIX, FOLDER_PREFIX, next_items
from akshi_mesh.features.backups.pieces import BackupEntry
from akshi_mesh.features.backups.snapshot import HomeSnapshot, MovingEntry
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from identity.log_counter import read_counter, write_counter
from sandbox.errors import InvalidAgent, JailMissing
from sync.storage.database import Database
from sync.tasks.running import has_unfinished_tasks

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from sandbox.agent_spec import AgentSpec

PROGRAMS: Final = "programs"  # directory for agents that live outside runtime.toml's directory
STALE_S: Final = 86_400.0  # age at which the leftovers of a killed backup are deleted
_ENCODER_KEY: Final = ("embeddings", "model_path")


@contextmanager
def take_snapshot(
    hooks: HomeHooks,
    home: Home,
    config: Config,
    *,
    copies_databases: bool = True,
    scratch_in: Path | None = None,
    reserve_bytes: int = 0,
    with_files: bool = True,
    checked_ms: int = 0,
) -> Iterator[HomeSnapshot]:
    """Yield the files of a backup.

    Without `copies_databases`, the databases are listed where they are, which spares the disk. The
    caller must then make sure that they do not change until it has read them. Temporary files go
    to `scratch_in`, or else to the home's cache, and leave `reserve_bytes` free there. Without
    `with_files`, the files of journal entries are only listed in `HomeSnapshot.files`. Agents'
    databases are checked for damage, unless they were sound at `checked_ms` and have not changed.
    """
    for old in home.cache_path.glob("backup-*"):
        if time.time() - old.stat().st_mtime > STALE_S:
            shutil.rmtree(old, ignore_errors=True)
    with TemporaryDirectory(dir=scratch_in or home.cache_path, prefix="backup-") as folder:
        snapshot = HomeSnapshot(Path(folder), wall_ms(), copies_databases, reserve_bytes)
        _add_databases(hooks, home, snapshot)
        _check_agent_databases(config, snapshot, checked_ms)
        _record_databases(home, config, snapshot)
        _list_entry_files(hooks, home, snapshot)
        if with_files:
            _add_entry_files(home, snapshot)
        spellings = _add_config(home, config, snapshot)
        for path in _packages(home, config):
            snapshot.add(path, str(path.relative_to(home.path)))
        _add_security(hooks, home, snapshot)
        for path in (
            home.format_path,
            home.advisories_path,
            home.hold_path,
            home.lost_path,
            home.encoders_path,
            home.skills_path,
        ):
            snapshot.add(path, path.name)
        if any(home.workspaces_path.glob("[!.]*/*")):
            snapshot.notes.append("workspaces are not backed up; save any patches that you need")
        _add_deltachat_accounts(home, snapshot)
        saved = _add_folders(home, config, snapshot)
        snapshot.items = next_items(home, snapshot.found, snapshot.made_ms)
        without_database = tuple(snapshot.without_database)
        contents = BackupContents(
            str(home.path), snapshot.made_ms, without_database, saved, spellings
        )
        metadata_path = contents.write(snapshot.scratch)
        snapshot.add(metadata_path, metadata_path.name)
        snapshot.add_inventory()
        yield snapshot


def _item_name(folder: SavedFolder) -> str:
    return FOLDER_PREFIX + folder.path


def _record_databases(home: Home, config: Config, snapshot: HomeSnapshot) -> None:
    """Record which of the databases that the node may have are in the backup."""
    has_own = home.database_path.exists() and not home.has_lost_database
    snapshot.found["the node's database"] = [home.database_path.name] if has_own else []
    added = {entry.name for entry in snapshot.entries}
    for agent in config.agents:
        name = f"agents/{agent.name}.db"
        snapshot.found[DATABASE_PREFIX + agent.name] = [name] if name in added else []


def _list_entry_files(hooks: HomeHooks, home: Home, snapshot: HomeSnapshot) -> None:
    path = (snapshot.scratch if snapshot.copies_databases else home.path) / home.database_path.name
    if path.exists():
        with closing(Database.read_only(str(path))) as database:
            snapshot.files = hooks.files.to_back_up(home, database)


def _add_entry_files(home: Home, snapshot: HomeSnapshot) -> None:
    folder = home.files_path
    for file in snapshot.files:
        name = f"{folder.name}/{file.name}"
        earlier = folder / file.earlier
        entry = MovingEntry(name, folder / file.name, earlier=earlier, warn=snapshot.leave_out)
        snapshot.entries.append(entry)


def _add_security(hooks: HomeHooks, home: Home, snapshot: HomeSnapshot) -> None:
    """Add `security/` without the API token, and with secrets that another machine can open."""
    # A warning about missing secrets is exempt from the limit of `leave_out`.
    portable = hooks.secrets.write_portable(home, snapshot.scratch, snapshot.left_out.append)
    for path in sorted(home.security.iterdir()):
        if path != home.token_path and path.name not in portable:
            snapshot.add(path, f"security/{path.name}")
    for name in portable:
        snapshot.add(snapshot.scratch / name, f"security/{name}")


def _add_folders(home: Home, config: Config, snapshot: HomeSnapshot) -> tuple[SavedFolder, ...]:
    """Add the folders that agents may write. A folder inside another is saved as part of that."""
    saved: list[SavedFolder] = []
    for path in folders.writable_folders(config):
        folder = SavedFolder.of(str(path))
        outer = next((other.path for other in saved if path.is_relative_to(other.path)), None)
        warning = f"the backup leaves out {path}"
        snapshot.found[_item_name(folder)] = []
        if not os.path.isdir(path):  # noqa: PTH112 - unlike `Path.is_dir`, this never raises
            snapshot.leave_out(f"{warning}: it is missing, or is not a folder")
        elif path.resolve().is_relative_to(home.path.resolve()):
            snapshot.leave_out(f"{warning}: it is in the node's home")
        elif outer is not None:  # already added, unless the listing of `outer` has skipped it
            if path.is_symlink() or _is_skipped_below(Path(outer), path):
                snapshot.leave_out(f"{warning}: it is a link or a hidden folder in {outer}")
        elif not folder.is_valid or len(saved) == FOLDERS_MAX:
            snapshot.leave_out(
                f"{warning}: a backup has up to {FOLDERS_MAX} folders, and never the root directory"
            )
        else:
            listing = folders.list_folder(path, home.path)
            snapshot.found[_item_name(folder)] = snapshot.add_limited(path, folder.stored, listing)
            _name_skipped(path, listing, snapshot)
            saved.append(folder)
        if outer is not None:  # it may be on a disk of its own
            files = folders.list_folder(path, home.path).files
            snapshot.found[_item_name(folder)] = [file.path for file in files]
    return tuple(saved)


def _name_skipped(folder: Path, listing: folders.FolderListing, snapshot: HomeSnapshot) -> None:
    """Warn about skipped files that may be notes. The others, such as `.git`, only get a note."""
    text = f"{folder}: hidden files, links and caches are not backed up"
    if listing.skipped_notes:
        snapshot.leave_out(f"{text}: {folders.examples(listing.skipped_notes)}")
    if others := sorted(set(listing.skipped) - set(listing.skipped_notes)):
        snapshot.notes.append(f"{text}: {folders.examples(others)}")


def _is_skipped_below(folder: Path, path: Path) -> bool:
    """Return whether backups skip one of the names that lead from `folder` to `path`."""
    return any(map(folders.is_skipped, path.relative_to(folder).parts))


def _add_deltachat_accounts(home: Home, snapshot: HomeSnapshot) -> None:
    """Add the directory of each Delta Chat process, which is untrusted and may be running."""
    for folder in sorted(home.channels_path.glob("*/accounts")):
        name = str(folder.parent.relative_to(home.path))
        listing = folders.list_folder(folder.parent, home.path)
        # The account matters more than its attachments, so the size limit does not apply to it.
        paths = {file: PurePosixPath(*file.parts) for file in listing.files}
        databases = [file for file, path in paths.items() if path.match("accounts/*/dc.db")]
        listing.files = [
            file
            for file, path in paths.items()
            if path.match("accounts/accounts.toml") or path.match("accounts/*/dc.db-blobs/*")
        ]
        snapshot.add_limited(folder.parent, name, listing)
        if not databases:
            continue
        path = paths[databases[0]]  # each process has one account
        database = BackupEntry(f"{name}/{path}", folder.parent, path.parts)
        try:
            is_added = snapshot.add_database(database)
        except PermissionError:  # the process controls the permissions of its files
            is_added = False
        snapshot.found[DATABASE_PREFIX + name] = [path.name] if is_added else []
        if not is_added:
            snapshot.leave_out(f"the backup leaves out {folder}: its database kept changing")


def _add_databases(hooks: HomeHooks, home: Home, snapshot: HomeSnapshot) -> None:
    """Add the databases of the node and its agents, and the code of unfinished tasks."""
    # Copy the node's database before the agents' databases. A task that finishes in between is
    # then paused after a restore. In the opposite order, it would count as finished although its
    # changes were missing from the agent's database.
    copy = snapshot.scratch / home.database_path.name
    if home.database_path.exists():
        with closing(Database.read_only(str(home.database_path))) as database:
            code = _code_of_tasks(home, database)
            if snapshot.copies_databases:
                pages = database.value("PRAGMA page_count")
                size_bytes = pages * database.value("PRAGMA page_size")
                keep_reserve(snapshot.scratch, size_bytes, snapshot.reserve_bytes)
                database.back_up(copy)
        for path in code:
            snapshot.add(path, str(path.relative_to(home.path)))
    _add_agent_databases(home, snapshot)
    if copy.exists():
        _catch_up(hooks, home, copy)
    snapshot.add(copy if snapshot.copies_databases else home.database_path, copy.name)


def _add_agent_databases(home: Home, snapshot: HomeSnapshot) -> None:
    # A `.kept` marker records that an agent has a database. List the markers first, because one
    # that is created later would have no database in the backup.
    markers = sorted(home.databases_path.glob("*.kept"))
    for path in sorted(home.databases_path.glob("[!.]*.db")):
        database = BackupEntry(f"agents/{path.name}", path)
        counter = read_counter(str(path))  # first, since a running agent raises it
        if not snapshot.add_database(database):
            snapshot.without_database.append(path.stem)
        write_counter(str(snapshot.scratch / database.name), counter)  # for the check of a copy
    for marker in markers:
        # A marker without its database would be reported as data loss.
        if marker.stem not in snapshot.without_database:
            snapshot.add(marker, f"agents/{marker.name}")


def _check_agent_databases(config: Config, snapshot: HomeSnapshot, checked_ms: int) -> None:
    def has_changed(entry: BackupEntry) -> bool:
        log = entry.sibling("-wal").path
        if not log.exists() and read_counter(str(entry.path)):
            return True
        files = [path for path in (entry.path, log) if path.exists()]
        return any(folders.may_be_newer(path.stat().st_ctime_ns, checked_ms) for path in files)

    paths = [
        entry.path
        for entry in snapshot.entries
        if entry.name.startswith("agents/") and entry.name.endswith(".db") and has_changed(entry)
    ]
    try:
        snapshot.damaged = damaged_databases(
            paths, snapshot.scratch, config.sandbox.for_workers, snapshot.reserve_bytes
        )
    except JailMissing as missing:
        snapshot.notes.append(f"the agents' databases were not checked: {missing}")


def _catch_up(hooks: HomeHooks, home: Home, copy: Path) -> None:
    """Run the `on_backup` hooks, which update `copy`, the backup's copy of the node's database.

    The hooks bring over state that has changed in the live database since the copy was made.
    """
    with (
        closing(Database.read_only(str(home.database_path))) as database,
        closing(Database.open(str(copy), schemas=())) as copied,
    ):
        for on_backup in hooks.on_backup:
            on_backup(database, copied)


def _code_of_tasks(home: Home, database: Database) -> list[Path]:
    """Return the files of agent code stored for resuming tasks, or [] if all tasks have finished.

    They take 10 MB or more, so a backup only includes them when they may be needed.
    """
    if not has_unfinished_tasks(database):
        return []
    return sorted((*home.code_path.glob("*"), *home.sources_path.glob("*")))


def _packages(home: Home, config: Config) -> list[Path]:
    """Return the agent package files to back up.

    These are the packages that this node deployed to others, and those of its configured agents.
    The JSON metadata in every agent's package directory is included too, even for removed agents.
    """
    directories = (
        home.sent_packages_path,
        *(home.packages_path / agent.name for agent in config.agents),
    )
    found = {path for directory in directories for path in directory.glob("*")}
    return sorted(found.union(home.packages_path.glob("*/*.json")))


def _add_config(home: Home, config: Config, snapshot: HomeSnapshot) -> dict[str, str]:
    """Add runtime.toml and the agents' files. Return `BackupContents.spellings`."""
    if not config.source:
        return {}
    edit = ConfigEdit(Path(config.source))
    _add_agents(home, config, snapshot, edit)
    encoder = Path(edit.get(_ENCODER_KEY, ""))
    if encoder.is_relative_to(home.encoders_path):  # the restored home may have another path
        edit.set(_ENCODER_KEY, str(encoder.relative_to(home.path)))
    copy = snapshot.scratch / home.config_path.name
    copy.write_text(edit.text)
    snapshot.add(copy, copy.name)
    return relative_grants(edit)


def _add_agents(home: Home, config: Config, snapshot: HomeSnapshot, edit: ConfigEdit) -> None:
    """Add each agent's code, and make `edit` point to where a restore will put it.

    A restore puts runtime.toml into the home. Code in the directory of runtime.toml keeps its
    relative path, unless backups skip a name in that path. A deployed package stays a package, and
    all other code moves to `PROGRAMS`.
    """
    config_folder = edit.path.parent.resolve()
    files: list[tuple[str, Path]] = []
    for spec in config.agents:
        if spec.ships_with_node:
            continue
        path = Path(spec.path)
        package_path = home.package_path(spec.path)
        visible_name = f"_{path.name}" if folders.is_skipped(path.name) else path.name
        program_name = f"{PROGRAMS}/{spec.name}/{visible_name}"
        if not path.exists():
            snapshot.leave_out(f"agent {spec.name}: {path} does not exist, or is inaccessible")
        elif spec.command:  # native agents cannot run inside a home, so keep the original path
            edit.set((*edit.agent(spec.name), "source"), str(path))
            files += _code_files(spec, program_name)
            snapshot.notes.append(
                f"agent {spec.name}: only its sources are backed up; back up {path} separately"
            )
        elif package_path.startswith(f"{spec.name}/"):  # `_packages` lists its files
            _set_code_path(edit, spec, f"{home.packages_path.name}/{package_path}")
        elif config_folder in path.parents and not _is_skipped_below(config_folder, path):
            files += _code_files(spec, str(path.relative_to(config_folder)))
        else:
            _set_code_path(edit, spec, program_name)
            files += _code_files(spec, program_name)
    added: set[str] = set()  # agents may share code or libraries
    for name, path in files:
        if name not in added:
            snapshot.add(path, name)
            added.add(name)


def _set_code_path(edit: ConfigEdit, spec: AgentSpec, path: str) -> None:
    edit.set((*edit.agent(spec.name), "source" if spec.source else "wasm_path"), path)


def _code_files(spec: AgentSpec, name: str) -> Iterator[tuple[str, Path]]:
    """Yield the stored name and path of an agent's code, and of the libraries beside a script."""
    from sandbox.runtimes.python.project import PROJECT_FILES
    from sandbox.runtimes.python.source import LIBRARIES, project_files

    if spec.uses_runner:
        with suppress(InvalidAgent, OSError):  # an agent that cannot start is saved whole
            yield from _runner_files(spec, PurePosixPath(name))
            return
    path = Path(spec.path)
    yield name, path
    shared: list[Path] = []
    with suppress(InvalidAgent, OSError):
        shared += (file for file, _ in project_files(path) if spec.is_own_python)
    if shared:
        marks = (path.with_name(mark) for mark in PROJECT_FILES)
        for file in (*shared, *filter(Path.is_file, marks)):
            yield str(PurePosixPath(name).parent / file.relative_to(path.parent)), file
    libraries = path.parent / LIBRARIES
    if spec.source and path.is_file() and libraries.is_dir() and not libraries.is_symlink():
        yield str(PurePosixPath(name).with_name(LIBRARIES)), libraries


def _runner_files(spec: AgentSpec, name: PurePosixPath) -> list[tuple[str, Path]]:
    """Return the stored name and path of a tier 2 agent's source, requirements and lock.

    A restore can move the source. A granted folder that moved along would become part of it.
    """
    from akshi_mesh.authoring.environments.lock import lock_path
    from akshi_mesh.authoring.environments.source import source_files

    path = Path(spec.path)
    lock = lock_path(path)
    if path.is_dir():
        files = source_files(spec) | {lock.name: lock}
    else:
        beside = source_files(spec) | {path.name: path, lock.name: lock}
        files = {}
        for old, file in beside.items():
            is_companion = old.startswith(f"{path.stem}.")
            files[old.replace(path.stem, name.stem, 1) if is_companion else old] = file
        name = name.parent
    files |= {file: lock.with_name(file) for file in ("requirements.txt", "pyproject.toml")}
    return [
        (str(name / relative), file)
        for relative, file in files.items()
        if not file.is_symlink() or file in (path, lock)
    ]
