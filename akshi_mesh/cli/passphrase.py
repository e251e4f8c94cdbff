"""Read passphrases and secret values from the terminal or a file, never from arguments."""

import io
import os
import shlex
import stat
import sys
import unicodedata
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.paste import read_paste
from akshi_mesh.errors import Refused, UsageError

FILE_VARIABLE = "AKSHI_PASSPHRASE_FILE"
_BYTES_MAX = 4096
_WRAPPED_MIN = 40  # the shortest line that looks wrapped; tools wrap at 64 to 80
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


def ask_value(name: str) -> str:
    """Return the value of the secret `name`: typed twice without echo, or read from stdin.

    Raises:
        UsageError: the value cannot be used; the message does not repeat any part of it.
    """
    if sys.stdin.isatty():
        lines = _typed_value(f"value of {name}: ")
        value = "".join(lines)
        if "".join(_typed_value("once more: ")) != value:
            raise UsageError("the two values differ; type the same secret at both prompts")
        if len(lines) > 1:
            output.note(f"joined {len(lines)} wrapped lines into {len(value)} characters")
        return value
    data = sys.stdin.buffer.read(_BYTES_MAX + 3)  # with room for the line end
    return _decoded(data.removesuffix(b"\n").removesuffix(b"\r"), "value")


def _decoded(data: bytes, what: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        # Drop the cause, since it contains the bytes of the secret.
        raise UsageError(f"the {what} must be text in UTF-8") from None


def ask_credential(prompt: str, *, is_hidden: bool = True) -> str:
    """Return one line from the terminal or stdin, which the caller verifies by logging in.

    Raises:
        UsageError: there is no such line; the message does not repeat any part of the input.
    """
    if sys.stdin.isatty():
        line, *others = read_paste(f"{prompt}: ", is_hidden=is_hidden)
        if others:
            raise UsageError(f"the pasted text has {len(others) + 1} lines; expected one")
    else:
        line = _decoded(sys.stdin.buffer.readline(_BYTES_MAX + 3).rstrip(b"\r\n"), prompt)
    if not line:
        raise UsageError(f"no {prompt} was given", hint="type it, or pipe it to standard input")
    if any(unicodedata.category(char) == "Cc" for char in line):
        raise UsageError(f"the {prompt} must be one line without control characters")
    return line


def note_if_short(name: str, password: str) -> None:
    """Warn if the database password that was stored as the secret `name` is too short to redact."""
    from sandbox.rules.secrets import VALUE_BYTES_MIN, is_scanned_for

    if not is_scanned_for(password):
        output.note(
            f"{name} has fewer than {VALUE_BYTES_MIN} characters, so the node will not redact it "
            "from logs, files or responses; use a long, random password"
        )


def _typed_line(prompt: str) -> str:
    line, *others = read_paste(prompt, is_hidden=True)
    if others:  # A line break could have replaced a space or not, so the lines cannot be joined.
        raise UsageError(f"the pasted text has {len(others) + 1} lines; a passphrase is one line")
    return line


def _typed_value(prompt: str) -> list[str]:
    """Prompt for a secret without echo, and return the lines entered.

    Several lines are accepted only if they look like one long token that was hard-wrapped.
    """
    lines = read_paste(prompt, is_hidden=True)
    if len(lines) == 1:
        return lines
    *full, last = lines = [line.strip() for line in lines]
    width = len(full[0])
    is_wrapped = width >= _WRAPPED_MIN and len(last) < width and {*map(len, full)} == {width}
    if not is_wrapped or len("".join(lines).split()) > 1:
        raise UsageError(f"the pasted text has {len(lines)} lines; paste the value as one line")
    return lines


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
