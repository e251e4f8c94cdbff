"""The name and version of the agent's own project, for `importlib.metadata`. This runs in the jail.

`uv run` installs a project that has a build system, so many packages set `__version__` from their
metadata. The node builds nothing, so this finder reads `pyproject.toml` instead. It imports its
modules only when it is asked, because most agents never ask.
"""

import re
from pathlib import Path
from typing import Any


class OwnProject:
    """A finder for the end of `sys.meta_path`. It finds no modules, and lists only on request."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def find_spec(self, *_: object, **__: object) -> None:
        return None

    def find_distributions(self, context: Any = None) -> list[Any]:
        from importlib.metadata import PathDistribution

        import tomli

        try:
            settings = tomli.loads((self._folder / "pyproject.toml").read_text("utf-8"))
            name, version = settings["project"]["name"], settings["project"]["version"]
            is_asked = _canonical(name) == _canonical(getattr(context, "name", None) or "")
        except OSError, ValueError, KeyError, TypeError:
            return []
        if not is_asked or "build-system" not in settings:
            return []

        class _Declared(PathDistribution):
            def read_text(self, filename: object) -> str | None:
                text = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
                return text if filename == "METADATA" else None

        return [_Declared(self._folder / f"{name}.dist-info")]


def _canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()
