"""The record of the node's last crash, which `status` and `doctor` report."""

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from akshi_mesh.process.stacks import Stack, place_of, stack_in_dump

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import CrashInfo
    from akshi_mesh.process.home import Home

FORMAT: Final = 1
FORMAT_WITH_STACK: Final = 2
RECENT_MS: Final = 7 * 86_400_000  # `status` warns about a crash for a week
_TIME_MS_MAX: Final = 1 << 47  # about the year 6400, which `time.localtime` can still convert


def save_crash(home: Home, crash: CrashInfo, stack: Stack = ()) -> None:
    """Store `crash` if possible. A full or failing disk may be the very cause of the crash."""
    record = {"format": FORMAT, **crash}
    if stack:
        record |= {"format": FORMAT_WITH_STACK, "stack": stack}
    with suppress(OSError):
        home.crash_path.write_text(json.dumps(record), encoding="ascii")


def crash_from_hang(stack: Stack, at_ms: int) -> CrashInfo:
    return {"at_ms": at_ms, "why": f"its event loop hung in {place_of(stack)}"}


def fatal_hang(home: Home) -> tuple[CrashInfo, Stack] | None:
    """Return the hang that killed the last run before it could write a crash record, if any."""
    with suppress(OSError):
        stack = stack_in_dump(home.hang_path.read_text(encoding="ascii", errors="replace"))
        if stack:
            return crash_from_hang(stack, home.hang_path.stat().st_mtime_ns // 1_000_000), stack
    return None


def last_crash(home: Home) -> CrashInfo | None:
    """Return the last recorded crash, or None if the record is missing or unreadable."""
    if hang := fatal_hang(home):
        return hang[0]
    with suppress(OSError, ValueError):
        match json.loads(home.crash_path.read_bytes()):
            case {"at_ms": int(at_ms), "why": str(why)} if 0 <= at_ms < _TIME_MS_MAX:
                return {"at_ms": at_ms, "why": why}
    return None


def describe_crash(crash: CrashInfo) -> str:
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(crash["at_ms"] // 1_000))
    return f"the node crashed at {when} ({crash['why']}); see node.crashed in its log"


def crash_warnings(crash: CrashInfo | None) -> list[str]:
    """Return a warning if `crash` happened within the last week."""
    if crash is None or time.time() * 1_000 - crash["at_ms"] > RECENT_MS:
        return []
    return [describe_crash(crash)]
