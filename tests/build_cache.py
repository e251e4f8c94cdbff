"""Keep the output of slow third-party tools for later runs and for other clones."""

import fcntl
import hashlib
import os
import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from akshi_mesh.process.home import shared_cache

CACHE = shared_cache(os.environ).with_name("akshi-tests")
UNUSED_S_MAX = 14 * 24 * 3600
_COMPLETE = ".complete"  # its modification time is that of the folder's last use


def cached(kind: str, inputs: Iterable[str | bytes], fill: Callable[[Path], object]) -> Path:
    """Return a folder that `fill` has filled. `inputs` must determine all of its contents."""
    digests = b"".join(hashlib.sha256(os.fsencode(item)).digest() for item in inputs)
    folder = filled(CACHE / kind / hashlib.sha256(digests).hexdigest()[:24], fill)
    _remove_unused(folder.parent)
    return folder


def filled(folder: Path, fill: Callable[[Path], object]) -> Path:
    """Fill `folder` once, even if several processes ask for it or an attempt is interrupted."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / _COMPLETE).exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
        (folder / _COMPLETE).touch()
    return folder


def _remove_unused(parent: Path) -> None:
    for marker in list(parent.glob(f"*/{_COMPLETE}")):
        with marker.parent.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if marker.exists() and time.time() - marker.stat().st_mtime > UNUSED_S_MAX:
                marker.unlink()
                shutil.rmtree(marker.parent)
