"""The fixed-size control messages between the node and its zygote."""

import os
import struct
import sys
from dataclasses import dataclass
from enum import IntEnum
from typing import Self

from sandbox.kernel import machine_memory

_REQUEST = struct.Struct("<IIQIIQ")
_REPORT = struct.Struct("<IIi")
REQUEST_BYTES = _REQUEST.size
REPORT_BYTES = _REPORT.size
# Flags for the features that the zygote supports on this host.
JAILS = 1
HAS_TEMPLATES = 2
_THREADS_MAX = 32
# The memory that a machine needs to compile the Python runtime, including the node and the system.
COMPILING_MACHINE_BYTES = 768 << 20
_THREAD_BYTES = 64 << 20  # in addition, for each thread; about 20 MiB were measured


def compiler_threads() -> int:
    """Return the number of threads that compile the Python runtime, given cores and memory."""
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    spare_bytes = machine_memory.total_bytes() - COMPILING_MACHINE_BYTES
    return max(1, min(cores, spare_bytes // _THREAD_BYTES, _THREADS_MAX))


class Purpose(IntEnum):
    """The job for which the fork server (zygote) starts a child process."""

    WORK = 1
    COMPILE = 2
    DATABASE = 3
    # For these two, the first descriptor is the Python runtime's machine code.
    PYTHON_WORK = 4
    PYTHON_COMPILE = 5
    # Compile the Python runtime itself.
    PYTHON_RUNTIME = 6
    PYTHON_TEMPLATE = 7  # with the files of PYTHON_WORK
    FORK = 8  # fork a template; takes no descriptors


@dataclass(frozen=True, slots=True)
class SpawnRequest:
    """The node's request to fork a child. Its files are passed along as descriptors."""

    purpose: Purpose
    number: int  # the node's number for the child
    memory_bytes: int
    template: int = 0  # for FORK: the template's number
    features: int = 0  # for WORK and COMPILE: see `settings.bits_of`
    growth_bytes: int = 0  # see `WasmEngine`

    def pack(self) -> bytes:
        return _REQUEST.pack(
            self.purpose,
            self.number,
            self.memory_bytes,
            self.template,
            self.features,
            self.growth_bytes,
        )

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        purpose, *numbers = _REQUEST.unpack(data)
        return cls(Purpose(purpose), *numbers)


class ChildEvent(IntEnum):
    """The events that the zygote reports to the node."""

    STARTED = 1  # value: JAILS, HAS_TEMPLATES
    SPAWNED = 2  # value: the pid; with descriptors for its channel and its `ChildWatch`
    REFUSED = 3  # value: errno of the fork
    EXITED = 4  # value: exit code, or minus the signal


@dataclass(frozen=True, slots=True)
class ChildReport:
    """A message from the fork server (zygote) that tells the node about a forked process."""

    event: ChildEvent
    number: int
    value: int

    def pack(self) -> bytes:
        return _REPORT.pack(self.event, self.number, self.value)

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        event, number, value = _REPORT.unpack(data)
        return cls(ChildEvent(event), number, value)
