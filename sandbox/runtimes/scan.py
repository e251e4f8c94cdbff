"""Detect the isolation features of this host; shown in the log and by `doctor`."""

import os
import platform
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from importlib import metadata
from pathlib import Path
from typing import Final, Literal

from sandbox.advisories.engine import installed_engine
from sandbox.advisories.status import compare, read_catalog
from sandbox.errors import JailMissing, MalformedInput
from sandbox.kernel import landlock, libc, seccomp
from sandbox.runtimes import obstacles
from sandbox.runtimes.native.program import NativeJail, probe

Level = Literal["jail", "process", "wasm"]
ELSEWHERE: Final = "run agents in a container or on another node, and send them tasks from here"
WASM_ONLY: Final = "WebAssembly is the only barrier, with no kernel jail behind it"
CHOOSE_WASM: Final = "akshi-node wasm-only"


@dataclass(frozen=True, slots=True)
class HostReport:
    """The isolation features of this host.

    `level` is "jail" if the kernel kills a worker for any system call outside the allowlist,
    "process" if a worker is only a separate process with limits, and "wasm" on macOS, whose kernel
    does not even limit a worker's memory.
    """

    system: str
    kernel: str
    machine: str
    level: Level
    why: str  # a human-readable explanation of `level`
    seccomp: bool
    landlock_abi: int  # 0: not supported by this kernel
    user_namespaces: bool
    kvm: bool
    wasmtime: str  # the version of the Python package
    engine: str  # the version of the engine in use, which advisories refer to
    advisories: str  # space-separated IDs of the advisories that affect this node
    advisories_as_of: str  # the catalog's date; empty if it cannot be read
    programs: NativeJail  # the jail of native programs

    def facts(self) -> dict[str, str | int]:
        """Return the report as log fields. `level` is renamed, since the logger reserves it."""
        facts = asdict(self)
        del facts["programs"]
        return {"isolation": facts.pop("level"), **facts}

    def require(self, minimum: Level) -> None:
        """Raise an error if this host provides less isolation than `minimum`.

        Raises:
            JailMissing: `minimum` is "jail" and this host has none; the host is macOS, and
                `minimum` is not "wasm"; or it is neither Linux nor macOS.
        """
        if self.level == "wasm":
            if minimum != "wasm":
                raise _wasm_not_chosen()
        elif not libc.LINUX:
            missing = JailMissing(why=f"agents need Linux or macOS, and this is {self.system}")
            missing.hint = ELSEWHERE
            raise missing
        elif minimum != "process" and self.level != "jail":
            raise JailMissing(why=self.why)


def trial_needs_jail(minimum: Level) -> bool:
    """Return whether a test run of an agent requires the jail. On Linux it always does.

    Raises:
        JailMissing: This is macOS, and `minimum` is not "wasm".
    """
    if libc.MACOS and minimum != "wasm":
        raise _wasm_not_chosen()
    return not libc.MACOS


def _wasm_not_chosen() -> JailMissing:
    why = f"macOS has no jail for agents; to run them with WebAssembly alone: {CHOOSE_WASM}"
    missing = JailMissing(why=why)
    missing.hint = CHOOSE_WASM
    return missing


def scan(advisories: Path | None = None) -> HostReport:
    """Detect this host's isolation features. Blocks for about 30 ms to probe the jail.

    `advisories` is the path of a home's advisory catalog, which extends the bundled one.
    """
    with ThreadPoolExecutor(1) as thread:  # the probe only waits for another process
        probing = thread.submit(probe)
        reaching, as_of = _advisories(advisories)
    programs = probing.result()
    jailed = seccomp.available()
    abi = landlock.abi()
    return HostReport(
        system=platform.system(),
        kernel=platform.release(),
        machine=platform.machine(),
        level="jail" if jailed else "wasm" if libc.MACOS else "process",
        why=_why(jailed=jailed, abi=abi),
        seccomp=jailed,
        landlock_abi=abi,
        user_namespaces=programs.has_user_namespaces,
        kvm=os.access("/dev/kvm", os.R_OK | os.W_OK),
        wasmtime=metadata.version("wasmtime"),
        engine=installed_engine().number,
        advisories=reaching,
        advisories_as_of=as_of,
        programs=programs,
    )


def _advisories(own: Path | None) -> tuple[str, str]:
    try:
        status = compare(read_catalog(own), installed_engine())
    except MalformedInput:  # `doctor` reports the error; fall back to the bundled catalog
        return "" if own is None else _advisories(None)[0], ""
    return " ".join(exposure.id for exposure in status.reaching), status.as_of.isoformat()


def _why(*, jailed: bool, abi: int) -> str:
    if jailed:
        landlock_status = f"landlock ABI {abi}" if abi else obstacles.of_landlock().why
        return f"seccomp allowlist, {landlock_status}, resource limits"
    if libc.MACOS:
        return f"{WASM_ONLY}; macOS is experimental"
    if platform.system() != "Linux":
        return f"no jail on {platform.system()}"
    if seccomp.table() is None:
        return f"no system call table for {platform.machine()}"
    return "this kernel or container does not allow seccomp filters"
