"""Format times, sizes and counts as human-readable text."""

import time


def when(at_ms: int) -> str:
    """Format a timestamp as local time, in a form that `--until` accepts."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at_ms / 1000))


def duration(seconds: float) -> str:
    """Format a duration using its two largest units, such as ``2 h 5 min``."""
    units = (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1))
    parts: list[str] = []
    rest = int(seconds)
    for name, size in units:
        if rest >= size and len(parts) < 2:
            parts.append(f"{rest // size} {name}")
            rest %= size
    return " ".join(parts) or f"{seconds:.2f} s"


def size(count: float) -> str:
    """Format a byte count in human-readable units."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 999.5:
            return f"{count:.3g} {unit}"
        count /= 1_000
    return f"{count:,.1f} TB"


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, such as ``1 agent`` or ``2 agents``."""
    if count == 1:
        return f"1 {noun}"
    return f"{count} {noun[:-1]}ies" if noun.endswith("y") else f"{count} {noun}s"
