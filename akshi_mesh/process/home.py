"""The home directory of a node, and the lock that keeps other processes out.

$AKSHI_HOME_DIR, else $XDG_DATA_HOME/akshi, else ~/.local/share/akshi        0700
  security/     node_key.pem, trust, api.token, revocation.cbor             0700, files 0600
  run/          lock (names its holder), api.sock, config                   0700
  cache/        compiled agents
  kept-code/    the code with which agents run, and with which unfinished tasks began
  packages/     the agents that came as packages
  node.db       tasks, journals, audit
  node.kept     empty; says that there was a node.db
  node.lost     empty; says that node.db was gone, until the owner has answered
  agents/       NAME.db, the database of each agent that has one             0700, files 0600
  reserve       space for urgent writes on a full disk
  runtime.toml  the configuration, unless -c names another
  format        the version of the files that have no version number themselves
  .gitignore    excludes all of this

The lock (flock) is on run/lock and on the home directory itself, since people may delete run/.

`akshi-node stop` signals only the process that holds the lock. A process id (PID) is not enough: it
is valid only in one container (pid namespace) of one machine, and the kernel reuses it later. So
the holder writes this record:

    PID STARTED NAMESPACE BOOT WORK HOST          run/lock, one line

STARTED is the start time of the process in clock ticks since the boot. PID and STARTED together are
unique. A process is signalled only if the whole record matches.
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
from typing import TYPE_CHECKING, Literal, Self

from akshi_mesh.errors import Refused, Unreachable, UsageError
from akshi_mesh.process.disk_reserve import DiskReserve
from identity.file_format import HOME_FORMAT, check_format
from identity.files import make_private_directory, move_away

if TYPE_CHECKING:
    from identity.keys import Did

LINUX = sys.platform == "linux"
Work = Literal["node", "command"]
RECORD_BYTES_MAX = 512
_STARTED_FIELD = 19  # the index in /proc/PID/stat, counted after the name of the program
_RECORD = re.compile(r"(\d{1,10}) (\d{1,20}) (\S{1,40}) (\S{1,40}) (node|command) (\S{1,255})")
_UNKNOWN = "-"  # a value that this system does not provide

SOCKET_PATH_BYTES_MAX = 100  # sun_path holds 108 on Linux, 104 on macOS
LOCK_RETRY_S = 0.01
TOKEN_BYTES = 32
TOKEN_BYTES_MAX = 1_024
_TOKEN = re.compile(rb"[A-Za-z0-9_-]{43,}")
_PRIVATE_DIRECTORY = 0o700
_OF_ANOTHER_KIND = {errno.EISDIR, errno.ENOTDIR, errno.EEXIST, errno.ENOTEMPTY, errno.ELOOP}
DATABASE_LOST = (
    "node.db was missing or empty: the tasks, audit log, spending, denials and revocations in it"
    " are forgotten, and nothing is paid"
)
LOSS_REMEDY = "restore a backup, or go on without them: akshi-node spend resume"


@dataclass(frozen=True, slots=True)
class LockHolder:
    """One process on one machine; a later process with the same PID is another one."""

    pid: int
    started_ticks: int
    namespace: str
    boot: str
    work: Work
    host: str

    @classmethod
    def here(cls, work: Work) -> Self:
        """Return the record of this process."""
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
        return cls(
            int(pid),
            int(started),
            namespace,
            boot,
            "node" if work == "node" else "command",
            host,
        )

    def __str__(self) -> str:
        return (
            f"{self.pid} {self.started_ticks} {self.namespace} {self.boot} {self.work} {self.host}"
        )

    @property
    def elsewhere(self) -> str:
        """Return the container or machine of the process; empty if it is this one."""
        if self.boot != _line("/proc/sys/kernel/random/boot_id"):
            return f"on another machine ({self.host})"
        if self.namespace != _link("/proc/self/ns/pid"):
            return f"in another container ({self.host})"
        return ""

    @property
    def is_running(self) -> bool:
        """Return True if the process runs on this machine."""
        if self.elsewhere:
            return False
        if not LINUX:
            return _exists(self.pid)
        return _started_ticks(str(self.pid)) == self.started_ticks

    def send_signal(self, number: signal.Signals) -> bool:
        """Signal the process. Return False if it has ended or cannot be identified."""
        from sandbox.kernel import libc, processes

        if not LINUX:  # there `started_ticks` is the second by which the record was made
            is_here = self.host == self.here(self.work).host
            if not (is_here and processes.began_by(self.pid, self.started_ticks)):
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
            # While the pidfd is open, the kernel does not reuse the PID. So check the record now.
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
        return os.readlink(path)  # noqa: PTH115 - the target is a name of the kernel, not a path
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
            super().__init__(f"another process uses {path}", hint="akshi-node stop")
        elif holder.elsewhere:
            what = f"the node at {path} runs {holder.elsewhere}"
            super().__init__(
                what, hint="on that machine or in that container, run: akshi-node stop"
            )
        elif holder.work == "node":
            what = f"process {holder.pid} runs the node at {path}"
            super().__init__(what, hint="akshi-node stop")
        else:
            what = f"another command (process {holder.pid}) works on {path}; try again"
            super().__init__(what)
        self.holder = holder


@dataclass(frozen=True, slots=True)
class Home:
    """The paths in one home directory. Constructing a `Home` does not touch the disk."""

    path: Path
    runtime_dir: Path | None = None  # $XDG_RUNTIME_DIR

    @classmethod
    def find(cls, typed: Path | None, environ: Mapping[str, str]) -> Self:
        """Return the home from the option `typed`, else from the environment, else the default."""
        named = environ.get("AKSHI_HOME_DIR", "")
        data = environ.get("XDG_DATA_HOME", "")
        if typed is not None:
            path = typed
        elif named:  # in service files and containers, no shell expands a `~`
            path = _of_user(named) if named.startswith("~/") else Path(named)
        elif data.startswith("/"):
            path = Path(data) / "akshi"
        else:
            path = _of_user("~/.local/share/akshi")
        runtime = environ.get("XDG_RUNTIME_DIR", "")
        # Resolve symbolic links once, so that changing a link later does not move a running node.
        return cls(Path(os.path.realpath(path)), Path(runtime) if runtime.startswith("/") else None)

    @property
    def security(self) -> Path:
        return self.path / "security"

    @property
    def token_path(self) -> Path:
        return self.security / "api.token"

    @property
    def revocation_path(self) -> Path:
        return self.security / "revocation.cbor"

    @property
    def run_path(self) -> Path:
        return self.path / "run"

    @property
    def lock_path(self) -> Path:
        return self.run_path / "lock"

    @property
    def last_config_path(self) -> Path:
        """Return the file that names the configuration of the last `run`."""
        return self.run_path / "config"

    @property
    def crash_path(self) -> Path:
        return self.run_path / "crash.json"

    @property
    def log_path(self) -> Path:
        """Return the path of the log of a node that runs in the background."""
        return self.path / "node.log"

    @property
    def advisories_path(self) -> Path:
        return self.path / "advisories.json"

    @property
    def cache_path(self) -> Path:
        return self.path / "cache"

    @property
    def encoders_path(self) -> Path:
        """Return the folder into which `models vectors` downloads."""
        return self.path / "encoders"

    @property
    def exported_path(self) -> Path:
        """Return the file with the checkpoint of the last export of the audit log."""
        return self.cache_path / "audit-exported"

    @property
    def code_path(self) -> Path:
        """Return the folder of `KeptCode`; the owner may have agents in one named `code`."""
        return self.path / "kept-code"

    @property
    def packages_path(self) -> Path:
        return self.path / "packages"

    @property
    def sent_packages_path(self) -> Path:
        """Return the folder of what this node has deployed; no agent's name begins with a dot."""
        return self.packages_path / ".sent"

    def package_path(self, source: str) -> str:
        """Return the path of code in a form that stays right if the home is restored elsewhere."""
        path = Path(source)
        packages = self.packages_path.resolve()
        return str(path.relative_to(packages)) if path.is_relative_to(packages) else source

    def package_source(self, path: str) -> str:
        """Return the path that `package_path` was given."""
        return path and str(self.packages_path.resolve() / path)

    @property
    def database_path(self) -> Path:
        return self.path / "node.db"

    @property
    def kept_path(self) -> Path:
        return self.path / "node.kept"

    @property
    def lost_path(self) -> Path:
        return self.path / "node.lost"

    @property
    def databases_path(self) -> Path:
        return self.path / "agents"

    @property
    def workspaces_path(self) -> Path:
        return self.path / "workspaces"

    @property
    def reserve_path(self) -> Path:
        return self.path / "reserve"

    @property
    def staged_path(self) -> Path:
        """Return the directory that exists only while a backup is being restored."""
        return self.path / "restoring"

    @property
    def config_path(self) -> Path:
        return self.path / "runtime.toml"

    @property
    def format_path(self) -> Path:
        return self.path / "format"

    @property
    def socket_path(self) -> Path:
        """Return the path of the API socket: in the home, or in `runtime_dir` if it is too long."""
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
        # The name contains the identity of the directory, so two homes never share a socket.
        return self.runtime_dir / f"akshi-{self.path.stat().st_dev:x}-{self.path.stat().st_ino:x}"

    def clear_socket_path(self) -> Path:
        """Remove an old socket, and return `socket_path`. The caller holds the lock.

        Raises:
            UsageError: another kind of file lies there, which may be worth keeping.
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
        """Return True if a process accepts connections on the socket."""
        with socket.socket(socket.AF_UNIX) as trial:
            try:
                trial.connect(str(self.socket_path))
            except OSError:
                return False
        return True

    @property
    def exists(self) -> bool:
        return self.security.is_dir()

    def create(self) -> None:
        """Create the directories, readable only by their owner, and check existing ones."""
        with self.created():
            pass

    @contextmanager
    def created(self) -> Iterator[list[Path]]:
        """Do the same as `create`, and hold the lock. If the block fails, remove all new files.

        Yields:
            A list of the new paths. The block appends the files that it creates in the home.
        """
        made = self.make_lockable()
        with self.lock():  # a command that fails to lock must remove nothing
            if self.exists:  # another command was quicker, and what it made here is not ours
                made.clear()
            try:
                self._fill(made)
                self.check()
                yield made
            except BaseException:
                self._remove_created(made)
                raise

    def make_lockable(self) -> list[Path]:
        """Create the directory and `run/`, with which it can be locked; return what is new."""
        if not _is_utf8(self.path):
            raise UsageError(f"{self.path}: SQLite opens no file whose path is not utf-8")
        made: list[Path] = []
        try:
            made += make_private_directory(self.path)
            # Check the directory before any file is written to it.
            _check_private(self.path, self.path.stat())
            made += make_private_directory(self.run_path)
        except OSError as failure:
            for empty in reversed(made):  # only empty folders: files may be of another command
                with suppress(OSError):
                    empty.rmdir()
            raise _unusable(self.path, failure) from failure
        return made

    def _fill(self, made: list[Path]) -> None:
        """Create the missing files and directories of the home, and add them to `made`."""
        try:
            for path in self._directories():
                made += make_private_directory(path)
            # Keep the home out of git repositories. A directory that existed before may contain
            # other files that belong into a repository: there, ignore only the files of the node.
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
        """Raise unless the home exists, belongs to this user and is closed to others."""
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
        self.mark_database()  # before any command can create another

    @property
    def has_lost_database(self) -> bool:
        """Return True if node.db is gone or empty, or was so and the owner has not answered."""
        # A home of an earlier release has no `kept_path`, but a reserve if its node has run.
        had_one = self.kept_path.exists() or self.reserve_path.exists()
        return self.lost_path.exists() or (had_one and not self._has_database())

    def mark_database(self) -> None:
        """Record that the home has a database, or that it has lost it."""
        is_lost = self.has_lost_database
        mark = self.lost_path if is_lost else self.kept_path
        if (is_lost or self._has_database()) and not mark.exists():
            with suppress(OSError):  # then nobody can create a database here either
                mark.touch(mode=0o600)

    def _has_database(self) -> bool:
        try:
            return self.database_path.stat().st_size > 0
        except OSError as failure:  # other faults are reported by who opens it
            return not isinstance(failure, FileNotFoundError)

    def mark_format(self) -> None:
        """Give a home of the first release its format number. The caller holds the lock."""
        if not self.format_path.exists():
            with suppress(OSError):  # a node starts on a full disk, too; the next start tries again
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
        """Hold the lock: only its holder may run the node or change its files.

        Wait up to `timeout_s` for a command that holds the lock for a moment.

        Raises:
            HomeBusy: another process holds the lock.
        """
        give_up_at = time.monotonic() + timeout_s
        with ExitStack() as held:
            # Lock the directory first: it stays even if somebody deletes run/ while a node runs.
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
        """Lock run/lock, and write the holder into it. The caller has locked the home itself."""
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
            except OSError:  # the command may take a right away
                with DiskReserve(self.reserve_path).lent():
                    os.pwrite(descriptor, record, 0)
            try:
                yield
            finally:
                os.truncate(descriptor, 0)  # an empty file means that nobody holds the lock
        finally:
            # Closing releases the lock. The file stays, or another process could lock a deleted
            # file.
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
        """Store the path of the configuration that the node uses. The caller holds the lock."""
        # This file is a convenience. Important writes report a full disk.
        with suppress(OSError):
            self.last_config_path.write_bytes(os.fsencode(source or ""))

    def last_config(self) -> Path | None:
        """Return the path of the configuration of the last `run`, if it still exists."""
        try:
            path = Path(os.fsdecode(self.last_config_path.read_bytes()))
        except OSError:
            return None
        return path if path.is_absolute() and path.is_file() else None

    def is_held(self) -> bool:
        """Return True if a process holds the lock, as the record in run/lock says.

        Only for a holder in another container or on another machine, try the lock itself. Trying it
        takes the lock for a moment, in which another command would fail.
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
        """Return the last process that wrote its record into run/lock; it may have ended."""
        try:
            with self.lock_path.open("rb") as file:
                return LockHolder.parse(file.read(RECORD_BYTES_MAX))
        except OSError:
            return None


def shared_cache(environ: Mapping[str, str]) -> Path:
    """Return the directory with the compiled Python runtime, for all nodes of this user."""
    cache = environ.get("XDG_CACHE_HOME", "")
    return _of_user(cache if cache.startswith("/") else "~/.cache") / "akshi"


def _of_user(path: str) -> Path:
    """Return `path` with its `~` replaced by the home directory of this user."""
    try:
        return Path(path).expanduser()
    except RuntimeError as unknown:  # no HOME and no user name, as in some containers
        raise UsageError(
            "this user has no home directory", hint="name one: --home DIR or AKSHI_HOME_DIR"
        ) from unknown


def _is_utf8(path: Path) -> bool:
    try:
        str(path).encode()
    except UnicodeEncodeError:
        return False
    return True


def _check_private(path: Path, state: os.stat_result) -> None:
    if state.st_uid != os.geteuid():
        raise Refused(f"{path}: belongs to another user")
    if stat.S_IMODE(state.st_mode) & 0o077:
        raise Refused(
            f"{path}: other users can read it", hint=f"chmod 700 {shlex.quote(str(path))}"
        )


def _misplaced(path: Path, failure: OSError) -> UsageError:
    """Return the error for a path in the home where another kind of file may lie."""
    if failure.errno not in _OF_ANOTHER_KIND:
        return _unusable(path, failure)
    return UsageError(f"{path}: something else is in its place", hint=move_away(path))


def _unusable(path: Path, failure: OSError) -> UsageError:
    why = (failure.strerror or "unusable").lower()
    return UsageError(f"{path}: {why}", hint="choose another home: --home DIR or AKSHI_HOME_DIR")


def did_of(home: Home) -> "Did":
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
