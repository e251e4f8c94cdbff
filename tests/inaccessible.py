"""Make a directory inaccessible to this process, even if the tests run as root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NOBODY = 65_534


@contextmanager
def inaccessible(directory: Path) -> Iterator[None]:
    user = os.geteuid()
    mode = directory.stat().st_mode
    directory.chmod(0)
    os.seteuid(user or NOBODY)  # root ignores permissions
    try:
        yield
    finally:
        os.seteuid(user)
        directory.chmod(mode)
