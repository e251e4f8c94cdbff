"""Tell commands that the node has stood down."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.process.home import Home


def stood_down(home: Home) -> tuple[str, str] | None:
    from akshi_mesh.features.backups.generations import notices

    return notices.stood_down(home)
