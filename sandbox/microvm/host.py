"""The host side of a microVM: starts QEMU, and proxies the program for the node.

It runs in the tier 2 jail, so a guest that compromises QEMU or this process is still confined like
a tier 2 program. When this process exits, the kernel kills QEMU.
"""

import contextlib
import ctypes
import mmap
import os
import signal
import socket
import subprocess
import time
from typing import Final

from sandbox.jail.launcher import EXIT_NOT_STARTED, SIGNALLED
from sandbox.jail.listeners import NAME_PORT, NAME_SERVER
from sandbox.microvm.plan import INITRD, KERNEL, MachinePlan
from sandbox.microvm.relay import LOOPBACK, MachineLost, Opcode, StreamRelay

QUESTIONS_MAX: Final = 256  # pending DNS queries; over this, the oldest is dropped
_CONSOLE_BYTES_MAX: Final = 2_000  # only the tail is kept
_TRANSLATED_MB: Final = 96  # the emulator's cache of translated code; its default is 1 GiB
_READ_TSC: Final = bytes.fromhex("0f31 48c1e220 4809d0 c3")  # rdtsc; shl rdx,32; or rax,rdx; ret
_KERNEL_CMDLINE: Final = (
    "console=ttyS0 loglevel=1 reboot=t panic=-1 oops=panic pci=off i8042.noaux no_timer_check"
    " cryptomgr.notests lsm=landlock,yama"
)


def main(plan: MachinePlan) -> int:
    """Run the VM until its program exits, and return the program's exit code."""
    ours, theirs = socket.socketpair()
    with theirs:
        qemu = subprocess.Popen(
            qemu_command(plan, theirs.fileno()),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=(theirs.fileno(),),
        )
    assert qemu.stdout is not None
    end = HostEnd(plan, ours.fileno(), pipes=(0, 1, os.dup(2)))
    end.watch_console(qemu.stdout.fileno())
    try:
        return end.run()
    except MachineLost as lost:
        with contextlib.suppress(subprocess.TimeoutExpired):
            qemu.wait(0.2)  # error output may arrive after the channel closes
        qemu.kill()
        console = (end.console + qemu.stdout.read(1 << 16))[-_CONSOLE_BYTES_MAX:]
        os.set_blocking(2, True)
        os.write(2, b"\n%s\nthe microVM failed: %s\n" % (console, str(lost).encode()))
        return SIGNALLED + signal.SIGSYS if qemu.wait() == -signal.SIGSYS else EXIT_NOT_STARTED


def qemu_command(plan: MachinePlan, channel: int) -> list[str]:
    """Return the QEMU command line that boots the microVM described by `plan`.

    The VM gets a serial console, a virtio port connected to the socket descriptor `channel`, and
    read-only access to the files in QEMU's jail.
    """
    cmdline = f"{_KERNEL_CMDLINE} AGENT_UID={os.getuid()} AGENT_GID={os.getgid()}"
    if plan.accelerator == "kvm":
        processor = "-accel kvm -cpu host"
    else:
        processor = f"-accel tcg,tb-size={_TRANSLATED_MB} -cpu max,la57=off"
        cmdline += f" tsc=reliable tsc_early_khz={_tsc_khz()}"
    options = f"""
        -machine microvm,rtc=on {processor} -smp 1 -m {plan.memory_mb}
        -nodefaults -no-user-config -display none -nic none -no-reboot -serial stdio
        -object main-loop,id=loop,thread-pool-max=4
        -chardev socket,id=channel,fd={channel}
        -device virtio-serial-device,max_ports=2 -device virtserialport,chardev=channel
        -fsdev local,id=files,path=/,security_model=none,readonly=on,multidevs=remap
        -device virtio-9p-device,fsdev=files,mount_tag=files
    """
    image = ("-kernel", f"{plan.image}/{KERNEL}", "-initrd", f"{plan.image}/{INITRD}")
    return [plan.qemu, *options.split(), *image, "-append", cmdline]


def _tsc_khz() -> int:
    """Measure the TSC frequency in kHz, which an emulated guest needs for its clock.

    Linux does not expose it to user space, and half of the guests that calibrate it themselves
    hang.
    """
    rights = mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC
    code = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE, rights)
    code.write(_READ_TSC)
    read = ctypes.CFUNCTYPE(ctypes.c_uint64)(ctypes.addressof(ctypes.c_char.from_buffer(code)))

    def sample() -> tuple[int, int]:
        tries = [(time.monotonic_ns(), read(), time.monotonic_ns()) for _ in range(50)]
        return min(tries, key=lambda attempt: attempt[2] - attempt[0])[:2]  # least interrupted

    began_ns, first = sample()
    time.sleep(0.02)
    ended_ns, last = sample()
    return (last - first) * 1_000_000 // (ended_ns - began_ns)


class HostEnd:
    """The host's end of the connection `channel` to a microVM.

    `pipes` are the stdin, stdout and stderr to relay for the program in the VM.
    """

    def __init__(self, plan: MachinePlan, channel: int, *, pipes: tuple[int, int, int]) -> None:
        self.console = b""
        self.relay = StreamRelay(
            channel, is_guest=False, ports=plan.ports, on_frame=self._take_frame
        )
        for number, descriptor in enumerate(pipes):
            self.relay.add_pipe(number, descriptor, reads=number == 0)
        self.names = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.names.connect((NAME_SERVER, NAME_PORT))
        self.relay.readers[self.names.fileno()] = self._answer
        self._questions: dict[int, tuple[int, bytes]] = {}  # by our id: the client's port and id
        self._asked = 0
        self._plan = plan
        self._code: int | None = None
        self._deadline = time.monotonic() + plan.boot_s_max
        self._if_late = f"the guest did not boot within {plan.boot_s_max:g} s"

    def watch_console(self, descriptor: int) -> None:
        """Start reading QEMU's output from `descriptor`, keeping its tail in `self.console`."""

        def read() -> None:
            piece = os.read(descriptor, 1 << 16)
            self.console = (self.console + piece)[-_CONSOLE_BYTES_MAX:]
            if not piece:
                del self.relay.readers[descriptor]

        self.relay.readers[descriptor] = read

    def run(self) -> int:
        """Relay the I/O of the program in the VM until it exits, and return its exit code.

        Raises `MachineLost` if the VM crashes, hangs or breaks the protocol.
        """
        while self._code is None or self.relay.has_output:
            if time.monotonic() >= self._deadline:
                raise MachineLost(self._if_late)
            self.relay.turn(self._deadline - time.monotonic())
        return self._code

    def _take_frame(self, kind: Opcode, number: int, payload: bytes) -> None:
        if kind is Opcode.NAME:
            self._ask(number, payload)
        elif kind is Opcode.EXIT:
            self._code = min(number, 255)
        else:
            self._deadline = time.monotonic() + self._plan.silence_s_max
            self._if_late = f"the guest hung for {self._plan.silence_s_max:g} s"
            if number and self._plan.a2a_port and not self.relay.listeners:
                self._listen()

    def _listen(self) -> None:
        try:
            self.relay.listeners.append(socket.create_server((LOOPBACK, self._plan.a2a_port)))
        except OSError as refused:
            raise MachineLost(
                f"could not listen on the agent's a2a_port: {refused.strerror}"
            ) from refused

    def _ask(self, port: int, query: bytes) -> None:
        """Forward a DNS query from the VM's UDP port `port` to the node's resolver.

        The query gets a new ID, because two clients in the VM may have chosen the same one.
        """
        self._asked = (self._asked + 1) % (1 << 16)
        self._questions[self._asked] = (port, query[:2])
        if len(self._questions) > QUESTIONS_MAX:
            del self._questions[next(iter(self._questions))]
        with contextlib.suppress(OSError):  # datagrams may be lost
            self.names.send(self._asked.to_bytes(2) + query[2:])

    def _answer(self) -> None:
        with contextlib.suppress(OSError, KeyError):
            answer = self.names.recv(1_024)
            port, client_id = self._questions.pop(int.from_bytes(answer[:2]))
            self.relay.send(Opcode.NAME, port, client_id + answer[2:])
