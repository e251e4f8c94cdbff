"""Recognize files such as `.env` under every name that opens them. These functions block."""

from collections.abc import Iterable
from pathlib import Path

from sandbox.kernel import spellings
from sandbox.rules.data_folders import CREDENTIALS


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


def why_exposed(blanked: Iterable[str], top: Path) -> str:
    """Return why a jailed program could read one of the `blanked` files in `top`, or ""."""
    files = sorted(path for path in blanked if spellings.escapes_cover(Path(path), top))
    if not files:
        return ""
    more = f" and {len(files) - 1:,} more" if len(files) > 1 else ""
    return (
        f"the file system ignores case, so the jail cannot hide {files[0]}{more}; move such files "
        "out of the folder, or use a case-sensitive file system"
    )
