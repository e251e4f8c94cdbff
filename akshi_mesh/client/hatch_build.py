"""Select the files of the slim distribution, `akshi-mesh-client`. Neither wheel has this file.

The wheel gets `ENTRY_FILES` and every module of ours that they can import at run time. Each file
goes where the full wheel has it, so both distributions behave alike.
"""

import ast
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

THIS_FILE: Final = Path(__file__).resolve()
ROOT: Final = THIS_FILE.parents[2]
ENTRY_FILES: Final = (
    "akshi_mesh/client/**/*.py",
    "akshi_mesh/features/*/operations.py",
    "akshi_mesh/features/agents/authoring/mock_storage.py",
    "akshi_mesh/installation/redirects/*",
    "akshi_mesh/py.typed",
    "identity/**/*",
    "sandbox/capabilities/**/*.py",  # the package imports these by computed names
    "sandbox/sdk/python/**/*",
    "sandbox/py.typed",
    "sync/py.typed",
    "testnet/__init__.py",  # says that it needs the full package
)


class SlimWheelHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the selected files to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
        full_wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
        included = build_data["force_include"]
        for file in sorted(selected_files()):
            included[str(file)] = _path_in_wheel(file.relative_to(ROOT), full_wheel["sources"])
        for source, target in full_wheel["force-include"].items():
            if source.startswith("akshi_mesh/installation/"):
                included[str(ROOT / source)] = target
        build_data["extra_metadata"][str(ROOT / "LICENSE")] = "LICENSE"


def selected_files() -> set[Path]:
    """Return the entry files, and the source files that they import directly or indirectly."""
    pending = [file for pattern in ENTRY_FILES for file in ROOT.glob(pattern)]
    selected: set[Path] = set()
    while pending:
        file = pending.pop()
        if file in selected or file == THIS_FILE or file.suffix == ".pyc" or not file.is_file():
            continue
        selected.add(file)
        if file.suffix == ".py":
            pending += (ROOT / folder / "__init__.py" for folder in file.relative_to(ROOT).parents)
            for module in imports_of(file):
                path = ROOT.joinpath(*module.split("."))
                pending += filter(
                    _exists_as_spelled, (path.with_suffix(".py"), path / "__init__.py")
                )
    return selected


def imports_of(file: Path) -> Iterator[str]:
    """Yield the dotted names that `file` can import in a client. Not all of them are modules."""
    pending: list[ast.AST] = [ast.parse(file.read_bytes())]
    while pending:
        match node := pending.pop():
            case ast.Import():
                yield from (alias.name for alias in node.names)
            case ast.ImportFrom(module=str(module), level=0):  # only the SDK has relative imports
                yield module
                yield from (f"{module}.{alias.name}" for alias in node.names)
            case ast.If(test=ast.Name(id="TYPE_CHECKING")):
                pending += node.orelse
            case ast.FunctionDef() | ast.AsyncFunctionDef() if _declares_operations(file):
                continue  # the body of an operation runs in the node
            case _:
                pending += ast.iter_child_nodes(node)


def _declares_operations(file: Path) -> bool:
    return file.name == "operations.py" or file.match("features/*/api/*.py")


def _exists_as_spelled(file: Path) -> bool:
    """Return whether `file` exists. On macOS, the class `Home` would otherwise match home.py."""
    return file.is_file() and file.name in {sibling.name for sibling in file.parent.iterdir()}


def _path_in_wheel(file: Path, moved_folders: dict[str, str]) -> str:
    for folder, target in moved_folders.items():
        if file.is_relative_to(folder):
            return (target / file.relative_to(folder)).as_posix()
    return file.as_posix()
