"""Read secret values from the terminal or standard input, never from arguments."""

import sys
import unicodedata

from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from akshi_mesh.process.paste import read_paste

_BYTES_MAX = 4096
_WRAPPED_MIN = 40  # the shortest line that looks wrapped; tools wrap at 64 to 80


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
    data = sys.stdin.buffer.read(_BYTES_MAX + 3)  # plus the line ending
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
