"""Recognize files such as `.env` under every name that opens them. These functions block."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from sandbox.kernel import spellings
from sandbox.rules.data_folders import CREDENTIALS

EXPOSED_REMEDY: Final = "move such files out of the folder, or use a case-sensitive file system"


def is_credential(path: str, top: Path) -> bool:
    """Return whether a name of likely credentials opens the file `path` in the folder `top`.

    So `.ENV` counts only if its file system ignores case. Elsewhere it is an ordinary file.
    """
    if CREDENTIALS.search(path):
        return True
    if not CREDENTIALS.search(spellings.folded(path)):
        return False
    return any(
        spellings.is_unlisted(entry) or spellings.other_spellings(entry)
        for entry in spellings.entries_to(Path(path), top)
    )


def may_open_credential(path: str, top: Path) -> bool:
    """Like `is_credential`, for a path that an agent chose. A short name could be any file's."""
    return is_credential(path, top) or any(
        spellings.SHORT_NAME_MARK in entry.name and spellings.is_unlisted(entry)
        for entry in spellings.entries_to(Path(path), top)
    )


def exposed_among(blanked: Iterable[str], top: Path) -> list[str]:
    """Return the `blanked` files in `top` that a jailed program can read by another spelling."""
    return sorted(path for path in blanked if spellings.escapes_cover(Path(path), top))


def why_exposed(files: Sequence[str]) -> str:
    """Describe a non-empty result of `exposed_among`."""
    more = f" and {len(files) - 1:,} more" if len(files) > 1 else ""
    return f"the file system ignores case, so the jail cannot hide {files[0]}{more}"
