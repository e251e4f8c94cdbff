"""The node's side of tier 3: detect microVM support, and wrap a program in a microVM.

Access to `/dev/kvm` proves nothing, because on some hosts it opens but ordinary kernels hang. We
therefore boot a test guest with each accelerator in the real jail, and cache the result next to the
image.
"""

import contextlib
import hashlib
import json
import os
import platform
import shlex
import socket
import sys
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Final

import trio

from sandbox import microvm as _microvm
from sandbox.errors import ProgramNotStarted
from sandbox.jail.policy import KVM, SCRATCH_BYTES, JailPolicy
from sandbox.microvm.image import manifest_of
from sandbox.microvm.plan import (
    INITRD,
    KERNEL,
    LOOPBACK_DESCRIPTOR,
    PLAN_PATH,
    POLICY_PATH,
    START_PATH,
    Accelerator,
    MachinePlan,
)
from sandbox.microvm.relay import STREAMS_MAX
from sandbox.runtimes.native.program import COMMAND, files_of, running

QEMU: Final = "/usr/bin/qemu-system-x86_64"
GUEST_MB: Final = 160  # overhead in the guest: the kernel and init
QEMU_MB: Final = 512  # overhead on the host: translated code, buffers and the relay
PROBE_S_MAX: Final[dict[Accelerator, float]] = {"kvm": 10.0, "tcg": 180.0}
BUILD: Final = "akshi-node microvm"
_LAUNCHER: Final = Path(_microvm.__file__).resolve().with_name("launch.py")
_POLL_MS: Final = 2_000  # polls are costly when emulated, and a guest cannot exceed its memory
_QEMU_THREADS_MAX: Final = 64  # independent of the number of threads inside the guest
_PROBES: Final = "probes.json"
_GET_KVM: Final = f"give this user access to {KVM} (needs VT-x or AMD-V), then: {BUILD}"


@dataclass(frozen=True, slots=True)
class MicrovmSupport:
    """The usable microVM accelerator, if any, with an explanation and a suggested fix."""

    accelerator: Accelerator | None
    why: str
    remedy: str = ""


@dataclass(frozen=True, slots=True)
class Microvm:
    """The settings for running programs in a microVM.

    `python` is the interpreter for the scripts that relay I/O, both on the host and in the VM.
    """

    plan: MachinePlan
    python: str

    def around(self, program: JailPolicy, *, a2a_port: int = 0) -> JailPolicy:
        """Return the jail policy for a QEMU process that runs `program` in its guest."""
        scratch_bytes = 2 * program.scratch_bytes  # /tmp and /dev/shm
        memory_mb = ((program.memory_bytes + scratch_bytes) >> 20) + GUEST_MB
        plan = self.plan._replace(memory_mb=memory_mb, ports=program.ports, a2a_port=a2a_port)
        inside = program._replace(loopback=LOOPBACK_DESCRIPTOR, hidden=(), look_ms=_POLL_MS)
        python = os.path.realpath(self.python)  # without the node's virtual environment
        launch = (python, "-I", "-S", "-B", str(_LAUNCHER))
        files = {
            PLAN_PATH: plan.to_json(),
            POLICY_PATH: inside.to_json().decode(),
            START_PATH: f"set -- {shlex.join(launch)} guest\n",
            "/proc/empty": "",  # the guest mounts its own /proc there
        }
        # The agent's synthetic /proc and /sys would mislead QEMU. The guest's launcher makes them.
        shared = [file for file in program.files if not file[0].startswith(("/proc/", "/sys/"))]
        image = [f"{plan.image}/{name}" for name in (KERNEL, INITRD)]
        return program._replace(
            argv=(*launch, "host"),
            env=(),
            cwd="/",
            run=(*program.run, *files_of(python), plan.qemu),
            read=(*program.read, *image, str(_LAUNCHER.parent.parent)),
            files=(*shared, *files.items()),
            memory_bytes=(memory_mb + QEMU_MB) << 20,
            jit_bytes=0,
            scratch_bytes=SCRATCH_BYTES,
            file_bytes=SCRATCH_BYTES,
            processes=_QEMU_THREADS_MAX,
            processes_max=0,
            descriptors=2 * STREAMS_MAX,
            accelerator=plan.accelerator,
        )


@dataclass(eq=False, repr=False)
class MicrovmHost:
    """Detects whether this host can run microVMs, and with which accelerator."""

    cache: Path  # the cache directory shared by all of this user's nodes
    _: KW_ONLY
    allow_emulation: bool = False  # whether a guest may run without KVM
    qemu: str = QEMU
    python: str = sys.executable  # the interpreter for both ends of the relay
    command: Sequence[str] = COMMAND  # starts the jail launcher

    def __post_init__(self) -> None:
        self.image = self.cache / "microvm"
        self._key = ""
        self._tried: dict[str, str] = {}  # by accelerator: the failure, or "" if a guest ran
        self._probing = trio.Lock()

    def machine(self, accelerator: Accelerator) -> Microvm:
        return Microvm(MachinePlan(self.qemu, str(self.image), accelerator), self.python)

    def known(self) -> MicrovmSupport:
        """Return whether microVMs work on this host, using only cached results of test boots."""
        if (missing := self._missing()) is not None:
            return missing
        self._load()
        kvm = self._tried.get("kvm")
        tcg = self._tried.get("tcg")
        if kvm == "":
            return MicrovmSupport("kvm", "QEMU with KVM")
        if kvm is None or (tcg is None and self.allow_emulation):
            return MicrovmSupport(None, "not tried yet with this kernel and QEMU", BUILD)
        if not self.allow_emulation:
            remedy = f"write allow_emulation = true under [sandbox]; or {_GET_KVM}"
            return MicrovmSupport(None, f"no KVM ({kvm}), and emulation is not allowed", remedy)
        if tcg:
            return MicrovmSupport(None, f"no KVM ({kvm}), and no emulation ({tcg})", BUILD)
        why = f"QEMU emulates the CPU, which is slow and less secure; no KVM ({kvm})"
        return MicrovmSupport("tcg", why, _GET_KVM)

    async def probe(self, *, again: bool = False) -> MicrovmSupport:
        """Boot test VMs to see whether KVM or emulation works. `again` ignores cached results."""
        async with self._probing:
            if self._missing() is None:
                self._load()
                before = self._tried
                tried = {} if again else dict(before)
                if "kvm" not in tried:
                    tried["kvm"] = _kvm_refusal() or await self._boot("kvm")
                # Emulation is the last resort, so always retry it after a failure.
                if tried["kvm"] and self.allow_emulation and tried.get("tcg") != "":
                    tried["tcg"] = await self._boot("tcg")
                if tried != before:
                    self._store(tried)
            return self.known()

    def _missing(self) -> MicrovmSupport | None:
        if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
            return MicrovmSupport(None, "no image for this system", "use Linux on x86-64")
        if not os.access(self.qemu, os.X_OK):
            return MicrovmSupport(None, "no QEMU", f"apt install qemu-system-x86, then: {BUILD}")
        if manifest_of(self.image) is None:
            return MicrovmSupport(None, f"no image in {self.image}", BUILD)
        return None

    def _load(self) -> None:
        """Load the cached results of test boots.

        Results are discarded if the kernel, QEMU, the image or access to KVM has changed since.
        """
        qemu = Path(self.qemu).stat()
        inputs = (os.uname(), qemu.st_size, qemu.st_mtime, manifest_of(self.image), _kvm_refusal())
        key = hashlib.sha256(repr(inputs).encode()).hexdigest()
        if key != self._key:
            self._key = key
            self._tried = {}
        with contextlib.suppress(OSError, ValueError, LookupError, TypeError):  # then probe again
            self._tried = self._tried | json.loads((self.image / _PROBES).read_bytes())[key]

    def _store(self, tried: dict[str, str]) -> None:
        self._tried = tried
        with contextlib.suppress(OSError):  # read-only: the next node tries again
            (self.image / _PROBES).write_text(json.dumps({self._key: tried}))

    async def _boot(self, accelerator: Accelerator) -> str:
        """Boot a test guest. Return the reason for its failure, or "" on success."""
        ours, theirs = socket.socketpair()
        program = JailPolicy(
            argv=("/bin/true",), memory_bytes=64 << 20, is_agent=True, loopback=theirs.fileno()
        )
        policy = self.machine(accelerator).around(program)
        with ours, theirs, trio.move_on_after(PROBE_S_MAX[accelerator]):
            try:
                async with running(policy, "full", command=self.command) as guest:
                    stderr = b"".join([piece async for piece in guest.stderr])
                    code = await guest.wait()
            except ProgramNotStarted as failure:
                return f"could not jail QEMU: {failure.why}"
            why = " ".join(stderr.decode(errors="replace").split())[-300:]
            return (why or f"exit code {code}") if code else ""
        return f"a guest did not boot within {PROBE_S_MAX[accelerator]:g} s"


def _kvm_refusal() -> str:
    return "" if os.access(KVM, os.R_OK | os.W_OK) else f"this user cannot open {KVM}"
