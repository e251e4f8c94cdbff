"""Locate the third-party clients, servers and test suites that `make tools` installs."""

import os
from pathlib import Path
from typing import Final

_TOOLS: Final = Path(__file__).parents[3] / ".venv-agents"
FOLDER: Final = _TOOLS / "clients"
MCP_SUITE: Final = FOLDER / "node_modules/@modelcontextprotocol/conformance/dist/index.js"
# In CI, a test whose tools are missing fails instead of being skipped.
IS_THERE: Final = (FOLDER / ".installed").exists() or "AKSHI_TOOLCHAINS" in os.environ
# The Python with version 0.3 of A2A's SDK, from `make a2a-0.3`.
PYTHON_0_3: Final = _TOOLS / "a2a-0.3" / "bin" / "python"
HAS_0_3: Final = (_TOOLS / "a2a-0.3" / ".installed").exists() or "AKSHI_TOOLCHAINS" in os.environ
