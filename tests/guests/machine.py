"""Run a guest in QEMU, emulated, with one processor and no swap.

The guest reaches nothing but one port on this machine's loopback, at `OUTSIDE_URL`. From here, ssh
and its node are reached on loopback.
"""

import socket
import subprocess
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from testnet.processes import leash
from tests.guests.image import USER, Architecture

OUTSIDE_URL = "http://10.0.2.100:8080"  # also in lab/
WAIT_S = 900.0  # an emulated processor on a busy machine is a hundred times slower
POLL_S = 0.2
_BOARDS = {"x86_64": "q35", "aarch64": "virt"}
_CONSOLES = {"x86_64": "ttyS0", "aarch64": "ttyAMA0"}
_SSH_OPTIONS = (
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "KexAlgorithms=curve25519-sha256",  # the default takes an emulated processor seconds
    "LogLevel=ERROR",
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
)


class QemuMachine:
    """A guest whose files `image.build` has written into `folder`."""

    def __init__(
        self, architecture: Architecture, folder: Path, *, memory_mib: int, outside_port: int
    ) -> None:
        self.architecture = architecture
        self._folder = folder
        self._memory_mib = memory_mib
        self._outside_port = outside_port
        self._ssh_port, self.mesh_port = _free_ports(2)
        self._qemu = None

    @property
    def has_power(self) -> bool:
        return self._qemu is not None

    def power_on(self, *, clock_ahead: timedelta = timedelta()) -> None:
        assert self._qemu is None
        machine, folder = self.architecture.machine, self._folder
        network = (
            "user,id=net,restrict=on"
            f",hostfwd=tcp:127.0.0.1:{self._ssh_port}-:22"
            f",hostfwd=tcp:127.0.0.1:{self.mesh_port}-:4820"
            f",guestfwd=tcp:10.0.2.100:8080-cmd:busybox nc 127.0.0.1 {self._outside_port}"
        )
        argv = (
            *(f"qemu-system-{machine}", "-M", _BOARDS[machine], "-accel", "tcg"),
            *("-cpu", self.architecture.cpu, "-smp", "1"),
            *("-m", str(self._memory_mib), "-nodefaults", "-display", "none"),
            *("-rtc", f"base={datetime.now(UTC) + clock_ahead:%Y-%m-%dT%H:%M:%S}"),
            *("-kernel", folder / "vmlinuz", "-initrd", folder / "initrd.gz"),
            *("-append", f"console={_CONSOLES[machine]} quiet mitigations=off norandmaps"),
            *("-drive", f"file={folder}/disk.img,format=raw,if=none,id=disk"),
            *("-device", "virtio-blk-pci,drive=disk,romfile="),
            *("-netdev", network, "-device", "virtio-net-pci,netdev=net,romfile="),
            *("-chardev", f"file,id=console,path={folder}/console.log,append=on"),
            *("-serial", "chardev:console", "-no-reboot"),
        )
        self._qemu = subprocess.Popen([*leash(), *argv], stdin=subprocess.DEVNULL)

    def cut_power(self) -> None:
        """Kill QEMU. The guest loses everything that its kernel has not written to disk."""
        if (qemu := self._qemu) is not None:
            qemu.kill()
            qemu.wait()
            self._qemu = None

    def shut_down(self) -> None:
        self.run("systemctl poweroff", user="root", check=False)
        self._qemu.wait(WAIT_S)
        self._qemu = None

    def wait_login(self, *, user: str = USER) -> None:
        def logs_in():
            assert self._qemu.poll() is None, (self._folder / "console.log").read_text()
            # QEMU accepts a connection before the guest has a network, and it may stay silent.
            return self._ssh("true", user, connect_s=60).returncode == 0

        wait_until(logs_in, "login", poll_s=2)

    def run(self, script: str, *, user: str = USER, check: bool = True) -> str:
        """Log in, run `script`, log out, and return both of its outputs."""
        done = self._ssh(f"exec 2>&1; set -e; {script}", user)
        output = (done.stdout + done.stderr).decode(errors="replace")
        assert done.returncode == 0 or not check, f"{script}\n{output}"
        return output

    def write(self, path: str, data: bytes) -> None:
        script = f'umask 077; mkdir -p "$(dirname {path})"; cat > {path}'
        self._ssh(script, USER, data).check_returncode()

    def ssh_command(self, *more: str, user: str = USER, connect_s: int = 300) -> tuple[str, ...]:
        """Return the command that logs in, with `more` options."""
        options = [f"-o{option}" for option in (*_SSH_OPTIONS, f"ConnectTimeout={connect_s}")]
        login = ("-i", str(self._folder / "key"), "-p", str(self._ssh_port), f"{user}@127.0.0.1")
        return ("ssh", "-F", "/dev/null", *options, *more, *login)

    def _ssh(
        self, script: str, user: str, stdin: bytes = b"", *, connect_s: int = 300
    ) -> subprocess.CompletedProcess:
        argv = (*self.ssh_command(user=user, connect_s=connect_s), script)
        return subprocess.run(argv, input=stdin, capture_output=True, timeout=WAIT_S, check=False)


def wait_until(claim, what: str, *, wait_s: float = WAIT_S, poll_s: float = POLL_S):
    """Return the first true result of `claim`."""
    until_s = time.monotonic() + wait_s
    while not (found := claim()):
        assert time.monotonic() < until_s, f"no {what} within {wait_s:g} s"
        time.sleep(poll_s)
    return found


def _free_ports(count: int) -> list[int]:
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in listeners]
    for listener in listeners:
        listener.close()
    return ports
