"""PID 1 of a microVM: starts the program in its jail, and proxies the node for it.

It uses the tier 2 jail, so a program sees the same files, limits and errors in both tiers.
"""

import contextlib
import fcntl
import os
import socket
import time
from typing import Final, NoReturn

from sandbox.jail import calls, launcher
from sandbox.kernel import libc, seccomp
from sandbox.microvm.plan import LOOPBACK_DESCRIPTOR, POLICY_PATH, MachinePlan
from sandbox.microvm.relay import LOOPBACK, Opcode, StreamRelay
from sandbox.worker.confine import UNPRIVILEGED_ID

_CHANNEL: Final = 3  # opened by the image's init script
_SIOCGSKNS: Final = 0x894C  # opens the network namespace of a socket
_ALIVE_S: Final = 2.0
_POLL_S: Final = 0.1  # retry interval while the program is not listening yet


def main(plan: MachinePlan) -> int:
    """Run the program and relay its I/O until the host stops the VM."""

    def answer(_kind: Opcode, port: int, message: bytes) -> None:
        with contextlib.suppress(OSError):  # datagrams may be lost
            names.sendto(message, (LOOPBACK, port))

    def ask() -> None:
        query, (_, port) = names.recvfrom(1_024)
        relay.send(Opcode.NAME, port, query)

    def report_exit() -> None:
        del relay.readers[ended]
        relay.send(Opcode.EXIT, launcher.exit_code(os.waitpid(launcher_pid, 0)[1]))

    relay = StreamRelay(_CHANNEL, is_guest=True, ports=(plan.a2a_port,), on_frame=answer)
    launcher_pid, sockets = _start(relay, sockets_max=2 + len(plan.ports))
    ended = libc.pidfd_open(launcher_pid)
    relay.readers[ended] = report_exit
    if sockets:  # otherwise the launcher failed, and reports why
        names, connector, *relay.listeners = sockets
        relay.readers[names.fileno()] = ask
        # Join the program's network namespace, so that we can connect to its A2A port.
        network = fcntl.ioctl(connector, _SIOCGSKNS)
        libc.syscall(calls.number_of("setns", seccomp.X86_64), network, 0)
    os.nice(-20)  # a busy program must not look like a hung guest
    is_awaited = bool(plan.a2a_port)
    due = 0.0
    while True:
        if time.monotonic() >= due:
            is_awaited = is_awaited and not _listens(plan.a2a_port)
            relay.send(Opcode.ALIVE, not is_awaited)
            due = time.monotonic() + (_POLL_S if is_awaited else _ALIVE_S)
        relay.turn(due - time.monotonic())


def _listens(port: int) -> bool:
    with socket.socket() as trial:
        trial.settimeout(_ALIVE_S)
        return trial.connect_ex((LOOPBACK, port)) == 0


def _start(relay: StreamRelay, *, sockets_max: int) -> tuple[int, list[socket.socket]]:
    """Start the jail's launcher process, with its stdio attached to `relay`.

    Return its PID, and the sockets that it created in the jail's network namespace.
    """
    theirs = []
    for number in range(3):
        reading, writing = os.pipe()
        relay.add_pipe(number, reading if number else writing, reads=number > 0)
        theirs.append(writing if number else reading)
    lifeline, _ = os.pipe()  # stays open as long as the machine runs
    ours, loopback = socket.socketpair()
    launcher_pid = os.fork()
    if launcher_pid == 0:
        os.dup2(loopback.fileno(), LOOPBACK_DESCRIPTOR)
        _be_launcher(theirs, lifeline)
    for descriptor in (*theirs, loopback.detach()):
        os.close(descriptor)
    with ours:
        _, descriptors, _, _ = socket.recv_fds(ours, 1, sockets_max)
    return launcher_pid, [socket.socket(fileno=fd) for fd in descriptors]


def _be_launcher(pipes: list[int], lifeline: int) -> NoReturn:
    for number, descriptor in enumerate(pipes):
        os.dup2(descriptor, number)
    # Run as QEMU's user. Files of all other groups appear with this group, and the host enforces
    # access to them.
    os.setgroups([UNPRIVILEGED_ID])
    os.setgid(int(os.environ["AGENT_GID"]))
    os.setuid(int(os.environ["AGENT_UID"]))
    libc.prctl(libc.PR_SET_DUMPABLE, 1)  # else its files in /proc belong to root
    descriptors = (os.open(POLICY_PATH, os.O_RDONLY), lifeline, os.dup(2))
    os._exit(launcher.main(["full", *map(str, descriptors)]))
