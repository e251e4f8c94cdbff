"""The files of /etc that the system's tool chains need, and that hold no secret.

This is an allowlist for the wider jail. Of a folder that may hold a password, it names only the
other files: Maven's `settings.xml`, Java's `management` and `net.properties` stay out.
"""

import os
import stat
from pathlib import Path
from typing import Final

ETC = Path("/etc")  # tests describe other machines below a folder
_JAVA: Final = "java*openjdk"  # as Debian and Arch name it
_PATTERNS: Final = (
    *("os-release", "debian_version", "lsb-release", "timezone", "locale.alias", "shells"),
    *("services", "protocols", "mime.types", "fonts", "ld.so.conf", "ld.so.conf.d"),
    *(f"{_JAVA}/{name}" for name in ("security", "jfr", "jvm*.cfg", "logging.properties")),
    f"{_JAVA}/jaxp.properties",
    *("maven/m2.conf", "maven/logging"),
)


def public_files() -> list[str]:
    """Return those of these paths that exist here, and that each user may read. Blocks."""
    return [str(path) for pattern in _PATTERNS for path in ETC.glob(pattern) if _is_public(path)]


def _is_public(path: Path) -> bool:
    """Return whether each user may read `path`, and each file below it that is no link."""
    try:
        modes = [path.stat().st_mode]
        for folder, folders, files in os.walk(path):
            modes += [os.lstat(os.path.join(folder, name)).st_mode for name in (*folders, *files)]
    except OSError:
        return False
    return all(mode & stat.S_IROTH for mode in modes)
