"""Read what a person types or pastes at a prompt, all of it.

Mail and chat programs wrap long lines. A prompt that reads one line takes the first part for the
whole, and leaves the rest to the shell, which runs it and keeps it in its history.
"""

import os
import select
import sys
import termios
from typing import Final

from akshi_mesh.errors import UsageError

QUIET_S: Final = 0.2  # a guess: the pieces of one paste come closer together, also through ssh
BYTES_MAX: Final = 1 << 18
_FLAGS, _CHARACTERS = 3, 6  # in the attributes of a terminal


def read_paste(prompt: str, *, is_hidden: bool = False) -> list[str]:
    """Return the lines that arrive together on the terminal, without their ends; at least one.

    Raises:
        UsageError: the text is too long or not UTF-8, or the terminal cannot hide it.
    """
    try:
        terminal = sys.stdin.fileno()
        before = termios.tcgetattr(terminal)
    except (OSError, termios.error) as failure:
        if is_hidden:
            raise UsageError("this terminal cannot hide what you type") from failure
        print(prompt, end="", file=sys.stderr, flush=True)
        return [sys.stdin.readline(BYTES_MAX).rstrip("\r\n")]
    mode = termios.tcgetattr(terminal)
    if is_hidden:
        mode[_FLAGS] &= ~termios.ECHO
    try:
        # What was typed before a hidden prompt has been shown, so it is not taken.
        termios.tcsetattr(terminal, termios.TCSAFLUSH if is_hidden else termios.TCSANOW, mode)
        _show(terminal, prompt)
        data = os.read(terminal, BYTES_MAX)  # the terminal lets a person edit this line
        mode[_FLAGS] &= ~termios.ICANON  # else a last line without its end would stay unseen
        mode[_CHARACTERS][termios.VMIN] = 1
        mode[_CHARACTERS][termios.VTIME] = 0
        termios.tcsetattr(terminal, termios.TCSANOW, mode)
        data = _with_rest(terminal, data)
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, before)
        if is_hidden:
            _show(terminal, "\n")
    if len(data) > BYTES_MAX:
        raise UsageError(f"the text has more than {BYTES_MAX} bytes")
    try:
        return [line for line in data.decode().replace("\r", "\n").split("\n") if line] or [""]
    except UnicodeDecodeError:
        raise UsageError("the text is not utf-8") from None  # the cause has its bytes


def _with_rest(terminal: int, data: bytes) -> bytes:
    """Read on until a line has ended and nothing follows."""
    is_open = False
    while select.select([terminal], [], [], None if is_open else QUIET_S)[0]:
        piece = os.read(terminal, BYTES_MAX)
        if not piece:
            break
        data = (data + piece.removesuffix(b"\x04"))[: BYTES_MAX + 1]
        is_open = not piece.endswith((b"\n", b"\r", b"\x04"))  # the last is Ctrl-D
    return data


def _show(terminal: int, text: str) -> None:
    """Write to the terminal, also if standard error goes to a file."""
    try:
        os.write(terminal, text.encode())
    except OSError:
        print(text, end="", file=sys.stderr, flush=True)
