"""Enforce a workspace's disk space and file count limits.

File system quotas require root, so the launcher measures usage itself and kills a program that
exceeds its limit. Two checks work together:

- The limit. A workspace cannot grow by more than its file system does, which is cheap to query.
  Whenever that growth could have exceeded the limit, the launcher rescans the files.
- The reserve. A program can evade a scan, for example by moving files during it. It is therefore
  also killed when the file system is down to its reserve, no matter who used the space.

`sandbox.jail.calls` forbids allocating space without writing it, which bounds the growth rate.
"""

import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final

from sandbox.jail.policy import WORK_DIRECTORIES, CannotJail, JailPolicy

DEPTH_MAX: Final = 200  # directory levels; a scan keeps two descriptors open per level
_BLOCK_BYTES: Final = 512  # the unit of st_blocks
_RESERVED_FILES: Final = 50_000  # or 5% of all inodes, on a small file system
_BYTES_PER_S_MAX: Final = 8 << 30  # worst case: several processes writing to the page cache
_PAUSE_S_MIN: Final = 0.02  # between polls; also the scan time per poll
_RECOUNT_S: Final = 10.0  # rescan regularly, since deletions elsewhere can mask growth
_RECOUNT_PAUSES: Final = 50  # idle time as a multiple of the scan time, to bound the overhead
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_REMEDY: Final = (
    "raise the limit, or remove the workspace; task checkout can still retrieve the work"
)


class Uncountable(Exception):
    """Part of a workspace could not be scanned for disk usage."""


class Tally:
    """A running total of bytes and files on disk. A hard-linked file's bytes count only once."""

    def __init__(self) -> None:
        self.bytes = self.files = 0
        self._seen: set[int] = set()

    def add(self, state: os.stat_result) -> None:
        self.files += 1
        if state.st_nlink != 1 and not stat.S_ISDIR(state.st_mode):
            if state.st_ino in self._seen:
                return
            self._seen.add(state.st_ino)
        self.bytes += state.st_blocks * _BLOCK_BYTES


def files_in(place: int, names: Iterable[str] = WORK_DIRECTORIES) -> Iterator[os.stat_result]:
    """Yield the `lstat` result of everything under `names` in the directory descriptor `place`.

    Raises:
        Uncountable: A directory is nested too deeply, or cannot be read.
    """
    for name in names:
        yield from _files_below(place, name, 0)


def _files_below(above: int, name: str, depth: int) -> Iterator[os.stat_result]:
    if depth > DEPTH_MAX:
        raise Uncountable(f"directories are nested more than {DEPTH_MAX} deep")
    try:
        opened = os.open(name, _DIRECTORY, dir_fd=above)
        try:
            with os.scandir(opened) as entries:
                for entry in entries:
                    try:
                        yield (state := entry.stat(follow_symlinks=False))
                    except FileNotFoundError:
                        continue
                    if stat.S_ISDIR(state.st_mode):
                        yield from _files_below(opened, entry.name, depth + 1)
        finally:
            os.close(opened)
    except FileNotFoundError, NotADirectoryError:  # removed or replaced during the scan
        return
    except OSError as failure:
        raise Uncountable(f"a directory cannot be read: {failure.strerror}") from failure


class DiskWatch:
    """Monitors the disk usage of the workspace in `policy`. Call `close` when done.

    `open_files` returns the `stat` result of each file that the program has open.
    """

    def __init__(
        self, policy: JailPolicy, open_files: Callable[[], Iterable[os.stat_result]]
    ) -> None:
        self._policy = policy
        self._open_files = open_files
        self._place = os.open(policy.workspace, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._device = os.fstat(self._place).st_dev
        self._last = os.fstatvfs(self._place)
        self._tally = Tally()
        self._grown_bytes = self._grown_files = 0  # since the last scan started
        self._counting: Iterator[os.stat_result] | None = None
        self._began = self._ended = 0.0  # times of the last scan

    def close(self) -> None:
        os.close(self._place)

    @property
    def pause_s(self) -> float:
        """The delay until the next poll, based on how soon the program could exceed a limit."""
        room = min(
            self._policy.disk_bytes - self._tally.bytes - self._grown_bytes,
            self._last.f_bavail * self._last.f_frsize - self._policy.reserve_bytes,
        )
        return _PAUSE_S_MIN if self._counting else max(room / _BYTES_PER_S_MAX, _PAUSE_S_MIN)

    def require_room(self) -> None:
        """Scan the workspace before the program starts. Raise `CannotJail` if over a limit."""
        self._begin(())
        if why := self._why_short() or self._count(until=float("inf")):
            raise CannotJail(why)

    def why_over(self) -> str:
        """Continue the disk usage scan briefly, and return which limit is exceeded, or "" if none.

        The caller must kill the program if the result is not empty.
        """
        before = self._last
        self._last = os.fstatvfs(self._place)
        self._grown_bytes += max(before.f_bfree - self._last.f_bfree, 0) * before.f_frsize
        self._grown_files += max(before.f_ffree - self._last.f_ffree, 0)
        now = time.monotonic()
        if self._counting is None and self._is_due(now):
            self._begin(self._open_files())
        return self._why_short() or self._count(until=now + _PAUSE_S_MIN)

    def _is_due(self, now: float) -> bool:
        may_be_over = (
            self._tally.bytes + self._grown_bytes > self._policy.disk_bytes
            or self._tally.files + self._grown_files > self._policy.files_max
        )
        took_s = self._ended - self._began
        pause_s = took_s if may_be_over else max(_RECOUNT_S, _RECOUNT_PAUSES * took_s)
        return now >= self._ended + pause_s

    def _begin(self, open_files: Iterable[os.stat_result]) -> None:
        self._began = time.monotonic()
        self._tally = Tally()
        self._grown_bytes = self._grown_files = 0
        # Deleted files still occupy space for as long as they are open.
        removed = (file for file in open_files if not file.st_nlink and file.st_dev == self._device)
        names = ["tmp"] if self._policy.is_read_only else WORK_DIRECTORIES
        self._counting = chain(files_in(self._place, names), removed)

    def _count(self, *, until: float) -> str:
        if self._counting is None:
            return ""
        policy = self._policy
        tally = self._tally
        try:
            for state in self._counting:
                tally.add(state)
                if tally.bytes > policy.disk_bytes:
                    return f"the workspace has more than {policy.disk_bytes >> 20:,} MiB; {_REMEDY}"
                if tally.files > policy.files_max:
                    return f"the workspace has more than {policy.files_max:,} files; {_REMEDY}"
                if time.monotonic() > until:
                    return ""
        except Uncountable as failure:
            remedy = "remove the workspace; task checkout can still retrieve the work"
            return f"the workspace cannot be measured: {failure}; {remedy}"
        self._counting = None
        self._ended = time.monotonic()
        return ""

    def _why_short(self) -> str:
        disk = self._last
        reserve = self._policy.reserve_bytes
        if disk.f_bavail * disk.f_frsize < reserve:
            return f"the workspace's disk has less than {reserve >> 20:,} MiB free; free up space"
        if disk.f_favail < min(_RESERVED_FILES, disk.f_files // 20):  # btrfs shows 0 of 0
            return "the workspace's disk has few inodes left; remove files"
        return ""
