"""The official filesystem, memory and git servers, in the versions that the tests install.

`python -m tests.akshi_mesh.features.mcp.official` fills the caches of npm and uv, from which
`mcp add` then installs without a network.
"""

import os
import tempfile
from pathlib import Path

import pytest

from akshi_mesh.features.mcp.adding import packages
from akshi_mesh.features.mcp.adding.recipe import package_of
from tests.promises.world import ROOT

CACHES = ROOT / ".venv-agents" / "mcp-servers"
FILES = ("npx", "-y", "@modelcontextprotocol/server-filesystem@2026.8.31")
MEMORY = ("npx", "-y", "@modelcontextprotocol/server-memory@2026.8.31")
GIT = ("uvx", "mcp-server-git@2026.10.19")
ENVIRONMENT = {
    "npm_config_cache": str(CACHES / "npm"),
    "UV_CACHE_DIR": str(CACHES / "uv"),
    "UV_CONSTRAINT": str(Path(__file__).with_name("constraints.txt")),
}
needs_servers = pytest.mark.skipif(
    not (CACHES / ".installed").exists(), reason="the official MCP servers need: make mcp-servers"
)


if __name__ == "__main__":
    os.environ.update(ENVIRONMENT)
    for words in (FILES, MEMORY, GIT):
        with tempfile.TemporaryDirectory() as folder:
            packages.install(package_of(words), Path(folder), print)
