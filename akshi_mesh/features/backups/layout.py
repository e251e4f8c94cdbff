"""Record whether the copies in the owner's folder share their full parts. All functions block.

A sync client uploads each hard link as a new file, and a stick may have no hard links, so sharing
can save much space. But a copy that shares cannot be carried away alone.
"""

import os
from enum import Enum
from pathlib import Path
from typing import Final

MARKER: Final = "akshi-copies"  # in the owner's folder; it is missing if the disk is not mounted
_TITLE: Final = "Sealed copies of Akshi nodes. To restore one: akshi-node restore FOLDER\n"


class Layout(Enum):
    """How a copy gets a full part that the folder already has. Each value is a line of `MARKER`."""

    LINKED = ""  # as a hard link; where that fails, the part is shared
    SHARED = "Format 2: the copies share files, so move this folder only as a whole.\n"
    SEPARATE = "Format 3: each copy can be moved alone.\n"  # as a hard link, or else a file

    @classmethod
    def of(cls, root: Path) -> Layout:
        marker = root / MARKER
        if not marker.is_file():
            return cls.SHARED
        text = marker.read_bytes()
        if b"Format 2" in text:
            return cls.SHARED
        return cls.SEPARATE if b"Format 3" in text else cls.LINKED

    def save(self, root: Path) -> None:
        (root / MARKER).write_text(_TITLE + self.value)


def set_up(root: Path, *, share_parts: bool | None) -> bool:
    """Mark the folder, and return whether its new copies will stand alone.

    If `share_parts` is None, an existing folder keeps its layout.
    """
    if share_parts is not None:
        (Layout.SHARED if share_parts else Layout.SEPARATE).save(root)
    elif not (root / MARKER).exists():
        Layout.LINKED.save(root)
    layout = Layout.of(root)
    return has_hard_links(root) if layout is Layout.LINKED else layout is Layout.SEPARATE


def has_hard_links(root: Path) -> bool:
    probe = root / f"{MARKER}.link"
    try:
        probe.unlink(missing_ok=True)
        os.link(root / MARKER, probe)
        probe.unlink()
    except OSError:
        return False
    return True
