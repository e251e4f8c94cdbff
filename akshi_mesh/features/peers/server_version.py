"""Detect nats-server versions that are unsafe to expose to untrusted networks."""

import re
from typing import Final

# Before these versions, anyone can crash the server through its WebSocket port (CVE-2026-27889) or
# its leaf node port (GHSA-52jh-2xxh-pwh6).
_FIXED_VERSIONS: Final = ((2, 11, 14), (2, 12, 5))
_NUMBERS: Final = re.compile(r"([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})")


def is_unsafe(version: str) -> bool:
    """Return True if this nats-server version is known to be unsafe on a public port.

    >>> [is_unsafe(v) for v in ("2.9.10", "2.11.14", "2.12.4", "2.12.5-RC.1", "2.15.1", "")]
    [True, False, True, False, False, False]
    """
    if (found := _NUMBERS.match(version)) is None:
        return False
    numbers = tuple(map(int, found.groups()))
    return numbers < next(
        (fix for fix in _FIXED_VERSIONS if fix[:2] == numbers[:2]), _FIXED_VERSIONS[0]
    )
