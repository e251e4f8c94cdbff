"""Manage systemd lingering, which keeps a user's services running while they are logged out."""

import os
import pwd
import shlex
import shutil
import subprocess
from typing import Final

CONSEQUENCE: Final = "it stops when you log out, and does not start with the machine"
TIMEOUT_S: Final = 30.0  # longer than D-Bus's own timeout


def is_enabled() -> bool:
    """Return whether systemd lingering is enabled for the current user."""
    return _loginctl("show-user", str(os.geteuid()), "--property=Linger") == "Linger=yes"


def enable() -> bool:
    """Try to enable lingering without a password prompt, and return whether it is now enabled."""
    if is_enabled():
        return True
    _loginctl("--no-ask-password", "enable-linger", str(os.geteuid()))
    return is_enabled()


def remedy() -> str:
    """Return the sudo command that enables lingering for the current user."""
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        user = str(os.geteuid())
    return f"sudo loginctl enable-linger {shlex.quote(user)}"


def _loginctl(*arguments: str) -> str:
    """Return loginctl's output, or an empty string if it is missing or fails."""
    try:
        done = subprocess.run(
            [shutil.which("loginctl") or "loginctl", *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=True,
        )
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.strip()
