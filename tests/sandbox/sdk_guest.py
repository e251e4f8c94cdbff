"""The `guest` fixture, which loads the Python SDK against a fake host."""

import sys
from collections.abc import Iterator
from types import ModuleType

import pytest

from sandbox.runtimes.python.source import SDK, sdk_files

OURS = {file.partition("/")[0].removesuffix(".py") for file in sdk_files()}
OURS |= {"componentize_py_types", "wit_world"}
# Importing the SDK takes longer than most tests. Between tests, its modules wait here, where the
# node's code cannot import them.
_imported: dict[str, ModuleType] = {}


@pytest.fixture
def guest(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[ModuleType, ModuleType]]:
    """Yield the SDK as an agent sees it, and its testing module."""
    # `syspath_prepend` would also clear the import caches.
    monkeypatch.setattr(sys, "path", [str(SDK), *sys.path])
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    sys.modules.update(_imported)
    import akshi_testing

    akshi_testing.install()
    # An SDK module that is imported later must get the same host functions as the others.
    sys.modules.update(_imported)
    import akshi

    yield akshi, akshi_testing
    akshi_testing.use(akshi_testing.Host())
    state = akshi._host.runtime.state()
    for task_state in (state.attached, state.stored_bodies, state.suspect_replies):
        task_state.clear()
    state.cancellation = akshi._host.Cancellation()
    akshi._host._threads.cache_clear()
    for name in [name for name in sys.modules if name.partition(".")[0] in OURS]:
        _imported[name] = sys.modules.pop(name)
