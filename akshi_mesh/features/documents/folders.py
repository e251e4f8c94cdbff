"""Notice that something below some folders has changed, without opening a file."""

import hashlib
import os
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

NAMES_MAX: Final = 500_000  # more than an agent reads


def digest_of(folders: Sequence[str], *, hidden: str) -> bytes:
    """Return bytes that change with the name, size or time of each visible file. Blocks.

    It follows no link, and does not enter the directory `hidden`.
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
                with suppress(OSError):  # it is gone
                    found = entry.stat(follow_symlinks=False)
                    digest.update(b"%d %d %d" % (found.st_size, found.st_mtime_ns, found.st_mode))
    return digest.digest()
