"""Suggest a fix when an agent fails because it could not write a file in its jail.

Native libraries raise their own exceptions, so only the text of an error is common to them. The
runner has a copy of this module.
"""

import re
from typing import Final

_FULL: Final = re.compile(
    r"[Nn]o space left on device"
    r"|\[Errno 27\]|\(os error 27\)|EFBIG|SIGXFSZ"  # one file has reached the size of the folder
    r"|requested and \d{1,20} written"  # NumPy
    r"|max_temp_directory_size"  # DuckDB stops before the folder is full
)
_READ_ONLY: Final = re.compile(r"[Rr]ead-only file system")


def write_hint(error: str) -> str:
    """Return a suffix for the text `error` if it reports a failed write, or ""."""
    if _FULL.search(error):
        return "; /tmp and /dev/shm are limited: raise scratch_mb in [agents.limits]"
    if _READ_ONLY.search(error):
        return "; only /tmp is writable (in DuckDB: SET temp_directory = '/tmp')"
    return ""
