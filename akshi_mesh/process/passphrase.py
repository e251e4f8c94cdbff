"""Read passphrases from the terminal or a file, never from arguments."""

import io
import os
import shlex
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.process.paste import read_paste

FILE_VARIABLE = "AKSHI_PASSPHRASE_FILE"
_BYTES_MAX = 4096
_REMEDY = (
    f"run the command in a terminal, or set {FILE_VARIABLE} to a file that contains the passphrase"
)
_prompted: set[str] = set()


def has_prompted() -> bool:
    """Return whether this process needed a terminal to get a passphrase."""
    return bool(_prompted)


@contextmanager
def without_passphrase_prompts() -> Iterator[None]:
    """Disable passphrase prompts in the block, for optional work that should not interrupt."""
    stdin = sys.stdin
    sys.stdin = io.StringIO()
    try:
        yield
    finally:
        sys.stdin = stdin


def ask() -> str:
    """Return the passphrase that decrypts the node's key."""
    return _ask("node key is")


def ask_secrets() -> str:
    """Return the passphrase of the node's secrets."""
    return _ask("secrets are")


def ask_backup() -> str:
    """Return the passphrase of a backup."""
    return _ask("backup is")


def _ask(what: str) -> str:
    named = os.environ.get(FILE_VARIABLE)
    if named:
        return _from_file(Path(named))
    if not sys.stdin.isatty():
        raise UsageError(
            f"the {what} encrypted with a passphrase, and there is no terminal to prompt for it",
            hint=_REMEDY,
        )
    _prompted.add(what)
    return _typed_line(f"passphrase of the {what.rpartition(' ')[0]}: ")


def ask_new() -> str:
    """Ask for a new passphrase twice, and return it."""
    named = os.environ.get(FILE_VARIABLE)
    if named:
        typed = _from_file(Path(named))
        if not typed:
            raise UsageError(f"{named}: the passphrase is empty")
        return typed
    if not sys.stdin.isatty():
        raise UsageError("a passphrase can only be typed on a terminal", hint=_REMEDY)
    first = _typed_line("new passphrase: ")
    if not first:
        raise UsageError("the passphrase is empty")
    if _typed_line("once more: ") != first:
        raise UsageError("the two passphrases differ")
    return first


def _typed_line(prompt: str) -> str:
    line, *others = read_paste(prompt, is_hidden=True)
    if others:  # A line break could have replaced a space or not, so the lines cannot be joined.
        raise UsageError(f"the pasted text has {len(others) + 1} lines; a passphrase is one line")
    return line


def _from_file(path: Path) -> str:
    """Read the passphrase from a file, which must be readable only by this user."""
    try:
        # Non-blocking, so that a fifo is refused below instead of blocking here.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as failure:
        why = (failure.strerror or "unreadable").lower()
        raise UsageError(f"{FILE_VARIABLE}: {path}: {why}") from failure
    try:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode):
            raise UsageError(f"{FILE_VARIABLE}: {path}: not a regular file")
        if found.st_uid != os.geteuid():
            raise Refused(f"{FILE_VARIABLE}: {path}: belongs to another user")
        if stat.S_IMODE(found.st_mode) & 0o077:
            raise Refused(
                f"{FILE_VARIABLE}: {path}: others can read or write it",
                hint=f"chmod 600 {shlex.quote(str(path))}",
            )
        data = os.read(descriptor, _BYTES_MAX + 1)
    finally:
        os.close(descriptor)
    if len(data) > _BYTES_MAX:
        raise UsageError(f"{FILE_VARIABLE}: {path}: longer than {_BYTES_MAX} bytes")
    try:
        return data.decode("utf-8-sig").rstrip("\r\n")  # some editors write a byte order mark
    except UnicodeDecodeError as failure:
        raise UsageError(f"{path}: the passphrase file is not utf-8") from failure
