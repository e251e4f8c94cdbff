"""Run pip, npm or uv: without input, and within a time limit."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.errors import BadNews

INSTALL_S_MAX: Final = 900.0


def run_installer(
    name: str,
    words: Sequence[str],
    *,
    folder: Path,
    settings: Mapping[str, str] | None = None,
    timeout_s: float = INSTALL_S_MAX,
) -> "subprocess.CompletedProcess[str]":
    """Run the installer `name` in `folder`, and return its exit code and its output.

    `settings` replace variables of the environment, also those in capitals: npm reads both.

    Raises:
        BadNews: it does not start, or is not done in time.
    """
    settings = settings or {}
    inherited = {key: one for key, one in os.environ.items() if key.lower() not in settings}
    try:
        return subprocess.run(
            words,
            cwd=folder,
            env=inherited | dict(settings),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
        )
    except OSError as failure:
        raise BadNews(f"{name} does not start: {failure}") from failure
    except subprocess.TimeoutExpired as late:
        hint = "check the connection to its registry, and try again"
        raise BadNews(f"{name} was not done in {timeout_s:g} s", hint=hint) from late
