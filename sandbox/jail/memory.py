"""Measure the total memory of a process tree, including its kernel buffers.

Rlimits are per process. Only a cgroup can limit a whole tree, and few nodes may create one, so the
launcher adds up the memory itself and kills a program that exceeds its limit.

The kernel does not report how full a process's buffers are. Every socket and descriptor therefore
counts as full, and `sandbox.jail.calls` prevents enlarging them. `PinnedPages` covers what TCP
retains in excess of its buffer sizes.

An epoll watch uses only 200 bytes but is charged as a page, because all of a user's processes,
including the node, share a watch quota of 4% of memory (epoll(7)).
"""

import contextlib
import os
import resource
import time
from collections.abc import Iterator
from typing import Final

_PAGE_BYTES: Final = resource.getpagesize()
_PIPE_BYTES: Final = 16 * _PAGE_BYTES  # PIPE_DEF_BUFFERS
_SOCKET_EXTRA_BYTES: Final = 96 << 10  # overhead: one extra packet, options, the socket itself
_SOCKET_BYTES: Final = 212_992  # the usual default, if the sysctl is unreadable
# Sysctls for the program's network. Without them, one connection's buffers can grow to 36 MiB.
_SETTINGS: Final = {
    "ipv4/tcp_rmem": "4096 131072 262144",
    "ipv4/tcp_wmem": "4096 16384 262144",
    "ipv4/tcp_max_tw_buckets": "1024",
    # Otherwise, unacknowledged data would outlive the program by minutes.
    "ipv4/tcp_orphan_retries": "1",
    "ipv4/tcp_rto_max_ms": "2000",
    "core/somaxconn": "128",
    "core/optmem_max": "20480",
}
_PACKET_PINS_BYTES: Final = 256 << 10  # one reset throws away a whole send buffer
_PINNED_BYTES_MIN: Final = 256 << 20  # smaller changes may be caused by other programs
# Consecutive polls to skip while the program is idle. This is bounded, because other processes can
# change its share of shared pages.
_SKIPPED_POLLS_MAX: Final = 9
_SCRATCH: Final = (b"/tmp", b"/dev/shm")
# The /proc/meminfo fields that account for memory.
_EXPLAINED: Final = b"MemFree Active Inactive Unevictable Slab PageTables VmallocUsed Hugetlb"


class PinnedPages:
    """Estimates the kernel memory that a program's sockets pin without being charged for it.

    One byte in a TCP buffer can pin a 32 KiB page, up to 166 MiB per socket (measured). Such pages
    only show up as system memory that /proc/meminfo does not account for. `unexplained` is the
    number of unaccounted bytes before the program starts.
    """

    def __init__(self, unexplained: int) -> None:
        self._lowest = self._last = unexplained
        self._packets = 0
        self._suspected = 0  # memory growth while the program was sending packets

    def is_over(self, bytes_max: int, *, unexplained: int, packets: int, available: int) -> bool:
        """Return whether the program's sockets seem to pin over `bytes_max` of kernel memory.

        Growth in unaccounted memory is blamed on the program as far as its packets could have
        caused it. If the growth exceeds the available memory, all of it is blamed on the program.

        Args:
            bytes_max: The limit. Values below `_PINNED_BYTES_MIN` are raised to that minimum.
            unexplained: The bytes of system memory that /proc/meminfo does not account for.
            packets: The total number of packets on the program's loopback interface so far.
            available: The bytes of system memory that are still available.
        """
        possible = (packets - self._packets) * _PACKET_PINS_BYTES
        self._suspected += min(max(unexplained - self._last, 0), possible)
        self._last = unexplained
        self._packets = packets
        self._lowest = min(self._lowest, unexplained)
        growth = unexplained - self._lowest
        limit = max(bytes_max, _PINNED_BYTES_MIN)
        return growth > limit and (self._suspected > limit or growth > available)


class TreeMemory:
    """Measures the memory of a process tree, through a descriptor for /proc.

    Construct it in the host's namespaces. `descriptors_max` is the per-process descriptor limit.
    """

    def __init__(self, descriptors_max: int = 0) -> None:
        self._proc = os.open("/proc", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._descriptors_max = descriptors_max
        defaults = (self._setting(f"core/{direction}mem_default") for direction in "rw")
        self._socket_bytes = (max(defaults) or _SOCKET_BYTES) + _SOCKET_EXTRA_BYTES
        self._tcp_bytes = 0
        self._pinned: PinnedPages | None = None
        self._ran_ns: dict[int, int | None] = {}  # the CPU time of each process at the last poll
        self._skipped_polls = 0

    def close(self) -> None:
        os.close(self._proc)

    def limit_network(self) -> None:
        """Shrink the TCP buffers. Only call this inside the program's network namespace."""
        for name, value in _SETTINGS.items():
            # /proc/sys is read-only in containers. There we charge for the larger buffers.
            with contextlib.suppress(OSError):
                opened = os.open(f"sys/net/{name}", os.O_WRONLY | os.O_CLOEXEC, dir_fd=self._proc)
                try:
                    os.write(opened, value.encode())
                finally:
                    os.close(opened)
        self._tcp_bytes = sum(self._setting(f"ipv4/tcp_{direction}mem") for direction in "rw")
        self._pinned = PinnedPages(self._unexplained(self._read("meminfo")))

    def resident(self, root: int) -> int:
        """Return the bytes that the launcher `root`, its descendants and their files keep in RAM.

        A mapped file in /tmp or /dev/shm is also part of the RSS, but counts only once.
        """
        processes_kb = sum(
            number_after(b"\nVmRSS:", status) - number_after(b"\nRssShmem:", status)
            for _, status in self._tree(root)
        )
        files_bytes = sum(_used_bytes(f"/proc/{root}/root{path}") for path in self._scratch(root))
        return (processes_kb << 10) + files_bytes

    def _scratch(self, root: int) -> set[str]:
        """Return /tmp and /dev/shm, each only if it is a private tmpfs of process `root`.

        A WebAssembly worker sees the host's directories, as does a launcher while it starts, and a
        coding agent's /tmp is on disk. `statvfs` would report those file systems' whole usage.
        """
        of_host = {line.split()[2] for line in self._read("self/mountinfo").splitlines()}
        found = set()
        for line in self._read(f"{root}/mountinfo").splitlines():
            _, _, device, _, path, *_ = line.split()
            if path in _SCRATCH and b" - tmpfs " in line and device not in of_host:
                found.add(path.decode())
        return found

    def may_have_grown(self) -> bool:
        """Return whether the process tree's memory should be measured again.

        Return False if no process has used any CPU time since the last measurement, but only a few
        times in a row. This check is 50 times faster than a measurement, which takes 0.6 ms.
        """
        is_still = all(ns is not None and ns == _ran_ns(pid) for pid, ns in self._ran_ns.items())
        may_rest = is_still and bool(self._ran_ns) and self._skipped_polls < _SKIPPED_POLLS_MAX
        self._skipped_polls = self._skipped_polls + 1 if may_rest else 0
        return not may_rest

    def is_over(self, root: int, bytes_max: int, *, counts_tmpfs: bool = True) -> bool:
        """Return whether process `root` and its descendants use more than `bytes_max` of memory.

        Kernel buffers are included, and shared pages count once. Without `counts_tmpfs`, mapped
        tmpfs files are left out, which is only safe if the program has no other shared memory.
        """
        tree = self._tree(root)  # first, so that `may_have_grown` notices any later activity
        if self._pins_over(bytes_max):
            return True
        left = bytes_max - self._in_sockets()
        resident = {}
        for thread, status in tree:
            left -= self._descriptors(thread) * _PIPE_BYTES + (
                number_after(b"\nVmPTE:", status) << 10
            )
            left -= self._watches(thread, left // _PAGE_BYTES) * _PAGE_BYTES
            resident[thread] = number_after(b"\nVmRSS:", status) << 10
        if sum(resident.values()) <= left:
            return False
        # RSS overcounts shared pages. PSS is accurate but costs about 1 ms per 100 MiB.
        return sum(self._proportional(thread, counts_tmpfs) for thread in resident) > left

    def open_files(self, root: int) -> Iterator[os.stat_result]:
        """Yield the `stat` result of every file that the process tree has open."""
        ran_ns = self._ran_ns
        tree = self._tree(root)
        self._ran_ns = ran_ns  # this must not count as a memory poll
        for thread, _ in tree:
            with contextlib.suppress(OSError):  # the process exited
                for number in self._list(f"{thread}/fd"):
                    with contextlib.suppress(OSError):  # it was closed
                        yield os.stat(f"{thread}/fd/{number}", dir_fd=self._proc)

    def _pins_over(self, bytes_max: int) -> bool:
        counts = self._read("self/net/dev").partition(b" lo:")[2].split()
        if self._pinned is None or not counts or not (packets := int(counts[1])):
            return False
        machine = self._read("meminfo")
        return self._pinned.is_over(
            bytes_max,
            unexplained=self._unexplained(machine),
            packets=packets,
            available=number_after(b"MemAvailable:", machine) << 10,
        )

    def _unexplained(self, machine: bytes) -> int:
        explained = sum(number_after(b"\n%s:" % name, machine) for name in _EXPLAINED.split())
        # The per-CPU free lists are not included in MemFree.
        lists = self._read("zoneinfo").split(b" count:")[1:]
        free = sum(int(entry.split(maxsplit=1)[0]) for entry in lists) * _PAGE_BYTES
        return ((number_after(b"MemTotal:", machine) - explained) << 10) - free

    def _in_sockets(self) -> int:
        """Return an upper bound on socket memory in this namespace, including orphaned sockets."""
        counts = self._read("self/net/sockstat")
        sockets = number_after(b"sockets: used", counts)
        tcp_of_host = number_after(b" mem", counts) * _PAGE_BYTES
        return sockets * self._socket_bytes + min(sockets * self._tcp_bytes, tcp_of_host)

    def _tree(self, root: int) -> list[tuple[str, bytes]]:
        """Return the /proc directory and status of one live thread per process in the tree.

        The main thread may have exited, in which case it reports no memory or descriptors.
        """
        found = []
        waiting = [root]
        self._ran_ns = {}
        while waiting:
            pid = waiting.pop()
            status = b""
            self._ran_ns[pid] = _ran_ns(pid)  # before its children and its memory are read
            with contextlib.suppress(OSError):  # the process exited
                for number in self._list(f"{pid}/task"):
                    thread = f"{pid}/task/{number}"
                    waiting += map(int, self._read(f"{thread}/children").split())
                    if not status and b"\nVmRSS:" in (read := self._read(f"{thread}/status")):
                        status = read
                        found.append((thread, status))
        return found

    def _descriptors(self, thread: str) -> int:
        try:
            return len(self._list(f"{thread}/fd"))
        except PermissionError:  # hidden or exiting, so assume the worst
            return self._descriptors_max if self._resident(thread) else 0
        except OSError:
            return 0

    def _watches(self, thread: str, enough: int) -> int:
        """Count a process's epoll watches, stopping once the count exceeds `enough`."""
        count = 0
        with contextlib.suppress(OSError):  # the process exited
            for number in self._list(f"{thread}/fdinfo"):
                if count > enough:
                    break
                count += self._read(f"{thread}/fdinfo/{number}").count(b"\ntfd:")
        return count

    def _resident(self, thread: str) -> int:
        return number_after(b"\nVmRSS:", self._read(f"{thread}/status")) << 10

    def _proportional(self, thread: str, counts_tmpfs: bool) -> int:
        """Return a process's proportional set size (PSS) in bytes, falling back to its RSS."""
        rollup = self._read(f"{thread}/smaps_rollup")
        tmpfs_kb = 0 if counts_tmpfs else number_after(b"\nPss_Shmem:", rollup)
        return (number_after(b"\nPss:", rollup) - tmpfs_kb) << 10 or self._resident(thread)

    def _setting(self, name: str) -> int:
        """Return the last number in the network sysctl `name`, or 0."""
        words = self._read(f"sys/net/{name}").split()
        return int(words[-1]) if words else 0

    def _list(self, name: str) -> list[str]:
        opened = os.open(name, os.O_RDONLY | os.O_DIRECTORY, dir_fd=self._proc)
        try:
            return os.listdir(opened)
        finally:
            os.close(opened)

    def _read(self, name: str) -> bytes:
        with contextlib.suppress(OSError):  # the process has ended
            opened = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._proc)
            try:
                return b"".join(iter(lambda: os.read(opened, 1 << 16), b""))
            finally:
                os.close(opened)
        return b""


def _used_bytes(mount: str) -> int:
    try:
        usage = os.statvfs(mount)
    except OSError:  # the process has ended
        return 0
    return (usage.f_blocks - usage.f_bfree) * usage.f_frsize


def _ran_ns(pid: int) -> int | None:
    """Return a process's total CPU time in nanoseconds, or None if unavailable."""
    try:
        return time.clock_gettime_ns(~pid << 3 | 2) or None  # see clock_getcpuclockid(3)
    except OSError:
        return None


def number_after(label: bytes, text: bytes) -> int:
    """Return the number after the first `label` in `text`, or 0."""
    words = text.partition(label)[2].split(maxsplit=1)
    return int(words[0]) if words else 0
