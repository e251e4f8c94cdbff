"""A cgroup per workspace jail, so that the kernel accounts for memory the launcher cannot see.

    akshi-node.service ─┬─ node       the node and all its other processes
                        └─ jail-PID   one per workspace jail

We only subdivide our own systemd unit, and only if it is delegated. The system manager marks
delegated cgroups. A user manager does not, because the user owns all of its cgroups. A cgroup that
enables controllers cannot contain processes, so the first launcher moves them into `node`.

Sources: the kernel's Documentation/admin-guide/cgroup-v2.rst, systemd's docs/CGROUP_DELEGATION.md.
"""

import contextlib
import os
from typing import Final, Self

ROOT = "/"  # tests point this at a fake root
_UNIT: Final = "akshi-node"  # the unit name's prefix
_REST: Final = "node"
_DELEGATED: Final = ("user.delegate", "trusted.delegate")  # attributes that systemd sets
_CONTROLLERS: Final = ("memory", "pids", "cpu")
_CPU_WEIGHT: Final = 50  # the node has 100
_MOVES_MAX: Final = 10  # retries, because processes may fork while we move them


def own_unit() -> str:
    """Return the node's cgroup directory if we may create child cgroups in it, else ""."""
    with contextlib.suppress(OSError):
        lines = _read(f"{ROOT}proc/self/cgroup").splitlines()
        path = next((line[3:] for line in lines if line.startswith("0::")), "")
        unit = f"{ROOT}sys/fs/cgroup{path.removesuffix(f'/{_REST}')}"
        is_ours = os.path.basename(unit).startswith(_UNIT) and os.access(unit, os.W_OK)
        has_memory = "memory" in _read(f"{unit}/cgroup.controllers").split()
        if is_ours and has_memory and _is_delegated(unit):
            return unit
    return ""


def _is_delegated(unit: str) -> bool:
    user = os.geteuid()
    if f"/user@{user}.service/" in unit and os.stat(unit).st_uid == user:
        return True
    return not {*os.listxattr(unit)}.isdisjoint(_DELEGATED)


class ControlGroup:
    """The cgroup that limits the memory and processes of one sandboxed program."""

    def __init__(self, path: str) -> None:
        self._path = path

    @classmethod
    def make(cls, *, memory_bytes: int, processes: int) -> Self | None:
        """Create a cgroup with these limits. Return None if cgroups are unavailable."""
        if not (unit := own_unit()):
            return None
        group = cls(f"{unit}/jail-{os.getpid()}")
        try:
            _divide(unit)
            os.makedirs(group._path, exist_ok=True)
            _write(f"{group._path}/memory.max", memory_bytes)
        except OSError:  # the launcher's own accounting still applies
            group.remove()
            return None
        for name, value in (
            ("memory.swap.max", 0),
            ("memory.oom.group", 1),  # the OOM killer kills all processes together
            ("pids.max", processes),
            ("cpu.weight", _CPU_WEIGHT),
        ):
            with contextlib.suppress(OSError):  # not delegated, or no swap
                _write(f"{group._path}/{name}", value)
        return group

    def join(self) -> None:
        """Move this process into the cgroup. Raises `OSError`."""
        _write(f"{self._path}/cgroup.procs", 0)

    def has_run_out(self) -> bool:
        """Return whether the cgroup was OOM-killed for exceeding its memory limit."""
        with contextlib.suppress(OSError):
            counts = dict(map(str.split, _read(f"{self._path}/memory.events").splitlines()))
            return counts.get("oom", "0") != "0" and counts.get("oom_kill", "0") != "0"
        return False

    def remove(self) -> None:
        """Remove the empty cgroup. If that fails, systemd removes it along with the unit."""
        with contextlib.suppress(OSError):
            os.rmdir(self._path)


def _divide(unit: str) -> None:
    os.makedirs(f"{unit}/{_REST}", exist_ok=True)
    for _ in range(_MOVES_MAX):
        if not (left := _read(f"{unit}/cgroup.procs").split()):
            break
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                _write(f"{unit}/{_REST}/cgroup.procs", pid)
    offered = _read(f"{unit}/cgroup.controllers").split()
    wanted = " ".join(f"+{controller}" for controller in _CONTROLLERS if controller in offered)
    _write(f"{unit}/cgroup.subtree_control", wanted)


def _read(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.read())


def _write(path: str, value: object) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(str(value).encode())
