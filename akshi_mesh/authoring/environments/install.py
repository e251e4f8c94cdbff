"""Install a lock into a virtual environment, without running any library's code.

pip runs on the node's own interpreter and only unpacks wheels. The environment's interpreter must
never run outside the jail, because it executes the libraries' `.pth` files.
"""

import errno
import fcntl
import hashlib
import os
import re
import shutil
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Final

from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from akshi_mesh.authoring.confined_pip import PIP_S_MAX, pip_command
from akshi_mesh.authoring.environments.layout import (
    VENV_SCHEME,
    base_interpreter,
    create_prefix,
    finish_environment,
)
from akshi_mesh.authoring.environments.lock import (
    LOCK_SUFFIX,
    PYTHON_VERSION,
    InvalidLock,
    Lock,
    LockedLibrary,
)
from akshi_mesh.authoring.environments.space import (
    CHARGE,
    LIMIT_PIP,
    LibrariesTooLarge,
    LibraryQuota,
    require_room,
)
from akshi_mesh.authoring.environments.survey import (
    IndexListing,
    failure_note,
    require_access,
    survey,
)
from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    NoWheel,
    PipIndex,
    index_environment,
    pip_indexes,
    restricting,
    without_urls,
)
from akshi_mesh.authoring.sources import LibrarySource, named_indexes
from akshi_mesh.errors import CommandFailed, OperatorError, UsageError
from akshi_mesh.process.installer import POLL_S, follow_installer, make_world_readable
from identity.files import flush_path, replacing

STAMP: Final = "installed.lock"  # written last; contains the lock
# pip treats a failing index like an empty one, and logs the difference only at debug level.
_LOG_INDEX_FAILURES: Final = """\
import logging
logging.getLogger("pip._internal.index.collector").setLevel(logging.DEBUG)
logging.getLogger("pip._internal.index.collector").addHandler(logging.StreamHandler())
"""
_INDEX_FAILURE: Final = re.compile(
    r"Could not fetch URL \S{1,2000} (?!404)|HTTP error (?!404)|Max retries exceeded"
    r"|error: (?:incomplete-download|connection-|ssl-|proxy-)|Read timed out|Connection broken"
)
_DENIED: Final = re.compile(r"Could not fetch URL (\S{1,2000})/([\w.-]{1,200})/: 401 ")
_OUTSIDE: Final = re.compile(r"^\.\./\.\./[^.,\n][^,\n]{0,4000}(?=,sha256=)", re.M)
_WRONG_HASH: Final = "DO NOT MATCH THE HASHES"
_ATTEMPTS_MAX: Final = 8  # each one downloads again, and a peer can choose the lock
_MENTIONED: Final = re.compile(r"(?:the requirement|Collecting|\n   ) ([\w.-]{1,200})==")
_AVAILABLE: Final = re.compile(r"\(from versions: (\d[^()]{0,20000})\)")


def environment_key(lock: Lock) -> str:
    """Return a folder name that depends on the lock, the platform and the base interpreter."""
    abi = sysconfig.get_config_var("SOABI")  # so a patch release of Python keeps its environments
    facts = (lock.digest, sysconfig.get_platform(), abi, str(base_interpreter()))
    return hashlib.sha256(repr(facts).encode()).hexdigest()[:32]


def is_installed(folder: Path) -> bool:
    return (folder / STAMP).is_file() and not _lacks_files(folder)


def _lacks_files(folder: Path) -> bool:
    """Return whether `pip --target` has left out commands or data files, as it did for 0.10.

    It records those as `../../PATH`. In a virtual environment, such a path is an existing file in
    `lib/`.
    """
    for record in folder.glob("lib/*/site-packages/*.dist-info/RECORD"):
        with suppress(OSError):
            for path in _OUTSIDE.findall(record.read_text(errors="replace")):
                if not os.path.lexists(record.parents[1] / path):
                    return True
    return False


def install(
    lock: Lock,
    folder: Path,
    on_progress: Callable[[str], object] = lambda _: None,
    check_cancelled: Callable[[], object] = lambda: None,
    quota: LibraryQuota | None = None,
    *,
    sources: Sequence[LibrarySource] = (),
    wheels: Sequence[Path] = (),
) -> None:
    """Create the environment `folder` atomically and durably, unless it is installed already.

    This blocks. `on_progress` gets one line for each step, and `check_cancelled` is called several
    times a second. Either can raise to cancel. The work happens in the sibling `.NAME.partial`,
    which is locked with `flock` while in use, and remains only after a kill.

    A library in `sources` is requested only from its own index. A lock has no sources, so a node
    that has only the lock asks all of its indexes, and the hashes keep a namesake out. No
    index is asked for a library that is among the agent's own `wheels`.

    Raises:
        NoWheel: A library does not support this Python or platform, or is not in the index.
        IndexUnreachable: A later attempt may succeed.
        UsageError: A wheel is invalid or has the wrong hash, or the libraries exceed `quota`.
        CommandFailed: The folder could not be written, or pip timed out.
    """
    if is_installed(folder):
        return
    libraries = libraries_here(lock)
    partial = folder.absolute().with_name(f".{folder.name}.partial")
    try:
        with _workspace(partial, check_cancelled) as work:
            if is_installed(folder):
                return
            new = work / "environment"
            create_prefix(new)
            if libraries:
                with _limited(folder.parent, quota) as bytes_max:
                    _unpack(
                        libraries,
                        new,
                        work,
                        on_progress,
                        check_cancelled,
                        bytes_max=bytes_max,
                        sources=sources,
                        wheels=wheels,
                    )
            finish_environment(new, reserved=(STAMP, CHARGE))
            if libraries and quota:
                quota.charge(new, folder.parent)
            _seal(new, lock, check_cancelled)
            with suppress(FileNotFoundError):
                folder.rename(work / "damaged")
            new.rename(folder)
            flush_path(folder.parent)
    except OSError as failure:
        why = f"could not install the libraries: {failure.strerror}"
        hint = f"make sure that {folder.parent} is writable and has free space, then try again"
        raise CommandFailed(why, hint=hint) from failure


def _seal(new: Path, lock: Lock, check_cancelled: Callable[[], object]) -> None:
    """Flush a complete environment, and then mark it as installed."""
    make_world_readable(new)
    for path in new.rglob("*"):
        check_cancelled()
        if not path.is_symlink():
            flush_path(path)
    with replacing(new / STAMP) as stamp:
        os.fchmod(stamp.fileno(), 0o644)
        stamp.write(str(lock).encode())


def libraries_here(lock: Lock) -> list[LockedLibrary]:
    """Return the libraries that this machine needs. Raises NoWheel or InvalidLock."""
    if PYTHON_VERSION not in SpecifierSet(lock.python):
        raise NoWheel(
            f"the libraries are locked for Python {lock.python}, but this is {PYTHON_VERSION}",
            hint=f"allow it in `requires-python` and delete the {LOCK_SUFFIX} file, or "
            "install the node with a matching Python",
        )
    try:
        return [lib for lib in lock.libraries if not lib.marker or Marker(lib.marker).evaluate()]
    except (ValueError, KeyError, RecursionError) as failure:
        raise InvalidLock(f"the lock has an invalid marker: {failure}") from failure


@contextmanager
def _workspace(partial: Path, check_cancelled: Callable[[], object]) -> Iterator[Path]:
    """Wait for exclusive use of `partial`, and yield an empty directory inside it."""
    while True:
        check_cancelled()
        partial.mkdir(mode=0o700, parents=True, exist_ok=True)
        with ExitStack() as cleanup:
            is_ours = False
            with suppress(BlockingIOError, FileNotFoundError):
                descriptor = os.open(partial, os.O_RDONLY)
                cleanup.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # The previous holder deletes the directory before it releases the lock.
                is_ours = os.path.samestat(os.fstat(descriptor), partial.stat())
            if is_ours:
                cleanup.callback(shutil.rmtree, partial, ignore_errors=True)
                for abandoned in partial.iterdir():
                    shutil.rmtree(abandoned, ignore_errors=True)
                # The name is unique, because the pip of a killed process may still be writing.
                yield Path(tempfile.mkdtemp(dir=partial))
                return
        time.sleep(POLL_S)


@contextmanager
def _limited(environments: Path, quota: LibraryQuota | None) -> Iterator[int]:
    """Yield the bytes that pip may unpack, and report which limit it has exceeded."""
    room_bytes = require_room(environments)
    bytes_max = min(room_bytes, quota.left_bytes(environments)) if quota else room_bytes
    try:
        yield bytes_max
    except OSError as failure:
        if failure.errno != errno.EFBIG:
            raise
        if quota and bytes_max < room_bytes:
            raise LibrariesTooLarge(quota.bytes_max) from failure
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from failure


def _unpack(
    libraries: list[LockedLibrary],
    prefix: Path,
    work: Path,
    on_progress: Callable[[str], object],
    check_cancelled: Callable[[], object],
    *,
    bytes_max: int,
    sources: Sequence[LibrarySource],
    wheels: Sequence[Path],
) -> None:
    """Install `libraries` from the indexes that have their locked wheels.

    If an index lists no hashes, pip cannot tell its wheel from a namesake with the same version,
    and gives up after downloading the wrong one. Then each index that has this version is tried.
    """
    environment = index_environment()
    indexes = pip_indexes(environment)
    named = named_indexes(sources, indexes)
    # In the agent's folder, pip would also read HTML files, and fetch what they link to.
    (links := work / "wheels").mkdir()
    for wheel in wheels:
        (links / wheel.name).symlink_to(wheel.absolute())
        own = canonicalize_name(wheel.name.partition("-")[0])
        named[own] = PipIndex(links.as_uri(), is_flat=True)
    chosen = dict(named)
    untried: dict[str, list[PipIndex]] = {}
    listings: dict[str, list[IndexListing]] = {}
    for _ in range(_ATTEMPTS_MAX):
        variables = environment | restricting(chosen)
        errors = _run_pip(
            libraries,
            prefix,
            work,
            on_progress,
            check_cancelled,
            bytes_max=bytes_max,
            environment=variables,
        )
        if errors is None:
            return
        last = _MENTIONED.findall(errors)[-1:]  # the library that failed
        failed = [library for library in libraries if library.name in last]
        if not failed or not (_WRONG_HASH in errors or _AVAILABLE.search(errors)):
            raise _explain(errors, failed or libraries, is_listed=False)
        name = failed[0].name
        if name not in listings:
            searched = [named[name]] if name in named else indexes
            listings[name] = survey(
                ((name, index) for index in searched), environment, check_cancelled
            )
        holders = [found.index for found in listings[name] if failed[0].version in found.versions]
        remaining = untried.setdefault(name, holders.copy() if len(holders) > 1 else [])
        if _WRONG_HASH not in errors or not remaining:
            break
        chosen[name] = remaining.pop()
    require_access(listings[name])  # the right wheel may be on that index
    raise _explain(errors or "", failed, is_listed=bool(holders))


def _run_pip(
    libraries: list[LockedLibrary],
    prefix: Path,
    work: Path,
    on_progress: Callable[[str], object],
    check_cancelled: Callable[[], object],
    *,
    bytes_max: int,
    environment: Mapping[str, str],
) -> str | None:
    """Run pip once, and return its output if it fails."""
    pending = list(libraries)  # pip fetches them in order
    denied: dict[str, set[str]] = {}  # the libraries that each index has refused to list

    def on_line(line: str) -> None:
        if line.startswith(("Collecting ", "Processing ")) and pending:
            library = pending.pop(0)
            count = f"{len(libraries) - len(pending)} of {len(libraries)}"
            on_progress(f"fetching {library.name} {library.version} ({count})")
        elif line.startswith("Installing collected"):
            on_progress("unpacking and compiling the libraries")
        elif denial := _DENIED.search(line):
            denied.setdefault(str(PipIndex(denial[1])), set()).add(denial[2])

    def check() -> None:
        check_cancelled()
        require_room(work)  # downloads, bytecode and other programs also fill the disk

    scratch = work / "pip"
    scratch.mkdir(exist_ok=True)
    (scratch / "pins").write_text("\n".join(str(replace(lib, marker="")) for lib in libraries))
    options = ("--require-hashes", "--no-deps", "--compile", "--progress-bar=off", "-r", "pins")
    prelude = VENV_SCHEME + _LOG_INDEX_FAILURES + LIMIT_PIP.format(bytes_max=bytes_max)
    argv = pip_command("install", into=prefix, prelude=prelude)
    errors = follow_installer(
        "pip",
        [
            *argv,
            *options,
            "--ignore-installed",
            "--no-warn-script-location",
            "--prefix",
            str(prefix),
        ],
        folder=scratch,
        environment=environment,
        on_line=on_line,
        check_cancelled=check,
        timeout_s=PIP_S_MAX,
    )
    if errors is None:
        for index, names in denied.items():
            on_progress(failure_note(index, HTTPStatus.UNAUTHORIZED, names))
        return None
    for code in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
        if f"[Errno {code}]" in errors:
            raise OSError(code, os.strerror(code))
    return errors


def _explain(errors: str, failed: list[LockedLibrary], *, is_listed: bool) -> OperatorError:
    """Translate pip's output. `is_listed` says that an index has files of the failed version."""
    named = ", ".join(f"{library.name} {library.version}" for library in failed)
    if _WRONG_HASH in errors:
        return UsageError(
            f"the wheel of {named} has a hash that is not in the lock",
            hint="if the library is private, this wheel may be a namesake, so add its own index to "
            f"pip's settings; otherwise, if you trust the index, delete the {LOCK_SUFFIX} file, "
            "update any hashes in the project's own files, and add the agent again",
        )
    if _INDEX_FAILURE.search(errors):
        return IndexUnreachable(named, errors)
    if "No matching distribution" in errors or "requires a different Python" in errors:
        hint = (
            "check that `pip config list` has the library's index, which may be a private index; "
            "if no such wheel exists, build one, set "
            f"PIP_FIND_LINKS to its folder, and delete the {LOCK_SUFFIX} file"
        )
        # If no index has the locked version at all, the other versions may be a namesake's.
        if is_listed and (available := _AVAILABLE.search(errors)):
            hint = f"require {failed[0].name}=={available[1].split()[-1]}, which has a wheel"
        machine = f"Python {PYTHON_VERSION} on {sysconfig.get_platform()}"
        return NoWheel(f"the package index has no wheel of {named} for {machine}", hint=hint)
    if "Traceback (most recent call last)" in errors:  # such as for a wheel with a wrong CRC
        errors = errors.strip().rpartition("\n")[2]
    why = without_urls(errors.rpartition("ERROR: ")[2])[-500:]
    return UsageError(f"could not install the libraries: {why}", hint="require another version")
