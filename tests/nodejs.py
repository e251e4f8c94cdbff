"""Locate this machine's Node.js and npm. `make nodejs` checks the version."""

import os
import shutil
from pathlib import Path
from typing import Final

import pytest

NODE: Final = Path(shutil.which("node") or "node").resolve()
NPM: Final = Path(shutil.which("npm") or "npm").resolve()
PREFIX: Final = NODE.parent.parent  # what a jail must read to run both

# In CI, a test whose tools are missing fails instead of being skipped.
needs_nodejs = pytest.mark.skipif(
    not (NODE.is_file() and NPM.is_file()) and "AKSHI_TOOLCHAINS" not in os.environ,
    reason="needs Node.js 26 with npm",
)
