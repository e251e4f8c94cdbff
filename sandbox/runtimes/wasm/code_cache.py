"""An on-disk cache of compiled code, which detects corrupt and forged files.

The cache contains machine code, and wasmtime does not detect corruption in it (it missed 143 of 151
bit flips). Each file therefore starts with a MAC over its contents and name. The file is read once,
and the worker receives exactly the verified bytes.

A node's own cache has a key that only that node knows, so its files cannot be forged. A user's
nodes also share a cache for the Python runtime, whose key is not secret. There, the MAC only
detects corruption, and file ownership prevents forgery.
"""

import contextlib
import fcntl
import hashlib
import hmac
import os
import platform
import time
from collections.abc import AsyncIterator
from importlib import metadata
from pathlib import Path
from typing import Final

import structlog
import trio

from identity.files import replacing
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file
from sandbox.worker import engine_library, settings

log = structlog.get_logger()

CODE_BYTES_MAX: Final = 256 << 20  # the Python runtime compiles to 39 MiB of machine code
# How long to wait for another node that is compiling the Python runtime, which is as long as a
# compilation may take. A small machine has too little memory for two compilations at once.
LOCK_WAIT_S_MAX: Final = 3_600.0
LOCK_POLL_S: Final = 0.2
KEY_BYTES: Final = 32
UNUSED_S_MAX: Final = 30 * 24 * 3600.0  # how long unused compiled code stays cached
_MAC_BYTES: Final = 32


class CodeCache:
    """An authenticated cache of machine code in `directory` (mode 0700, created if missing).

    `key` is the 32-byte MAC key; changing it merely invalidates the cache. Entries are looked up by
    `digest`, a hash of the compiler's input.
    """

    def __init__(self, directory: Path, key: bytes) -> None:
        assert len(key) == KEY_BYTES
        self._directory = directory
        self._key = key
        self._engine = engine_id()

    def _file(self, digest: bytes) -> Path:
        name = hashlib.blake2b(digest + self._engine, digest_size=32).hexdigest()
        return self._directory / f"{name}.aot"

    def _mac(self, digest: bytes, code: bytes) -> bytes:
        mac = hashlib.blake2b(key=self._key, digest_size=_MAC_BYTES, person=b"akshi-mesh aot")
        mac.update(digest)
        mac.update(self._engine)
        mac.update(code)
        return mac.digest()

    def has(self, digest: bytes) -> bool:
        """Return whether there is a file for `digest`, without verifying it."""
        return os.path.exists(self._file(digest))  # noqa: PTH110 - Path.exists can raise

    def load(self, digest: bytes) -> bytes | None:
        """Return the code compiled from the input `digest`, or None if it is missing or invalid."""
        file = self._file(digest)
        try:
            data = read_file(file, bytes_max=CODE_BYTES_MAX + _MAC_BYTES, is_ours=True)
        except FileNotFoundError:
            return None
        except (OSError, InvalidAgent) as unusable:
            log.warning("aot.unreadable", file=file.name, why=str(unusable))
            return None
        code = data[_MAC_BYTES:]
        if hmac.compare_digest(data[:_MAC_BYTES], self._mac(digest, code)):
            with contextlib.suppress(OSError):
                os.utime(file)  # mark it as used, so that `_remove_old` keeps it
            return code
        log.warning("aot.forged", file=file.name, why="the MAC does not match; compiling again")
        return None

    def store(self, digest: bytes, code: bytes) -> None:
        """Store the code compiled from the input `digest`. A failure is only logged."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with replacing(self._file(digest), is_durable=False) as out:
                out.write(self._mac(digest, code))
                out.write(code)
            self._remove_old()
        except OSError as failure:  # the next start then compiles again
            log.warning("aot.unwritable", file=self._file(digest).name, why=str(failure))

    @contextlib.asynccontextmanager
    async def lock_if_missing(self, digest: bytes) -> AsyncIterator[None]:
        """Hold a cross-process lock during the block, so that only one process compiles at a time.

        The block runs without the lock if the code for `digest` is already cached, gets cached
        during the wait, or the wait exceeds LOCK_WAIT_S_MAX, and if the directory is unusable.
        """
        with contextlib.ExitStack() as held:
            try:
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
                held.callback(os.close, directory)
                await self._wait_for_lock_or_code(directory, digest)
            except OSError as unusable:
                log.warning("aot.unwritable", file=self._directory.name, why=str(unusable))
            yield

    async def _wait_for_lock_or_code(self, directory: int, digest: bytes) -> None:
        # This polls, because a blocking `flock` cannot be canceled.
        with trio.move_on_after(LOCK_WAIT_S_MAX):
            while not self._file(digest).exists():
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    return
                await trio.sleep(LOCK_POLL_S)

    def _remove_old(self) -> None:
        """Delete cache files that have been unused for UNUSED_S_MAX."""
        before_s = time.time() - UNUSED_S_MAX
        for file in self._directory.glob("*.aot"):
            if file.stat().st_mtime < before_s:
                file.unlink(missing_ok=True)


def engine_id() -> bytes:
    """Hash everything that compiled code depends on, such as engine settings and the CPU."""
    # Wasmtime only compares major versions. Hash the exact version, so that a security fix to the
    # compiler invalidates the code that it generated before.
    built = engine_library.selected()
    inputs = (
        built.sha256 if built else metadata.version("wasmtime"),
        settings.ENGINE,
        settings.INTERFACE_VERSION,
        *(part.read_bytes() for part in sorted(settings.WASI_PARTS.glob("*.wasm"))),
        platform.system(),
        platform.machine(),
        _cpu_features(),
    )
    return hashlib.sha256(repr(inputs).encode()).digest()


def _cpu_features() -> str:
    """Return the CPU's feature flags, so that code compiled for another CPU is never loaded."""
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.processor()
    return next((line for line in lines if line.lower().startswith(("flags", "features"))), "")
