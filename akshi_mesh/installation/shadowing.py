"""Let our top-level packages coexist with other modules of the same name.

`identity`, `sandbox`, `sync` and `testnet` are common names. The wheel installs them in a private
directory, so that they never overwrite another distribution's files (see also `site_hook.py`).
Where Python does not read our .pth file, the small modules in `redirects/` lead there instead.

If another module shadows one of them, that module keeps the name. Ours is then loaded under an
alias such as `_akshi_sync`, and only the `import` statements in our own modules are redirected.
"""

import builtins
import os
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from types import ModuleType
from typing import Any, Final, cast

_COMMON_NAMES: Final = ("identity", "sandbox", "sync", "testnet")
_PREFIX: Final = "_akshi_"
_PACKAGE: Final = os.path.dirname(os.path.dirname(__file__))
_PRIVATE: Final = os.path.join(_PACKAGE, "_packages")
_IS_WHEEL: Final = os.path.isdir(_PRIVATE)
_ROOT: Final = _PRIVATE if _IS_WHEEL else os.path.dirname(_PACKAGE)
_hidden: Final[set[str]] = set()


def avoid_shadows() -> None:
    """Make our modules import our own packages, even if other modules have the same names."""
    # Python does not read our .pth file after `pip install --target`, or if it is already running.
    if _IS_WHEEL and _PRIVATE not in sys.path:
        sys.path.append(_PRIVATE)
    _hidden.update(filter(_is_hidden, _COMMON_NAMES))
    if _hidden:
        sys.meta_path.insert(0, _OwnPackageFinder())


def own_name(module: str) -> str:
    """Return the import name of one of this project's modules.

    That is `module` itself, or an alias such as `_akshi_sync` if another package has taken the
    name.
    """
    return _PREFIX + module if module.partition(".")[0] in _hidden else module


def follow_redirect(name: str, *, as_main: bool) -> None:
    """Load this project's package `name`, replacing its stub from `redirects/` in `sys.modules`.

    With `as_main`, also run it as `python -m` would.
    """
    spec = PathFinder.find_spec(name, [_ROOT])
    assert spec is not None, f"the package {name} is missing from the installation"
    if _hidden:
        spec = _OwnPackageFinder().find_spec(name, None) or spec
    sys.modules[name] = module_from_spec(spec)
    cast(SourceFileLoader, spec.loader).exec_module(sys.modules[name])
    if as_main:
        import runpy

        runpy.run_module(name, run_name="__main__", alter_sys=True)


def _is_hidden(name: str) -> bool:
    if name in sys.modules:
        spec = getattr(sys.modules[name], "__spec__", None)
        folders = getattr(sys.modules[name], "__path__", None)
    else:
        spec = find_spec(name)
        folders = getattr(spec, "submodule_search_locations", None)
    is_sibling = spec and spec.origin == os.path.join(os.path.dirname(_PACKAGE), f"{name}.py")
    if _IS_WHEEL and is_sibling and import_module("_akshi_mesh_site").is_redirect(spec):
        return False
    ours = os.path.join(_ROOT, name)
    return not any(
        folder == ours or os.path.realpath(folder) == os.path.realpath(ours)
        for folder in folders or ()
    )


class _OwnPackageFinder:
    """An import finder for when an unrelated package has the name of one of ours, such as `sync`.

    It gives this project's modules a custom `__import__`, so that they still import our package.
    """

    def __init__(self) -> None:
        self._builtins = {**vars(builtins), "__import__": self._import}
        self._folders = {own_name(name): os.path.join(_ROOT, name) for name in _COMMON_NAMES}
        self._folders["akshi_mesh"] = _PACKAGE

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        folder = self._folders.get(name.partition(".")[0])
        if folder is None:
            return None
        if path is None:
            spec = spec_from_file_location(name, os.path.join(folder, "__init__.py"))
        else:
            spec = PathFinder.find_spec(name, path, target)
        if spec and spec.origin and spec.origin.startswith(folder) and spec.origin.endswith(".py"):
            spec.loader = _OwnModuleLoader(name, spec.origin, self._builtins)
        return spec

    def _import(self, name: str, *more: Any, **named: Any) -> ModuleType:
        # None of our relative imports names a module like one of our packages.
        return builtins.__import__(own_name(name), *more, **named)


class _OwnModuleLoader(SourceFileLoader):
    def __init__(self, name: str, path: str, own_builtins: dict[str, Any]) -> None:
        super().__init__(name, path)
        self._builtins = own_builtins

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = self._builtins
        super().exec_module(module)
