"""What is hidden while modules load is there again afterwards, and garbage is collected again."""

import gc
import sys

import pytest

from akshi_mesh.program.run import lean_imports

UNUSED = "this"  # a module that no test has loaded: importing it prints a poem


def test_unused_packages_are_missing_within_the_block_only() -> None:
    with lean_imports(UNUSED):
        assert not gc.isenabled()
        with pytest.raises(ModuleNotFoundError):
            __import__(UNUSED)
    assert gc.isenabled()
    assert UNUSED not in sys.modules


def test_a_package_that_is_loaded_stays() -> None:
    with lean_imports("json"):
        assert __import__("json") is sys.modules["json"]
    assert "json" in sys.modules
