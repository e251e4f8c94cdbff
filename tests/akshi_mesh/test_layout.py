"""The layout's rules that the import linter cannot see, because modules are loaded by name."""

import ast
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp
import pytest

from akshi_mesh.feature import FEATURES, defines, module_name

ROOT = Path(__file__).parents[2]
PACKAGES = ("identity", "sync", "sandbox", "akshi_mesh", "testnet")
LOADERS = ("each", "load")  # of akshi_mesh/feature.py


def folder_of(module):
    """Return the part of the product that a module belongs to, such as one feature."""
    parts = module.split(".")
    if parts[0] != "akshi_mesh":
        return parts[0]
    return ".".join(parts[: 3 if parts[1:2] in (["features"], ["commands"]) else 2])


def imported_by_name(source, modules):
    """Return the `modules` that `source` names in a string, or loads as a feature's module."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Constant) and "import_module" in source and node.value in modules:
            found.add(node.value)
        is_loader = isinstance(node, ast.Call) and getattr(node.func, "id", "") in LOADERS
        if is_loader and "akshi_mesh.feature import" in source:
            file = node.args[-1].value
            found |= {module_name(name, file) for name in FEATURES if defines(name, file)}
    return found


@pytest.fixture(scope="module")
def imports():
    """Map each module to those that it imports at runtime, also in functions and by name."""
    graph = grimp.build_graph(*PACKAGES, exclude_type_checking_imports=True, cache_dir=None)
    modules = graph.modules
    found = {module: graph.find_modules_directly_imported_by(module) for module in modules}
    for path in (ROOT / "akshi_mesh").rglob("*.py"):
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        source = path.read_text()
        if "import_module" in source or "akshi_mesh.feature import" in source:
            # A module's own packages are loaded before it, so their names import nothing.
            named = imported_by_name(source, modules)
            found[module] |= {name for name in named if not module.startswith(f"{name}.")}
    return found


def cycle_between_folders(imports):
    """Return the modules of a cycle that spans folders, or None."""
    imports = {module: set(imported) for module, imported in imports.items()}
    while True:
        try:
            TopologicalSorter(imports).prepare()
        except CycleError as error:
            cycle = error.args[1]
        else:
            return None
        if len({*map(folder_of, cycle)}) > 1:
            return cycle
        # Merge a cycle inside one folder into one module, which keeps every other path.
        kept, *merged = set(cycle)
        for module in merged:
            imports[kept] |= imports.pop(module)
        for imported in imports.values():
            if not imported.isdisjoint(merged):
                imported.difference_update(merged)
                imported.add(kept)
        imports[kept].discard(kept)


def test_no_import_cycle_spans_folders(imports):
    assert cycle_between_folders(imports) is None


def test_node_code_loads_neither_the_command_line_nor_the_assistant_by_name(imports):
    def is_in(module, *packages):
        return any(f"{module}.".startswith(f"akshi_mesh.{package}.") for package in packages)

    upward = [
        (module, imported)
        for module in imports
        if is_in(module, "features", "authoring", "context")
        for imported in imports[module]
        if is_in(imported, "program", "assistant", "commands", "cli", "client")
    ]
    assert upward == []


def test_cycle_through_an_import_by_name_is_found(imports):
    source = 'import_module("akshi_mesh.program.hook_providers")'
    planted = {"akshi_mesh.context.home_hooks": imported_by_name(source, imports.keys())}
    assert "akshi_mesh.program.hook_providers" in cycle_between_folders(imports | planted)


def test_cycle_inside_a_folder_does_not_hide_one_between_folders():
    inside = {"sync.a": {"sync.b"}, "sync.b": {"sync.a"}}
    assert cycle_between_folders(inside) is None
    assert cycle_between_folders(inside | {"sync.b": {"sync.a", "testnet"}, "testnet": {"sync.a"}})
