"""Let other installed packages win over our `identity`, `sandbox`, `sync` and `testnet`.

The wheel installs this file as `_akshi_mesh_site`. At startup, `packages.pth` puts our private
directory on `sys.path` and imports this file, so it must stay cheap to import.

Coming late on the path is not enough. We would still hide namespace packages, and the editable
installs of setuptools, whose import hook runs after the path search.

The agent SDK's directory is on `sys.path` too, where type checkers find it. Its modules yield in
the same way, to a project's own copy of the SDK and to the unrelated `akshi` package on PyPI.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType

_NAMES = ("identity", "sandbox", "sync", "testnet")
_SITE = os.path.dirname(__file__)
_PRIVATE = os.path.join(_SITE, "akshi_mesh", "_packages")
_SDK_SUFFIX = os.path.join(os.sep, "sandbox", "sdk", "python")


class _OthersFirstFinder:
    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        ours = None if path else _yielding_entry(name)
        if ours is None:
            return None
        from importlib.machinery import PathFinder

        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if finder is PathFinder:
                spec = _find_other(name, ours)
            else:
                spec = finder.find_spec(name, None, target)
            if spec and (spec.origin or _is_installed_namespace(spec)):
                return spec
        return PathFinder.find_spec(name, [ours])


def _yielding_entry(name: str) -> str | None:
    """Return our entry of `sys.path` for the module `name`, if other modules should win over it."""
    if name in _NAMES:
        # A process that needs our packages puts the private directory first.
        return _PRIVATE if _PRIVATE in sys.path and sys.path[0] != _PRIVATE else None
    if name.partition("_")[0] == "akshi" and name != "akshi_mesh":
        # A process that needs our SDK, such as `agents test`, adds its directory a second time.
        entries = [entry for entry in sys.path if str(entry).endswith(_SDK_SUFFIX)]
        return entries[0] if len(entries) == 1 else None
    return None


def is_redirect(spec: ModuleSpec | None) -> bool:
    """Return whether `spec` is a stub from `redirects/` that forwards to our real package."""
    if spec is None or spec.submodule_search_locations is not None:
        return False
    try:
        with open(spec.origin or "", "rb") as file:
            return b"akshi_mesh.installation.shadowing import follow_redirect" in file.read(512)
    except OSError:
        return False


def _find_other(name: str, ours: str) -> ModuleSpec | None:
    """Find the module that `import name` would load if this project were not installed."""
    from importlib.machinery import ModuleSpec, PathFinder

    others = [entry for entry in sys.path if entry != ours]
    spec = PathFinder.find_spec(name, others)
    if not is_redirect(spec):
        return spec
    spec = PathFinder.find_spec(name, [entry for entry in others if entry != _SITE])
    if spec and spec.origin:
        return spec
    # The redirect also hides a namespace package in its own directory.
    portions = list(spec.submodule_search_locations or ()) if spec else []
    namespace = ModuleSpec(name, None, is_package=True)
    namespace.submodule_search_locations = [os.path.join(_SITE, name), *portions]
    return namespace


def _is_installed_namespace(spec: ModuleSpec) -> bool:
    """Return whether `spec` is an installed namespace package.

    A directory without Python files, or next to the running script, does not count.
    """
    script_folder = None if sys.flags.safe_path else os.path.abspath(sys.path[0])
    return any(
        file.endswith(".py")
        for folder in spec.submodule_search_locations or ()
        if os.path.dirname(folder) != script_folder
        for _, _, files in os.walk(folder)
        for file in files
    )


if os.path.isdir(_PRIVATE):
    sys.meta_path.insert(0, _OthersFirstFinder())
