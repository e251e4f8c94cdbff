"""Detect changes in directory trees without opening any file."""

import hashlib
import os
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

NAMES_MAX: Final = 500_000  # more files than an agent indexes


def digest_of(folders: Sequence[str], *, hidden: str) -> bytes:
    """Hash the path, size, mtime and mode of every visible file under `folders`. Blocking.

    Symlinks are not followed, and the directory `hidden` is skipped.
    """
    digest = hashlib.blake2b(digest_size=16)
    waiting = deque(folders)
    names = 0
    while waiting and names < NAMES_MAX:
        with suppress(OSError), os.scandir(waiting.popleft()) as entries:
            for entry in entries:
                names += 1
                if entry.name.startswith((".", "~$", "node_modules")) or entry.path == hidden:
                    continue
                digest.update(os.fsencode(entry.path))
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(entry.path)
                    continue
                with suppress(OSError):  # the file was just deleted
                    found = entry.stat(follow_symlinks=False)
                    digest.update(b"%d %d %d" % (found.st_size, found.st_mtime_ns, found.st_mode))
    return digest.digest()
