"""Detect WSL, which a systemd service neither starts nor keeps running."""

import platform
from typing import Final

LIMITATION: Final = "WSL does not start with Windows, and stops when its last terminal closes"
REMEDY: Final = "keep a WSL terminal open, or the node stops and sends no reminders"


def is_wsl() -> bool:
    return "microsoft" in platform.release().lower()
