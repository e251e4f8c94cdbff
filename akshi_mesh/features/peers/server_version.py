"""Say whether a version of nats-server is unsafe where strangers reach it."""

import re
from typing import Final

# Before these, anybody can end the server at its WebSocket port (CVE-2026-27889), or at its port
# for leaf nodes (GHSA-52jh-2xxh-pwh6).
_MENDED: Final = ((2, 11, 14), (2, 12, 5))
_NUMBERS: Final = re.compile(r"([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})")


def is_unsafe(version: str) -> bool:
    """Return True if `version` is known to be unsafe on a public port.

    >>> [is_unsafe(one) for one in ("2.9.10", "2.11.14", "2.12.4", "2.12.5-RC.1", "2.15.1", "")]
    [True, False, True, False, False, False]
    """
    if (found := _NUMBERS.match(version)) is None:
        return False
    numbers = tuple(map(int, found.groups()))
    return numbers < next((one for one in _MENDED if one[:2] == numbers[:2]), _MENDED[0])
