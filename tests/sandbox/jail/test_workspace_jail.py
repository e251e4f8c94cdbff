"""Toolchains work in the workspace jail, which exposes only the paths that the owner listed."""

import errno
import os
import socket
from pathlib import Path

import pytest

from sandbox.errors import InvalidAgent, JailMissing
from sandbox.hostcall import AttemptLimits
from sandbox.jail.launcher import EXIT_MEMORY
from sandbox.runtimes import obstacles
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.program import COMMAND
from sandbox.runtimes.native.runtime import NativeRuntime
from tests.attacks.jail_helpers import AS_USER, IS_ROOT, SYSTEM_PYTHON
from tests.sandbox.fakes import FakeNode
from tests.sandbox.jail.wider_world import Workplace, needs_wider_jail, work
from tests.sandbox.runtimes.native_world import folder, native
from tests.sandbox.runtimes.user_namespaces import NO_USERS

__all__ = ["folder", "work"]
pytestmark = [pytest.mark.slow("processes"), needs_wider_jail]
needs_root = pytest.mark.skipif(not IS_ROOT, reason="only root can be other users")

TOOLS = """
printf '#!/bin/sh\\necho ran\\n' > run.sh; chmod +x run.sh; ./run.sh
cp -a run.sh /tmp/copy; /tmp/copy
cat <(echo substituted); { echo written > /dev/stderr; } 2>&1 | cat
mkfifo fifo; head -c 3 /dev/zero | wc -c
git init -q .; git add run.sh; git commit -qm first; git log --format=%an
readlink /proc/self/exe > /dev/null; grep -c ^MemTotal /proc/meminfo
echo kept > ~/note
"""
CALLS = """
import ctypes, mmap, os, pty, signal, socket
child, terminal = pty.fork()
if child == 0:
    os.write(os.open("/dev/tty", os.O_WRONLY), b"%d" % (os.getsid(0) == os.getpid()))
    signal.pause()
assert os.read(terminal, 1) == b"1"
os.killpg(child, signal.SIGKILL)
libc = ctypes.CDLL(None)
assert libc.prctl(1, signal.SIGTERM, 0, 0, 0) == 0  # PR_SET_PDEATHSIG
assert libc.inotify_add_watch(libc.inotify_init1(0), b".", 0x100) > 0
socket.socketpair(type=socket.SOCK_SEQPACKET)
for name in ("/tmp/socket", "socket", "\\0abstract"):
    server = socket.create_server(name, family=socket.AF_UNIX)
    socket.socket(socket.AF_UNIX).connect(name)
os.posix_fallocate(os.open("file", os.O_CREAT | os.O_RDWR), 0, 8192)
mmap.mmap(-1, 8 << 30, flags=mmap.MAP_PRIVATE | 0x4000)  # MAP_NORESERVE
mmap.mmap(-1, 16 << 40, flags=mmap.MAP_PRIVATE | 0x4000)  # as AddressSanitizer
assert socket.if_nameindex() == [(1, "lo")]
assert (socket.getprotobyname("tcp"), socket.getservbyname("http")) == (6, 80)
assert "ID=" in open("/etc/os-release").read()
print("all work")
"""
# This script tries to bring up `lo` and prints the error. Other socket families are refused.
NETLINK = """
import socket, struct
link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
link.send(struct.pack("=IHHIIBxHiII", 32, 16, 5, 1, 0, 0, 0, 1, 1, 1))  # RTM_NEWLINK
print(-struct.unpack_from("=i", link.recv(4096), 16)[0])
try:
    socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 15)  # NETLINK_KOBJECT_UEVENT
except PermissionError:
    print("refused")
"""
SHARED = """
import ctypes, mmap
try:
    print(len(mmap.mmap(-1, 4096)))
except PermissionError:
    print("refused")
print(ctypes.CDLL(None).shmget(0, 4096, 0o600))  # the first segment of a namespace has the id 0
"""


async def test_shell_tools_work_and_files_are_kept(work: Workplace) -> None:
    ended = await work.shell(TOOLS)
    assert ended.errors == ""
    assert ended.out.split() == ["ran", "ran", "substituted", "written", "3", "agent", "1"]
    again = await work.shell("cat ~/note; ./run.sh; ls /tmp")
    assert again.out.split() == ["kept", "ran"]


async def test_terminals_sessions_sockets_inotify_and_reservations_work(work: Workplace) -> None:
    ended = await work.run(work.policy(SYSTEM_PYTHON, "-c", CALLS))
    assert (ended.errors, ended.out) == ("", "all work\n")


async def test_chown_works_only_with_own_ids_and_files(work: Workplace) -> None:
    (shown := work.top / "shown").touch()
    tries = ("$me file", "0 file", ":0 file", f"$me {shown}")
    script = "".join(f"; chown {words} && echo yes || echo no" for words in tries)
    ended = await work.shell(f"me=$(id -u):$(id -g); touch file{script}", readable=[str(shown)])
    assert ended.out.split() == ["yes", "no", "no", "no"]


async def test_program_cannot_reconfigure_its_network(work: Workplace) -> None:
    ended = await work.run(work.policy(SYSTEM_PYTHON, "-c", NETLINK))
    assert (ended.errors, ended.out.split()) == ("", [str(errno.EPERM), "refused"])


async def test_shared_memory_requires_a_cgroup(work: Workplace) -> None:
    claimed = work.policy(SYSTEM_PYTHON, "-c", SHARED, has_group=True)
    assert (await work.run(claimed)).out.split() == ["refused", "-1"]
    work.pretend_group()
    ended = await work.run(work.policy(SYSTEM_PYTHON, "-c", SHARED))
    assert (ended.errors, ended.out.split()) == ("", ["4096", "0"])


async def test_shared_memory_counts_against_memory_limit(work: Workplace) -> None:
    script = (
        "import mmap, time; kept = mmap.mmap(-1, 96 << 20)\n"
        "for _ in range(96): kept.write(b'x' * (1 << 20))\ntime.sleep(20)"
    )
    work.pretend_group()
    ended = await work.run(work.policy(SYSTEM_PYTHON, "-c", script, memory_bytes=64 << 20))
    assert ended.code == EXIT_MEMORY


async def test_touched_pages_of_huge_mapping_count_against_memory_limit(work: Workplace) -> None:
    script = (
        "import mmap, signal; kept = mmap.mmap(-1, 16 << 40, flags=mmap.MAP_PRIVATE | 0x4000)\n"
        "for _ in range(96): kept.write(b'x' * (1 << 20))\nsignal.pause()"
    )
    ended = await work.run(work.policy(SYSTEM_PYTHON, "-c", script, memory_bytes=64 << 20))
    assert ended.code == EXIT_MEMORY


async def test_readable_path_can_be_executed_but_not_changed(work: Workplace) -> None:
    tool = work.top / "tools" / "hello"
    tool.parent.mkdir()
    tool.write_text("#!/bin/sh\necho hello\n")
    tool.chmod(0o777)
    ended = await work.shell(f"{tool}; echo >> {tool}", readable=[str(tool.parent)])
    assert ended.out == "hello\n"
    assert "Read-only file system" in ended.errors


@needs_root
@pytest.mark.parametrize("work", ["as we are"], indirect=True)
async def test_root_needs_no_user_namespace(work: Workplace) -> None:
    work.command = (*COMMAND[:-1], "-c", NO_USERS)
    ended = await work.shell("id -u; touch file; echo written > /dev/stderr")
    assert (ended.out, ended.errors) == ("65534\n", "written\n")


@pytest.mark.parametrize("work", ["as we are"], indirect=True)
def test_readable_rejects_paths_with_credentials_sockets_or_pipes(
    work: Workplace, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("owner/.ssh", "backup/old/.aws", "served", "piped"):
        (work.top / name).mkdir(parents=True)
    monkeypatch.setenv("HOME", str(work.top / "owner"))
    (work.top / "link").symlink_to(work.home)
    os.mkfifo(work.top / "piped" / "fifo")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(work.top / "served" / "socket"))
    for path, why in {
        "missing": "nothing at this path",
        "node/workspaces": "the node's private files",
        "link": "the node's private files",
        ".": "the node's private files",
        "owner": "whole home directory",
        "owner/.ssh": "stores credentials",
        "backup": "stores credentials",
        "served": "leads to a program outside",
        "piped": "leads to a program outside",
        "/proc/sys": "reserved by the jail",
    }.items():
        with pytest.raises(InvalidAgent, match=why):
            work.policy("/bin/true", readable=[str(work.top / path)])


def test_remove_deletes_deep_unreadable_tree_without_following_links(tmp_path: Path) -> None:
    (tmp_path / "kept").mkdir()
    (tmp_path / "kept" / "file").touch()
    deep = tmp_path / "tree" / ("d/" * 50)
    deep.mkdir(parents=True)
    (deep / "link").symlink_to(tmp_path / "kept")
    deep.chmod(0)
    workspace_jail.remove(tmp_path / "tree")
    assert [path.name for path in tmp_path.rglob("*")] == ["kept", "file"]


@needs_root
async def test_masked_proc_is_reported_with_a_hint(
    monkeypatch, tmp_path: Path, folder: Path
) -> None:
    """Docker masks files in /proc, as this mount namespace does."""
    cover = 'mount --bind /dev/null /proc/cmdline && exec "$@"'
    command = ("/usr/bin/unshare", "--mount", "/bin/sh", "-c", cover, "-", *AS_USER)
    monkeypatch.setattr(obstacles, "ROOT", tmp_path)
    assert workspace_jail.probe(AS_USER) is None
    assert "ProtectKernelTunables" in workspace_jail.probe(command).remedy
    runtime = NativeRuntime(lines=FakeNode(), command=command)
    image = await runtime.prepare(native(folder, "", protocol="acp", workspace=str(tmp_path)))
    with pytest.raises(JailMissing, match="the workspace jail is unavailable: parts of /proc"):
        await runtime.start(image, AttemptLimits(fuel=1))
    (tmp_path / ".dockerenv").touch()
    assert "systempaths=unconfined" in obstacles.of_namespaces("proc", errno.EPERM).remedy
