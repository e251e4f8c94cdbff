"""The `guest` fixture, which loads the Python SDK against a fake host."""

import dataclasses
import sys
from collections.abc import Iterator
from functools import cache
from types import ModuleType

import pytest

from sandbox.runtimes.python.source import SDK, sdk_files

OURS = {file.partition("/")[0].removesuffix(".py") for file in sdk_files()}
OURS |= {"componentize_py_types", "wit_world"}
_compiled = cache(compile)


def _exec_cached(source: str, *namespaces: dict[str, object]) -> None:
    exec(_compiled(source, "<string>", "exec"), *namespaces)


@pytest.fixture
def guest(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[ModuleType, ModuleType]]:
    """Yield the SDK as an agent sees it, and its testing module."""
    # Each test imports the SDK again, so that no state survives. Most of that time would go into
    # compiling the same dataclass methods. `syspath_prepend` would also clear the import caches.
    monkeypatch.setattr(dataclasses, "exec", _exec_cached, raising=False)
    monkeypatch.setattr(sys, "path", [str(SDK), *sys.path])
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    import akshi_testing

    akshi_testing.install()
    import akshi

    yield akshi, akshi_testing
    for name in [name for name in sys.modules if name.split(".")[0] in OURS]:
        del sys.modules[name]
