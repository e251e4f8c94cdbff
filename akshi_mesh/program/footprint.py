"""List the files that a node has put on this machine, and decide which ones `uninstall` removes.

A home may also hold the owner's own files, and all of a user's nodes install programs into the same
directories. So a file is removed only if it is recognized as belonging to this node.
"""

import os
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, Literal

import tomli

from akshi_mesh.features.agents.recipes import folder_of
from akshi_mesh.process.home import Home, shared_cache
from akshi_mesh.process.installed_files import split_installed
from identity.files import NODE_KEY

# What a node creates in its home, besides `security` and the databases in `agents`.
_HOME_PATTERNS: Final = (
    *("cache", "encoders", "fleet", "kept-code", "packages", "restoring", "run", "workspaces"),
    *("channels", "copies", "kept-sources", "pinned-skills"),
    *("node.db*", "node.hold", "node.kept", "node.lost", "node.log*"),
    *("advisories.json", "format", "inventory.cbor", "reserve", "runtime.toml"),
)
_DATABASE_PATTERNS: Final = ("*.db", "*.db-*")
_ENVIRONMENT_NAMES: Final = ("files", "sources", "libraries", "digests.json", ".gitignore")
_FOREIGN: Final = "other"


@dataclass(frozen=True, slots=True)
class FootprintItem:
    action: Literal["remove", "keep"]
    kind: str
    path: str


def footprint(home: Home, config: Path | None, *, delete_data: bool) -> list[FootprintItem]:
    """List the files that `uninstall` removes, in order, followed by those that it keeps."""
    from akshi_mesh.commands.service.commands import unit_path

    kinds: dict[Path, str] = {unit_path(home): "service"}
    cache = shared_cache(os.environ)
    # The cache contains the default home if XDG_CACHE_HOME and XDG_DATA_HOME are the same.
    holds_node = any(_is_node(Home(path.parent)) for path in cache.rglob(home.security.name))
    kinds[cache] = _FOREIGN if holds_node else "cache"
    for path in _children(folder_of(home, "").parent):
        agent = path.name.rpartition("-")[0]
        if path == folder_of(home, agent):
            kinds |= _program_files(path, "coding agent", delete_data=delete_data)
        else:
            kinds[path] = _FOREIGN
    # The folder itself can be a volume. In a shared parent, another user can plant a link there.
    with suppress(FileNotFoundError):
        if home.environments_path.lstat().st_uid in (0, os.geteuid()):
            for path in _children(home.environments_path):
                kinds[path] = "agent environments" if path.name in _ENVIRONMENT_NAMES else _FOREIGN
    kinds |= _mcp_files(
        home, config or home.last_config() or home.config_path, delete_data=delete_data
    )
    if _is_node(home):
        kinds |= _home_contents(home) if delete_data else {home.path: "data"}
        # The keys go last, so that an interrupted run still finds a node when it is repeated.
        kinds[home.security] = "keys"

    kept_kinds = {_FOREIGN} if delete_data else {_FOREIGN, "data", "keys"}
    items = []
    for path, kind in kinds.items():
        if os.path.lexists(path):
            is_kept = kind in kept_kinds or home.path.is_relative_to(os.path.realpath(path))
            items.append(FootprintItem("keep" if is_kept else "remove", kind, str(path)))
    return sorted(items, key=lambda item: item.action == "keep")


def containers(home: Home) -> list[Path]:
    """Return the directories that `uninstall` removes once they are empty, innermost first."""
    from akshi_mesh.process.server_folders import servers_folder

    servers = servers_folder()
    shared = [folder_of(home, "").parent, servers / "packages", servers / "data", servers]
    shared.append(home.environments_path)
    return [*shared, home.databases_path, home.path] if _is_node(home) else shared


def _program_files(folder: Path, kind: str, *, delete_data: bool) -> dict[Path, str]:
    """List an installed program. What the owner added to it, such as skills, counts as data."""
    if delete_data:
        return {folder: kind}
    installed, owned = split_installed(folder)
    return dict.fromkeys(installed, kind) | dict.fromkeys(owned, "data")


def _mcp_files(home: Home, config: Path, *, delete_data: bool) -> dict[Path, str]:
    from akshi_mesh.process.server_folders import server_data_folder, servers_folder

    config_text, agents = _read_config(config)
    kinds: dict[Path, str] = {}
    for path in _children(servers_folder() / "packages"):
        if f"/{path.name}/" in config_text:
            kinds |= _program_files(path, "MCP environment", delete_data=delete_data)
        else:
            kinds[path] = _FOREIGN
    for path in _children(servers_folder() / "data"):
        server = path.name.rpartition("-")[0]
        is_ours = any(path == server_data_folder(home, agent, server) for agent in agents)
        kinds[path] = "data" if is_ours else _FOREIGN
    return kinds


def _is_node(home: Home) -> bool:
    # A directory named `security` is too little evidence for deleting anything.
    return (home.security / NODE_KEY).exists() or home.revocation_path.exists()


def _home_contents(home: Home) -> dict[Path, str]:
    kinds: dict[Path, str] = {}
    for path in _children(home.path):
        if path == home.databases_path and not path.is_symlink():
            kinds |= {file: _kind(file, _DATABASE_PATTERNS) for file in _children(path)}
        elif path.name == ".gitignore" and path.read_bytes() == b"*\n":
            kinds[path] = "data"
        elif path != home.security:
            kinds[path] = _kind(path, _HOME_PATTERNS)
    return kinds


def _kind(path: Path, patterns: tuple[str, ...]) -> str:
    return "data" if any(fnmatchcase(path.name, pattern) for pattern in patterns) else _FOREIGN


def _children(folder: Path) -> list[Path]:
    return sorted(folder.iterdir()) if folder.is_dir() else []


def _read_config(path: Path) -> tuple[str, list[str]]:
    """Return the text of the configuration file `path`, and the names of the agents in it.

    The text is empty if the file is missing. The list of names is empty if it cannot be parsed.
    """
    text = path.read_text("utf-8-sig", errors="replace") if path.is_file() else ""
    try:
        return text, [agent["name"] for agent in tomli.loads(text)["agents"]]
    except tomli.TOMLDecodeError, KeyError, TypeError:
        return text, []
