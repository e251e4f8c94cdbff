"""Show progress while a command waits for a node to compile the Python runtime."""

import fcntl
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from akshi_mesh.presentation import diagnostics
from akshi_mesh.process.home import shared_cache

POLL_S: Final = 5.0


@contextmanager
def noting_compilation() -> Iterator[None]:
    """Within this block, print a note every few seconds while the agent runtime is compiling."""
    shared = shared_cache(os.environ)
    started_s = time.monotonic()
    is_over = threading.Event()

    def watch() -> None:
        while not is_over.wait(POLL_S):
            if _is_locked(shared):
                so_far = f"{time.monotonic() - started_s:.0f} s so far, usually about 30 s"
                diagnostics.note(f"compiling the Python runtime, once on this machine: {so_far}")

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        is_over.set()
        watcher.join()


def _is_locked(cache: Path) -> bool:
    """Return whether a process has locked the code cache directory in order to compile into it.

    `CodeCache.lock_if_missing` takes that lock.
    """
    try:
        directory = os.open(cache, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(directory, fcntl.LOCK_SH | fcntl.LOCK_NB)
        finally:
            os.close(directory)
    except OSError as failure:
        return isinstance(failure, BlockingIOError)
    return False
