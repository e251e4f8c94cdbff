"""Sealed in-memory files (memfds), used to pass data to child processes."""

import fcntl
import os
import sys
import tempfile
from typing import Self

import trio

from sandbox.kernel import libc


class Memfile:
    """An anonymous file for passing `data` to child processes. On Linux, it is a sealed memfd.

    Close it, or use it in a `with` block.
    """

    def __init__(self, data: bytes) -> None:
        self.bytes = len(data)
        if sys.platform == "linux":
            self.descriptor = libc.memfd_create("akshi")
        else:
            with tempfile.TemporaryFile() as unnamed:
                self.descriptor = os.dup(unnamed.fileno())
        try:
            left = memoryview(data)
            while left:
                left = left[os.write(self.descriptor, left) :]
            if sys.platform == "linux":
                fcntl.fcntl(self.descriptor, libc.F_ADD_SEALS, libc.ALL_SEALS)
        except BaseException:
            os.close(self.descriptor)
            raise

    @classmethod
    async def written(cls, data: bytes) -> Self:
        """Return a new `Memfile` containing `data`.

        The file is written in a thread, because 50 MB can take over 0.1 s.
        """
        return await trio.to_thread.run_sync(cls, data)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close this process's descriptor for the file. Child processes can still use theirs."""
        os.close(self.descriptor)
