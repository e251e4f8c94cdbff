"""Describe Python stacks for logs and crash records. They name code, and contain no values."""

import re
import sys
from pathlib import Path
from types import FrameType
from typing import Final

Stack = tuple[str, ...]  # frames as ``file:line function``, innermost last

FRAMES_MAX: Final = 64
_ROOT: Final = f"{Path(__file__).parent.parent.parent}/"
_OURS: Final = ("akshi_mesh/", "identity/", "sandbox/", "sync/")
_DUMPED_FRAME: Final = re.compile(r'  File "([^"]*)", line (\d+) in (.*)')


def stack_of(frame: FrameType | None) -> Stack:
    """Return the stack that ends in `frame`."""
    frames: list[str] = []
    while frame is not None and len(frames) < FRAMES_MAX:
        code = frame.f_code
        frames.append(f"{_short(code.co_filename)}:{frame.f_lineno} {code.co_name}")
        frame = frame.f_back
    return tuple(reversed(frames))


def stack_of_thread(thread_id: int) -> Stack:
    """Return the stack of a thread that may be running."""
    return stack_of(sys._current_frames().get(thread_id))


def stack_in_dump(dump: str) -> Stack:
    """Return the stack that `faulthandler` wrote for one thread."""
    matches = map(_DUMPED_FRAME.fullmatch, dump.splitlines())
    frames = [match.groups() for match in matches if match][:FRAMES_MAX]
    return tuple(f"{_short(path)}:{line} {name}" for path, line, name in reversed(frames))


def place_of(stack: Stack) -> str:
    """Return the innermost frame in the node's own code, else the innermost frame."""
    ours = [frame for frame in stack if frame.startswith(_OURS)]
    return (ours or stack or ("unknown",))[-1]


def _short(path: str) -> str:
    """Strip the site-packages or repository prefix from `path`."""
    return path.rpartition("site-packages/")[2].removeprefix(_ROOT).rpartition("/_packages/")[2]
