"""Safely read an agent's files, which are untrusted: a cloned project can contain anything."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from sandbox.errors import InvalidAgent

WASM_BYTES_MAX: Final = 32 << 20  # the largest measured toolchain (Python) produces 21 MiB
DEPTH_MAX: Final = 64  # directory levels; `os.walk` recurses, and fails at about 1,000


def read_file(path: Path, *, bytes_max: int, is_ours: bool = False) -> bytes:
    """Read a regular file. With `is_ours`, reject it if another user could have written it.

    Raises:
        InvalidAgent: It exceeds `bytes_max`, is not a regular file, or fails the `is_ours` check.
        OSError: It cannot be read.
    """
    # Without O_NONBLOCK, opening a FIFO would block until it has a writer.
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        state = os.fstat(file.fileno())
        if not stat.S_ISREG(state.st_mode):
            raise InvalidAgent(str(path), why="not a regular file")
        if is_ours and (state.st_uid not in (0, os.geteuid()) or state.st_mode & 0o022):
            raise InvalidAgent(str(path), why="another user may have written this file")
        # Python allocates the full requested size, so start with the reported one. A /proc file or
        # a growing file can be longer.
        data = file.read(min(state.st_size, bytes_max) + 1)
        if len(data) > state.st_size:
            data += file.read(bytes_max + 1 - len(data))
    if len(data) > bytes_max:
        raise InvalidAgent(str(path), why=f"larger than {bytes_max >> 20} MiB")
    return data


def walk_folder(folder: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    """Walk `folder` like `os.walk`, but raise `InvalidAgent` if it is nested too deeply."""
    for directory, inside, files in os.walk(folder):
        if len(Path(directory).parts) - len(folder.parts) > DEPTH_MAX:
            raise InvalidAgent(
                str(folder), why=f"directories are nested over {DEPTH_MAX} levels deep"
            )
        yield directory, inside, files
