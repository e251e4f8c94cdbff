"""Let a program use this package beside its own `sync.py`, `identity.py` or `sandbox/`.

Three packages of ours have such common names. If a module of the program hides one of them, the
program keeps the name. Ours is then loaded as `_akshi_sync`, and only the `import` statements of
our own modules are led there. If nothing is hidden, nothing is changed.
"""

import builtins
import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, spec_from_file_location
from types import ModuleType
from typing import Any, Final

_COMMON_NAMES: Final = ("identity", "sandbox", "sync")
_PREFIX: Final = "_akshi_"
_ROOT: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))


def avoid_shadows() -> None:
    """Make our further modules import our packages, whatever else has their names."""
    hidden = frozenset(filter(_is_hidden, _COMMON_NAMES))
    if hidden:
        sys.meta_path.insert(0, _OwnPackageFinder(hidden))


def _is_hidden(name: str) -> bool:
    if name in sys.modules:
        folders = getattr(sys.modules[name], "__path__", None)
    else:
        folders = getattr(find_spec(name), "submodule_search_locations", None)
    ours = os.path.join(_ROOT, name)
    return not any(
        folder == ours or os.path.realpath(folder) == os.path.realpath(ours)
        for folder in folders or ()
    )


class _OwnPackageFinder:
    """Finds our modules, and gives them an `__import__` that avoids the `hidden` names."""

    def __init__(self, hidden: frozenset[str]) -> None:
        self._hidden = hidden
        self._builtins = {**vars(builtins), "__import__": self._import}
        self._folders = {
            _PREFIX + name if name in hidden else name: os.path.join(_ROOT, name)
            for name in (*_COMMON_NAMES, "akshi_mesh", "testnet")
        }

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        folder = self._folders.get(name.partition(".")[0])
        if folder is None or name == "testnet":  # a program may have its own of that, too
            return None
        if path is None:
            spec = spec_from_file_location(name, os.path.join(folder, "__init__.py"))
        else:
            spec = PathFinder.find_spec(name, path, target)
        if spec and spec.origin and spec.origin.startswith(folder) and spec.origin.endswith(".py"):
            spec.loader = _OwnModuleLoader(name, spec.origin, self._builtins)
        return spec

    def _import(self, name: str, *more: Any, **named: Any) -> ModuleType:
        is_hidden = name.partition(".")[0] in self._hidden  # we have no relative imports
        return builtins.__import__(_PREFIX + name if is_hidden else name, *more, **named)


class _OwnModuleLoader(SourceFileLoader):
    def __init__(self, name: str, path: str, own_builtins: dict[str, Any]) -> None:
        super().__init__(name, path)
        self._builtins = own_builtins

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = self._builtins
        super().exec_module(module)
