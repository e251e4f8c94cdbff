"""A node's home directory, and the lock that gives one process exclusive access to it.

$AKSHI_HOME_DIR, $XDG_DATA_HOME/akshi or ~/.local/share/akshi (mode 0700) contains:

  security/     node_key.pem, trust, api.token, revocation.cbor             0700, files 0600
  run/          lock, api.sock, config, crash.json                          0700
  cache/        compiled agents
  kept-code/    agent code, including the versions that unfinished tasks started with
  kept-sources/ the same for Python agents in tier 2, with their locks
  packages/     agents installed from packages
  pinned-skills/ copies of the skills that were added to agents
  copies/       sealed copies of this node, and of the owner's other devices
  entry-files/  the files of journal entries and records
  node.db       tasks, journals and the audit log
  node.kept     marker: node.db has existed
  node.lost     marker: node.db went missing, and the owner has not acknowledged it
  node.hold     marker: the access that waits for the owner's confirmation (storage/hold.py)
  agents/       NAME.db for each agent that has a database                  0700, files 0600
  reserve       space for urgent writes on a full disk
  runtime.toml  the configuration, unless -c selects another file
  format        the format version of files that do not carry their own
  .gitignore    excludes all of this

Both run/lock and the home directory itself are locked with flock, because users may delete run/.

`akshi-node stop` must only signal the lock holder. A pid does not identify it, because pids are
reused and only valid in one pid namespace. So the holder writes this line to run/lock:

    PID STARTED NAMESPACE BOOT WORK HOST

STARTED is the process's start time in clock ticks since boot, which is unique together with PID. A
process is signaled only if it matches the record.
"""

import errno
import fcntl
import os
import re
import secrets
import shlex
import shutil
import signal
import socket
import stat
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Self, cast

from akshi_mesh.errors import Refused, Unreachable, UsageError
from akshi_mesh.process.disk_reserve import DiskReserve
from identity.file_format import HOME_FORMAT, check_format
from identity.files import NODE_KEY, make_private_directory, move_away
from sandbox.formats.hints import run_on

if TYPE_CHECKING:
    from identity.keys import Did

SECRETS_KEY_FILE = "secrets.key"  # in security/, unless a keyring or systemd holds the key
LINUX = sys.platform == "linux"
Work = Literal["node", "command"]
RECORD_BYTES_MAX = 512
_STARTED_FIELD = 19  # index in /proc/PID/stat, counted after the program name
_RECORD = re.compile(r"(\d{1,10}) (\d{1,20}) (\S{1,40}) (\S{1,40}) (node|command) (\S{1,255})")
_UNKNOWN = "-"  # a value that this system does not provide

SOCKET_PATH_BYTES_MAX = 100  # sun_path holds 108 on Linux, 104 on macOS
LOCK_RETRY_S = 0.01
TOKEN_BYTES = 32
TOKEN_BYTES_MAX = 1_024
_TOKEN = re.compile(rb"[A-Za-z0-9_-]{43,}")
_PRIVATE_DIRECTORY = 0o700
_WRONG_FILE_TYPE = {errno.EISDIR, errno.ENOTDIR, errno.EEXIST, errno.ENOTEMPTY, errno.ELOOP}
DATABASE_LOST = (
    "node.db was missing or empty: its tasks, audit log, spending records, denials and "
    "revocations are lost, so payments are halted"
)
LOSS_REMEDY = "restore a backup, or accept the loss: akshi-node spend resume"


@dataclass(frozen=True, slots=True)
class LockHolder:
    """Identifies the process that holds a home's lock, even across machines and pid reuse."""

    pid: int
    started_ticks: int
    namespace: str
    boot: str
    work: Work
    host: str

    @classmethod
    def here(cls, work: Work) -> Self:
        """Describe the current process as a lock holder. `work` is what it holds the lock for."""
        return cls(
            os.getpid(),
            (_started_ticks("self") or 0) if LINUX else int(time.time()) + 1,
            _link("/proc/self/ns/pid"),
            _line("/proc/sys/kernel/random/boot_id"),
            work,
            "".join(os.uname().nodename.split())[:64] or _UNKNOWN,
        )

    @classmethod
    def parse(cls, record: bytes) -> Self | None:
        """Parse `record`; return None if it is malformed."""
        found = _RECORD.fullmatch(record.decode("utf-8", "replace").removesuffix("\n"))
        if found is None:
            return None
        pid, started, namespace, boot, work, host = found.groups()
        return cls(int(pid), int(started), namespace, boot, cast(Work, work), host)

    def __str__(self) -> str:
        return (
            f"{self.pid} {self.started_ticks} {self.namespace} {self.boot} {self.work} {self.host}"
        )

    @property
    def boot_or_host(self) -> str:
        """The kernel's boot ID, or the host name on a system that has no boot ID."""
        return self.host if self.boot == _UNKNOWN else self.boot

    @property
    def elsewhere(self) -> str:
        """Describe the other machine or container that the process is in, or "" if it is local."""
        if self.boot != _line("/proc/sys/kernel/random/boot_id"):
            return f"on another machine ({self.host})"
        if self.namespace != _link("/proc/self/ns/pid"):
            return f"in another container ({self.host})"
        return ""

    @property
    def is_running(self) -> bool:
        """Whether the process is still running on this machine."""
        if self.elsewhere:
            return False
        if not LINUX:
            return _exists(self.pid)
        return _started_ticks(str(self.pid)) == self.started_ticks

    def send_signal(self, number: signal.Signals) -> bool:
        """Signal the process. Return False if it has ended or cannot be identified."""
        from sandbox.kernel import libc, processes

        if not LINUX:  # without /proc, `started_ticks` is the Unix time of the record, rounded up
            is_here = self.host == self.here(self.work).host
            if not (is_here and processes.started_before(self.pid, self.started_ticks)):
                return False
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:
                return False
            return True
        try:
            descriptor = libc.pidfd_open(self.pid)
        except ProcessLookupError:
            return False
        try:
            # The pidfd keeps referring to the same process, so checking the record after opening it
            # rules out a race with pid reuse.
            if not self.is_running:
                return False
            libc.pidfd_send_signal(descriptor, number)
        except ProcessLookupError:
            return False
        finally:
            os.close(descriptor)
        return True


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def _started_ticks(process: str) -> int | None:
    """Return the start time of a process; None if it has ended or /proc hides it."""
    try:
        stat = Path(f"/proc/{process}/stat").read_bytes()
    except OSError:
        return None
    # The program name is in parentheses, and may itself contain spaces and parentheses.
    fields = stat[stat.rfind(b")") + 2 :].split()
    return None if fields[0] in (b"Z", b"X") else int(fields[_STARTED_FIELD])


def _link(path: str) -> str:
    try:
        return os.readlink(path)  # noqa: PTH115  # the target is a kernel identifier, not a path
    except OSError:
        return _UNKNOWN


def _line(path: str) -> str:
    try:
        return Path(path).read_text(encoding="ascii").strip()
    except OSError:
        return _UNKNOWN


class HomeBusy(Unreachable):
    """Another process holds the lock of this home; `holder` describes it, if known."""

    def __init__(self, path: Path, holder: LockHolder | None) -> None:
        if holder is None:
            super().__init__(f"another process is using {path}", hint="akshi-node stop")
        elif holder.elsewhere:
            what = f"the node at {path} is running {holder.elsewhere}"
            super().__init__(
                what, hint=f"{run_on('that machine or in that container')} akshi-node stop"
            )
        elif holder.work == "node":
            what = f"process {holder.pid} is already running the node at {path}"
            super().__init__(what, hint="akshi-node stop")
        else:
            what = f"another command (process {holder.pid}) is using {path}; try again"
            super().__init__(what)
        self.holder = holder


@dataclass(frozen=True, slots=True)
class _InHome:
    """A read-only attribute of `Home`, whose value is the path `relative` inside that home."""

    relative: str

    def __get__(self, home: Home, _owner: type) -> Path:
        return home.path / self.relative


@dataclass(frozen=True, slots=True)
class Home:
    """A node's home directory, which holds its keys, configuration and data.

    This class provides its paths and its lock. Constructing an instance performs no I/O.
    """

    path: Path
    runtime_dir: Path | None = None  # $XDG_RUNTIME_DIR

    security = _InHome("security")
    token_path = _InHome("security/api.token")
    revocation_path = _InHome("security/revocation.cbor")
    generations_path = _InHome("security/generations.cbor")

    run_path = _InHome("run")
    lock_path = _InHome("run/lock")
    last_config_path = _InHome("run/config")  # names the configuration file of the last `run`
    crash_path = _InHome("run/crash.json")
    upgrade_notes_path = _InHome("run/upgrade.txt")  # what the upgrade of the home changed
    hang_path = _InHome("run/hang.txt")

    cache_path = _InHome("cache")
    exported_path = _InHome("cache/audit-exported")  # the audit log's checkpoint at the last export
    code_path = _InHome("kept-code")  # not `code`, because the owner may have such a directory
    sources_path = _InHome("kept-sources")
    packages_path = _InHome("packages")
    # Packages that this node deployed to other nodes. No agent's name starts with a dot.
    sent_packages_path = _InHome("packages/.sent")
    skills_path = _InHome("pinned-skills")
    encoders_path = _InHome("encoders")  # embedding models, downloaded by `models vectors`

    database_path = _InHome("node.db")
    kept_path = _InHome("node.kept")
    lost_path = _InHome("node.lost")
    hold_path = _InHome("node.hold")
    databases_path = _InHome("agents")
    workspaces_path = _InHome("workspaces")
    channels_path = _InHome("channels")  # the accounts of Delta Chat channels
    files_path = _InHome("entry-files")
    copies_path = _InHome("copies")

    config_path = _InHome("runtime.toml")
    format_path = _InHome("format")
    log_path = _InHome("node.log")  # only a detached node logs to a file
    advisories_path = _InHome("advisories.json")
    reserve_path = _InHome("reserve")
    staged_path = _InHome("restoring")  # holds an unpacked backup, only during a restore

    @classmethod
    def find(cls, typed: Path | None, environ: Mapping[str, str]) -> Self:
        """Locate the node's home directory.

        The first of these is used: `typed` (the `--home` option), $AKSHI_HOME_DIR,
        $XDG_DATA_HOME/akshi, or ~/.local/share/akshi.
        """
        named = environ.get("AKSHI_HOME_DIR", "")
        data = environ.get("XDG_DATA_HOME", "")
        if typed is not None:
            path = typed
        elif named:  # in service files and containers, no shell expands a `~`
            path = _expand_user(named) if named.startswith("~/") else Path(named)
        elif data.startswith("/"):
            path = Path(data) / "akshi"
        else:
            path = _expand_user("~/.local/share/akshi")
        runtime = environ.get("XDG_RUNTIME_DIR", "")
        # Resolve symbolic links once, so that changing a link later does not move a running node.
        return cls(Path(os.path.realpath(path)), Path(runtime) if runtime.startswith("/") else None)

    def package_path(self, source: str) -> str:
        """Return `source` relative to the packages directory, or unchanged if it is outside of it.

        A relative path stays valid if the node's home is moved.
        """
        path = Path(source)
        packages = self.packages_path.resolve()
        return str(path.relative_to(packages)) if path.is_relative_to(packages) else source

    def is_in_packages(self, path: str) -> bool:
        return Path(path).resolve().is_relative_to(self.packages_path.resolve())

    def package_source(self, path: str) -> str:
        """Resolve a path relative to the packages directory. An empty string stays empty."""
        return path and str(self.packages_path.resolve() / path)

    @property
    def environments_path(self) -> Path:
        """The folder for the code and libraries of Python agents in tier 2. It may be a link.

        It is beside the home, so a service and a shell find the same one, whatever their variables.
        It is hidden, so it never becomes part of an agent's source or of a backup.
        """
        return self.path.parent / f".{self.path.name}-environments"

    @property
    def socket_path(self) -> Path:
        """The path of the API's Unix socket.

        It is inside the home, unless that would exceed the length limit for socket paths. In that
        case it is in `runtime_dir`.
        """
        path = self.run_path / "api.sock"
        if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
            return path
        if self.runtime_dir is None:
            raise UsageError(
                f"{path}: longer than {SOCKET_PATH_BYTES_MAX} bytes, too long for a socket",
                hint="set XDG_RUNTIME_DIR, or AKSHI_HOME_DIR to a shorter path",
            )
        try:
            _check_private(self.runtime_dir, self.runtime_dir.stat())
        except OSError as failure:
            raise _unusable(self.runtime_dir, failure) from failure
        # Name the socket after the home's device and inode, so that two homes never share one.
        return self.runtime_dir / f"akshi-{self.path.stat().st_dev:x}-{self.path.stat().st_ino:x}"

    def clear_socket_path(self) -> Path:
        """Remove any stale socket, and return `socket_path`. The caller must hold the lock.

        Raises:
            UsageError: The path could not be cleared, for example if it is a non-empty directory.
        """
        path = self.socket_path
        try:
            if path.is_dir() and not path.is_symlink():
                path.rmdir()  # Docker creates a directory when it mounts a file that does not exist
            else:
                path.unlink(missing_ok=True)
        except OSError as failure:
            raise _misplaced(path, failure) from failure
        return path

    @property
    def is_served(self) -> bool:
        """Return whether a process is accepting connections on this home's API socket."""
        with socket.socket(socket.AF_UNIX) as trial:
            try:
                trial.connect(str(self.socket_path))
            except OSError:
                return False
        return True

    @property
    def exists(self) -> bool:
        """Whether the home was created. Raises UsageError if that cannot be determined."""
        # `Path.is_dir` would also return false for another user's home, whose node may be running.
        try:
            return stat.S_ISDIR(self.security.stat().st_mode)
        except OSError as failure:
            if failure.errno == errno.ENOENT or failure.errno in _WRONG_FILE_TYPE:
                return False
            raise _unusable(self.path, failure) from failure

    def create(self) -> None:
        """Create the directories, readable only by their owner, and check existing ones."""
        with self.created():
            pass

    @contextmanager
    def created(self) -> Iterator[list[Path]]:
        """Create the home and hold its lock. If the block raises, remove everything that is new.

        Yields:
            The list of new paths, to which the block appends the files that it creates.
        """
        made = self.make_lockable()
        with self.lock():  # a command that fails to lock must remove nothing
            if self.exists:  # another command won the race, so never remove its files
                made.clear()
            try:
                self._fill(made)
                self.check()
                yield made
            except BaseException:
                self._remove_created(made)
                raise

    def make_lockable(self) -> list[Path]:
        """Create just the directories that the home's lock needs: the home itself and `run/`.

        Return those that did not exist before.
        """
        if not _is_utf8(self.path):
            raise UsageError(f"{self.path}: the path is not utf-8, which SQLite requires")
        made: list[Path] = []
        try:
            made += make_private_directory(self.path)
            # Check the directory before any file is written to it.
            _check_private(self.path, self.path.stat())
            made += make_private_directory(self.run_path)
        except OSError as failure:
            for empty in reversed(made):  # only if empty: another command may have added files
                with suppress(OSError):
                    empty.rmdir()
            raise _unusable(self.path, failure) from failure
        return made

    def _fill(self, made: list[Path]) -> None:
        """Create the missing files and directories of the home, and add them to `made`."""
        try:
            for path in self._directories():
                made += make_private_directory(path)
            # Keep the home out of git repositories. An existing directory may contain tracked
            # files, so in that case ignore only the subdirectories that the node created.
            ours = [self.path] if self.path in made else list(made)
            texts = {directory / ".gitignore": "*\n" for directory in ours}
            for file, text in {**texts, self.format_path: f"{HOME_FORMAT}\n"}.items():
                if not file.exists():
                    made.append(file)
                    file.write_text(text)
        except OSError as failure:
            raise _unusable(self.path, failure) from failure

    def _remove_created(self, made: Sequence[Path]) -> None:
        for path in reversed(made):
            with suppress(OSError):  # the first error matters more
                if not path.is_dir():
                    path.unlink(missing_ok=True)
                elif path.is_relative_to(self.path):
                    shutil.rmtree(path)
                else:
                    path.rmdir()  # removes a directory above the home only if it is empty

    def check(self) -> None:
        """Raise unless the home exists, belongs to this user and is inaccessible to other users."""
        if not self.exists:
            raise UsageError(f"no node at {self.path}", hint="akshi-node init")
        self._refuse_newer()
        for path in self._directories():
            try:
                path.mkdir(mode=_PRIVATE_DIRECTORY, exist_ok=True)
                state = path.stat()
            except OSError as failure:
                raise _misplaced(path, failure) from failure
            _check_private(path, state)
        self.mark_database()  # record a loss before any command creates a new database

    @property
    def has_lost_database(self) -> bool:
        """Whether the node's database was lost, and the owner has not acknowledged that yet.

        The database counts as lost if node.db once existed and was later found missing or empty.
        """
        # Older releases wrote no marker, but the reserve file shows that their node has run.
        had_one = self.kept_path.exists() or self.reserve_path.exists()
        return self.lost_path.exists() or (had_one and not self._has_database())

    def mark_database(self) -> None:
        """Create a marker file that records whether the database, node.db, exists or was lost.

        If node.db is missing at a later start, the markers distinguish data loss from a new node
        that never had a database.
        """
        is_lost = self.has_lost_database
        mark = self.lost_path if is_lost else self.kept_path
        with suppress(OSError):  # if this fails, creating a database will fail too
            if (is_lost or self._has_database()) and not mark.exists():
                mark.touch(mode=0o600)
            elif is_lost and not self._has_database():
                os.truncate(mark, 0)  # another loss needs a hold of its own; see storage/losses.py

    def _has_database(self) -> bool:
        try:
            return self.database_path.stat().st_size > 0
        except OSError as failure:  # other errors are reported when the database is opened
            return not isinstance(failure, FileNotFoundError)

    def mark_format(self) -> None:
        """Write the file that holds the home directory's format version, if it is missing.

        Release 0.1 did not create it. The caller must hold the home's lock.
        """
        if not self.format_path.exists():
            with suppress(OSError):  # a full disk must not prevent startup; the next start retries
                self.format_path.write_text(f"{HOME_FORMAT}\n")

    def _refuse_newer(self) -> None:
        """Raise `NewerFormat` if a later release wrote the home."""
        try:
            text = self.format_path.read_text(encoding="ascii", errors="replace").strip()
        except FileNotFoundError:  # the first release wrote no version number
            return
        except OSError as failure:
            raise _misplaced(self.format_path, failure) from failure
        if text.isdecimal():
            check_format(str(self.path), int(text[:18]), newest=HOME_FORMAT)

    def _directories(self) -> tuple[Path, ...]:
        return (self.path, self.security, self.run_path, self.cache_path)

    def api_token(self) -> str:
        """Return the token that clients of the API must send; only the owner can read it.

        The token is created once per home, and again if its file is damaged.
        """
        from identity.errors import FileExists, FileMissing, Malformed
        from identity.files import read_private, write_private

        is_there = True
        try:
            kept = read_private(self.token_path, bytes_max=TOKEN_BYTES_MAX).strip()
            if _TOKEN.fullmatch(kept):
                return kept.decode("ascii")
        except FileMissing:
            is_there = False
        except Malformed:  # the file is too long
            pass
        token = secrets.token_urlsafe(TOKEN_BYTES)
        try:
            write_private(self.token_path, token.encode() + b"\n", replace=is_there)
        except FileExists:  # another command has just created the token
            return self.api_token()
        return token

    @contextmanager
    def lock(self, work: Work = "command", *, timeout_s: float = 0.0) -> Iterator[None]:
        """Hold the home's lock, which is required to run the node or change its files.

        Raises:
            HomeBusy: Another process still holds the lock after `timeout_s`.
        """
        give_up_at = time.monotonic() + timeout_s
        with ExitStack() as held:
            # Lock the directory first, because that lock survives the deletion of run/.
            try:
                descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            except OSError as failure:
                raise _unusable(self.path, failure) from failure
            held.callback(os.close, descriptor)
            self._flock(descriptor, give_up_at)
            held.enter_context(self.record(work, give_up_at=give_up_at))
            yield

    @contextmanager
    def record(self, work: Work, *, give_up_at: float = 0.0) -> Iterator[None]:
        """Lock the file run/lock during the block, and write this process's identity into it.

        `work` is what the lock is held for. The home directory itself must already be locked.
        """
        descriptor = self._open_lock()
        if descriptor is None:
            yield
            return
        try:
            self._flock(descriptor, give_up_at)
            os.truncate(descriptor, 0)
            record = f"{LockHolder.here(work)}\n".encode()
            try:
                os.pwrite(descriptor, record, 0)
            except OSError:  # revoking a permission must work even on a full disk
                with DiskReserve(self.reserve_path).lent():
                    os.pwrite(descriptor, record, 0)
            try:
                yield
            finally:
                os.truncate(descriptor, 0)  # an empty file means that the lock is free
        finally:
            # Closing releases the lock. Never delete the file: another process could end up locking
            # the deleted inode.
            os.close(descriptor)

    def _open_lock(self) -> int | None:
        """Open run/lock; return None on a read-only disk, where no node can run."""
        try:
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
            return os.open(self.lock_path, flags, 0o600)
        except OSError as failure:
            if failure.errno == errno.EROFS:
                return None
            raise _misplaced(self.lock_path, failure) from failure

    def _flock(self, descriptor: int, give_up_at: float) -> None:
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as held:
                if time.monotonic() >= give_up_at:
                    raise HomeBusy(self.path, self.lock_holder()) from held
                time.sleep(LOCK_RETRY_S)
            except OSError as failure:
                # NFS cannot lock directories; the lock on run/lock is enough there.
                if failure.errno == errno.EBADF:
                    return
                raise _unusable(self.path, failure) from failure
            else:
                return

    def remember_config(self, source: str | None) -> None:
        """Record which configuration file the node uses. The caller must hold the lock."""
        # This file is a convenience. Important writes report a full disk.
        with suppress(OSError):
            self.last_config_path.write_bytes(os.fsencode(source or ""))

    def last_config(self) -> Path | None:
        """Return the configuration file that the last `run` used, if it still exists."""
        try:
            path = Path(os.fsdecode(self.last_config_path.read_bytes()))
        except OSError:
            return None
        # A copy of a home, as for trying an upgrade, must not edit the original's file.
        original = Home(path.parent)
        if path == original.config_path and self._is_copy_of(original):
            path = self.config_path.absolute()
        return path if path.is_absolute() and path.is_file() else None

    def _is_copy_of(self, other: Home) -> bool:
        """Return whether `other` is another directory with the same node key."""
        ours, theirs = self.security / NODE_KEY, other.security / NODE_KEY
        try:
            return not self.path.samefile(other.path) and ours.read_bytes() == theirs.read_bytes()
        except OSError:
            return False

    def is_held(self) -> bool:
        """Return whether any process holds this home's lock.

        Normally this checks whether the process recorded in run/lock is still running. If that
        process is in another container or on another machine, this tries to acquire the lock
        instead. That is a last resort, because holding the lock even briefly can make another
        command fail.
        """
        holder = self.lock_holder()
        if holder is None or not holder.elsewhere:
            return holder is not None and holder.is_running
        try:
            with self.lock():
                return False  # the record is from an earlier boot or an ended container
        except HomeBusy:
            return True

    def lock_holder(self) -> LockHolder | None:
        """Return the process recorded in run/lock, which may have exited since."""
        try:
            with self.lock_path.open("rb") as file:
                return LockHolder.parse(file.read(RECORD_BYTES_MAX))
        except OSError:
            return None


def shared_cache(environ: Mapping[str, str]) -> Path:
    """Return the cache directory that all of this user's nodes share, for the Python runtime."""
    cache = environ.get("XDG_CACHE_HOME", "")
    return _expand_user(cache if cache.startswith("/") else "~/.cache") / "akshi"


def _expand_user(path: str) -> Path:
    try:
        return Path(path).expanduser()
    except RuntimeError as unknown:  # no HOME and no user name, as in some containers
        raise UsageError(
            "this user has no home directory",
            hint="set the node's home with --home DIR or AKSHI_HOME_DIR",
        ) from unknown


def _is_utf8(path: Path) -> bool:
    try:
        str(path).encode()
    except UnicodeEncodeError:
        return False
    return True


def _check_private(path: Path, state: os.stat_result) -> None:
    if state.st_uid != os.geteuid():
        raise Refused(
            f"{path}: belongs to another user; the node only uses directories that you own"
        )
    if stat.S_IMODE(state.st_mode) & 0o077:
        raise Refused(
            f"{path}: other users can read it", hint=f"chmod 700 {shlex.quote(str(path))}"
        )


def _misplaced(path: Path, failure: OSError) -> UsageError:
    """Convert `failure` to a `UsageError`, with a specific hint if the file has the wrong type."""
    if failure.errno not in _WRONG_FILE_TYPE:
        return _unusable(path, failure)
    return UsageError(f"{path}: exists, but is the wrong type of file", hint=move_away(path))


def _unusable(path: Path, failure: OSError) -> UsageError:
    why = (failure.strerror or "unusable").lower()
    return UsageError(f"{path}: {why}", hint="choose another home: --home DIR or AKSHI_HOME_DIR")


def did_of(home: Home) -> Did:
    """Return the DID of the node in `home`, without asking for a passphrase."""
    from identity import envelope
    from identity.errors import PassphraseNeeded
    from identity.files import load_node_key, load_revocation
    from identity.keys import Did

    try:
        return load_node_key(home.path).did
    except PassphraseNeeded:
        # The revocation is signed with the key, and can be read without a passphrase.
        return Did(envelope.peek(load_revocation(home.path)).author)
