"""Kernel memory that is charged to no process still counts toward a native agent's limit."""

from pathlib import Path

import pytest
import trio

from sandbox.ports import AttemptFailed
from sandbox.runtimes.native.program import COMMAND
from tests.sandbox.runtimes.native_world import Clerk, native, needs_jail

pytestmark = pytest.mark.slow("processes")

PIN = """
import os, socket, time
assert os.getppid() == 1 and not os.path.exists("/proc/self/status"), "only in the jail"
server, kept = socket.create_server(("127.0.0.1", 0)), []
def connection():
    kept.append((socket.create_connection(server.getsockname()), server.accept()[0]))
    kept[-1][0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return kept[-1]
filler, drain = connection()
for _ in range(50):  # 600 MiB at most
    sender, receiver = connection()
    receiver.setsockopt(socket.IPPROTO_IP, 21, 255)  # IP_MINTTL: it acknowledges nothing
    for _ in range(3_000):
        sender.send(b"x")
        filler.sendall(bytes(4_095))
        drain.recv(4_095, socket.MSG_WAITALL)
time.sleep(20)
"""
WATCH = """
import ctypes, os, select, time
assert os.getppid() == 1 and not os.path.exists("/proc/self/status"), "only in the jail"
ctypes.CDLL(None).prctl(4, {is_dumpable})  # PR_SET_DUMPABLE: 0 hides /proc/PID/fd
polls = [select.epoll() for _ in range(40)]
files, numbers = [os.eventfd(0) for _ in range(40)], range(200, 250)
for file in files:  # 80,000 watches
    for number in numbers:
        os.dup2(file, number)
        for poll in polls:
            poll.register(number)
time.sleep(20)
"""


@needs_jail
@pytest.mark.usefixtures("one_at_a_time")
async def test_pages_pinned_by_sockets_count_toward_memory_limit(
    nursery: trio.Nursery, folder: Path
) -> None:
    clerk = Clerk(nursery, COMMAND)
    await clerk.start(native(folder, PIN))
    why = "the program's processes used more than 256 MiB (memory_mb)"
    assert await clerk.run() == AttemptFailed("guest-error", why)


@needs_jail
@pytest.mark.parametrize("is_dumpable", [1, 0])
async def test_epoll_watches_count_toward_memory_limit(
    nursery: trio.Nursery, folder: Path, is_dumpable: int
) -> None:
    """All of a user's processes share one quota. Exhausting it would stop the node from accepting
    connections.
    """
    clerk = Clerk(nursery, COMMAND)
    await clerk.start(native(folder, WATCH.format(is_dumpable=is_dumpable)))
    why = "the program's processes used more than 256 MiB (memory_mb)"
    assert await clerk.run() == AttemptFailed("guest-error", why)
