"""The folders of local MCP servers. They are outside the home, which a server must not see."""

import hashlib
import os
from collections.abc import Iterable
from pathlib import Path

from akshi_mesh.process.home import Home
from akshi_mesh.process.installer import data_folder


def servers_folder() -> Path:
    """Return the directory in which MCP servers are installed."""
    return data_folder("akshi-mcp")


def server_data_folder(home: Home, agent: str, name: str) -> Path:
    return servers_folder() / "data" / _data_name(home, agent, name)


def data_folders_of(home: Home, agent: str, granted: Iterable[str] = ()) -> list[Path]:
    """Return the data folders of all servers that `agent` has had, even of removed ones.

    `granted` has the paths that its servers may write. They lead to the folders even if `mcp add`
    ran with another `XDG_DATA_HOME` than this process.
    """
    parents = {Path(path).parent for path in granted if Path(path).match("akshi-mcp/data/*")}
    return sorted(
        folder
        for parent in {servers_folder() / "data", *parents}
        for folder in parent.glob("*")
        if folder.name == _data_name(home, agent, folder.name.rpartition("-")[0])
    )


def _data_name(home: Home, agent: str, name: str) -> str:
    return f"{name}-{short_hash(f'{home.path}/{agent}/{name}')}"


def short_hash(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:8]
