"""A feature that declares its operations in `api/` serves and exports all of them."""

from importlib import import_module
from pathlib import Path

import pytest

from akshi_mesh.api.operation import Operation

FEATURES = Path(__file__).parents[3] / "akshi_mesh" / "features"


@pytest.mark.parametrize("feature", sorted(path.parent.name for path in FEATURES.glob("*/api")))
def test_every_declared_operation_is_served_and_exported(feature):
    public = import_module(f"akshi_mesh.features.{feature}.operations")
    declared = {
        value
        for path in (FEATURES / feature / "api").glob("[!_]*.py")
        for value in vars(import_module(f"akshi_mesh.features.{feature}.api.{path.stem}")).values()
        if isinstance(value, Operation)
    }
    exported = [getattr(public, name) for name in public.__all__]
    assert declared
    assert [operation.name for operation in declared if operation not in public.operations] == []
    assert [operation.name for operation in declared if operation not in exported] == []
