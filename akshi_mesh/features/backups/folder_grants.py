"""Find the paths that runtime.toml grants to agents, and point them to a folder's new location."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.config.toml_text import KeyPath

_DEPTH_MAX: Final = 6  # the longest key path that `_paths` matches


def relative_grants(edit: ConfigEdit) -> dict[str, str]:
    """Map each granted path that depends on this machine, like `~/notes`, to its absolute path."""
    written = [text for _, text, is_grant in _paths(edit.values) if is_grant]
    paths = {text: placed(text, base=edit.path.absolute().parent) for text in written}
    return {text: path for text, path in paths.items() if text != path}


def repoint(
    edit: ConfigEdit, spellings: Mapping[str, str], moves: Mapping[str, str], home: Path
) -> None:
    """Update the paths in `edit` that are inside a folder which has moved.

    `moves` maps each folder's old absolute path to its new one, and `spellings` is the result of
    `relative_grants` on the old machine. A relative path stays if it is still right from `home`.
    """
    for key_path, text, is_grant in list(_paths(edit.values)):
        old = Path(spellings.get(text, text) if is_grant else text)
        for folder, destination in moves.items():
            if old.is_relative_to(folder):
                new = str(Path(destination, old.relative_to(folder)))
                if new not in (text, placed(text, base=home)):
                    edit.set(key_path, new)


def _paths(values: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str, bool]]:
    """Yield (key, text, is_grant) for each granted path, and each MCP argument or variable."""
    for key_path, text in _strings(values, ()):
        match key_path:
            case (
                ("agents", _, "filesystem", "allowed" | "writable" | "mounted", _)
                | ("agents", _, "read", _)
                | ("agents", _, "mcp_servers", _, "read" | "write", _)
            ):
                yield key_path, text, True
            case ("agents", _, "mcp_servers", _, "argv" | "env", _):
                yield key_path, text, False


def _strings(value: object, key_path: KeyPath) -> Iterator[tuple[KeyPath, str]]:
    if isinstance(value, str) and "\0" not in value:
        yield key_path, value
    elif isinstance(value, dict | list) and len(key_path) < _DEPTH_MAX:
        children = value.items() if isinstance(value, dict) else enumerate(value)
        for key, item in children:
            yield from _strings(item, (*key_path, key))
