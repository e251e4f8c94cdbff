"""The allowlist of non-secret files in /etc that toolchains need in the workspace jail.

Where a directory may contain passwords, only its safe files are listed. Maven's `settings.xml` and
Java's `management` and `net.properties` are deliberately excluded.
"""

import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

ETC = Path("/etc")  # tests point this at a fake directory
_JAVA: Final = "java*openjdk"  # as Debian and Arch name it
_PATTERNS: Final = (
    *("os-release", "debian_version", "lsb-release", "timezone", "locale.alias", "shells"),
    *("services", "protocols", "mime.types", "fonts", "ld.so.conf", "ld.so.conf.d"),
    *(f"{_JAVA}/{name}" for name in ("security", "jfr", "jvm*.cfg", "logging.properties")),
    f"{_JAVA}/jaxp.properties",
    *("maven/m2.conf", "maven/logging"),
)


def public_files(patterns: Sequence[str] = _PATTERNS) -> list[str]:
    """Return the allowlisted /etc paths that exist and are world-readable. Does blocking I/O."""
    return [str(path) for pattern in patterns for path in ETC.glob(pattern) if _is_public(path)]


def _is_public(path: Path) -> bool:
    """Return whether `path` and everything under it is world-readable."""
    try:
        modes = [path.stat().st_mode]
        for folder, folders, files in os.walk(path):
            modes += [os.lstat(os.path.join(folder, name)).st_mode for name in (*folders, *files)]
    except OSError:
        return False
    return all(mode & stat.S_IROTH for mode in modes)
