"""Recognize the other names by which a file system opens one file. Everything here blocks.

exFAT, NTFS, network shares and the shared folders of WSL or Docker Desktop ignore case. Some also
ignore Unicode normalization or trailing dots, or have short names such as `ENV~1`. Hiding a path by
its name is not enough there.

Inode numbers cannot settle whether two names are one file, because many FUSE file systems number
each spelling separately. Directory listings can: a name that opens, but is not listed, is another
spelling of an entry. Each directory is tested, since ignoring case can be a setting of just one.
"""

import os
import unicodedata
from collections.abc import Iterator
from pathlib import Path
from typing import Final

SHORT_NAME_MARK: Final = "~"
# These implement case folding in the kernel, and have no short names.
_LOCAL_TYPES: Final = frozenset({"bcachefs", "ext4", "f2fs", "tmpfs"})


def folded(path: str) -> str:
    """Return a form of `path` that is equal for all spellings except short names.

    >>> folded("App./SECRETS.toml")
    'app/secrets.toml'
    """
    if not path.isascii():
        letters = unicodedata.normalize("NFKD", path.upper().casefold())
        path = "".join(letter for letter in letters if unicodedata.category(letter) != "Cf")
    return "/".join(name.rstrip(". ") for name in path.lower().split("/"))


def is_within(path: str, top: str) -> bool:
    """Return whether `path` is `top` or below it, in any spelling. Both must be real paths."""
    names = path.rstrip("/").split("/")
    top_names = top.rstrip("/").split("/")
    if len(names) < len(top_names):
        return False
    for depth, (name, top_name) in enumerate(zip(names, top_names, strict=False)):
        if name == top_name:
            continue
        # A short name does not reveal its entry, so it counts as any entry of its directory.
        if folded(name) != folded(top_name) and SHORT_NAME_MARK not in name:
            return False
        folder = "/".join(top_names[:depth]) or "/"
        both = {name, top_name}
        if not all(os.path.lexists(f"{folder}/{each}") for each in both):
            return False
        if _are_listed(folder, both):
            return False
    return True


def is_unlisted(path: Path) -> bool:
    """Return whether `path` exists only as another spelling of a name in its directory."""
    return os.path.lexists(path) and not _are_listed(str(path.parent), {path.name})


def entries_to(path: Path, top: Path) -> Iterator[Path]:
    """Yield `path` and its parents below `top`."""
    return (entry for entry in (path, *path.parents) if top in entry.parents)


def other_spellings(entry: Path) -> list[Path]:
    """Return examples of other names that open the listed `entry`, if there are any."""
    name = entry.name
    names = {
        name.swapcase(),
        os.fsdecode(os.fsencode(name).swapcase()),  # some ignore the case of ASCII letters only
        *(unicodedata.normalize(form, name) for form in ("NFC", "NFD")),
    }
    return list(filter(is_unlisted, map(entry.with_name, names - {name})))


def escapes_cover(path: Path, top: Path) -> bool:
    """Return whether another spelling below `top` would bypass a bind mount over `path`.

    A mount covers one directory entry in the kernel's cache. A local file system that ignores case
    has one entry for all spellings. FUSE and network file systems have one for each.
    """
    return any(
        not _is_one_cached_entry(entry, other)
        for entry in entries_to(path, top)
        for other in other_spellings(entry)
    )


def _is_one_cached_entry(entry: Path, other: Path) -> bool:
    descriptors = []
    try:
        for path in (entry, other):
            descriptors.append(os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC))
        # The kernel reports the name of its cached entry, and not the name that was opened.
        names = {Path(f"/proc/self/fd/{descriptor}").readlink() for descriptor in descriptors}
        return len(names) == 1 and _type_of(entry) in _LOCAL_TYPES
    except OSError:
        return False
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def _type_of(path: Path) -> str:
    device = path.lstat().st_dev
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        if line.split(" ")[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
            return line.partition(" - ")[2].partition(" ")[0]
    return ""


def _are_listed(folder: str, names: set[str]) -> bool:
    """Return whether `folder` lists all of `names`, or False if it cannot be listed."""
    try:
        with os.scandir(folder) as entries:
            return names == {entry.name for entry in entries if entry.name in names}
    except OSError:
        return False
