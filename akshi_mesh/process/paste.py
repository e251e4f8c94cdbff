"""Read everything that the user types or pastes at a prompt, even across several lines.

Mail and chat clients wrap long lines. Reading only the first line would truncate the value and
leave the rest to the shell, which would execute it and save it in its history.
"""

import os
import select
import sys
import termios
from typing import Final

from akshi_mesh.errors import UsageError

QUIET_S: Final = 0.2  # An estimate of the longest gap between chunks of one paste, even over SSH.
BYTES_MAX: Final = 1 << 18
_FLAGS, _CHARACTERS = 3, 6  # termios indexes of lflag and cc


def read_paste(prompt: str, *, is_hidden: bool = False) -> list[str]:
    """Show `prompt`, and return the line typed or all the lines pasted. The list is never empty.

    Raises:
        UsageError: The input is too long or not UTF-8, or echo cannot be disabled.
    """
    try:
        terminal = sys.stdin.fileno()
        before = termios.tcgetattr(terminal)
    except (OSError, termios.error) as failure:
        if is_hidden:
            raise UsageError(
                "cannot prompt for a secret: this terminal cannot hide what you type"
            ) from failure
        print(prompt, end="", file=sys.stderr, flush=True)
        return [sys.stdin.readline(BYTES_MAX).rstrip("\r\n")]
    mode = termios.tcgetattr(terminal)
    if is_hidden:
        mode[_FLAGS] &= ~termios.ECHO
    try:
        # Input typed before a hidden prompt was already echoed, so discard it.
        termios.tcsetattr(terminal, termios.TCSAFLUSH if is_hidden else termios.TCSANOW, mode)
        _show(terminal, prompt)
        data = os.read(terminal, BYTES_MAX)  # Canonical mode lets the user edit the first line.
        mode[_FLAGS] &= ~termios.ICANON  # Needed to read a last line that has no newline.
        mode[_CHARACTERS][termios.VMIN] = 1
        mode[_CHARACTERS][termios.VTIME] = 0
        termios.tcsetattr(terminal, termios.TCSANOW, mode)
        data = _with_rest(terminal, data)
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, before)
        if is_hidden:
            _show(terminal, "\n")
    if len(data) > BYTES_MAX:
        raise UsageError(f"the input is larger than {BYTES_MAX} bytes")
    try:
        return [line for line in data.decode().replace("\r", "\n").split("\n") if line] or [""]
    except UnicodeDecodeError:
        raise UsageError("the text is not utf-8") from None  # The cause contains the input.


def _with_rest(terminal: int, data: bytes) -> bytes:
    """Append further terminal input to `data` until it pauses at the end of a line."""
    is_open = False
    while select.select([terminal], [], [], None if is_open else QUIET_S)[0]:
        piece = os.read(terminal, BYTES_MAX)
        if not piece:
            break
        data = (data + piece.removesuffix(b"\x04"))[: BYTES_MAX + 1]
        is_open = not piece.endswith((b"\n", b"\r", b"\x04"))  # 0x04 is Ctrl-D
    return data


def _show(terminal: int, text: str) -> None:
    """Write to the terminal, even if stderr is redirected."""
    try:
        os.write(terminal, text.encode())
    except OSError:
        print(text, end="", file=sys.stderr, flush=True)
