"""Import the SDK and an agent's file into the test's process."""

import importlib.util
import inspect
import shlex
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import ModuleType

# Listed by name, because many libraries with native code, such as PyYAML, also work without it.
_NATIVE_LIBRARIES = {
    *("PIL", "cryptography", "cv2", "duckdb", "lxml", "matplotlib", "numpy", "onnxruntime"),
    *("pandas", "polars", "pyarrow", "scipy", "sklearn", "tokenizers", "torch"),
}


def native_libraries(agent: ModuleType) -> set[str]:
    """Return the well-known libraries in the agent's main module that tier 1 cannot run."""
    modules = filter(None, map(inspect.getmodule, list(vars(agent).values())))
    found = {module.__name__.partition(".")[0] for module in modules} & _NATIVE_LIBRARIES
    signature = sys.modules["akshi._agent"].signature_of(agent.answer)
    return found | {"pydantic"} if getattr(signature, "has_models", False) else found


@cache
def note_tier_2(path: str, main: Path, libraries: str) -> None:
    if not main.with_suffix(".tier2.lock").exists():
        command = f"akshi-node agents add {shlex.quote(path)} --tier 2"
        note = f"this agent uses {libraries}, so it needs tier 2, a weaker sandbox: {command}"
        # `warn` would fail the tests of a project that turns warnings into errors.
        warnings.showwarning(UserWarning(note), UserWarning, str(main), 0)


def import_sdk() -> ModuleType:
    import akshi

    if not hasattr(akshi, "GiveUp"):
        location = akshi.__file__ or vars(akshi)["__path__"][0]
        raise ImportError(
            f"{location} hides the SDK of akshi-mesh; run `akshi-node agents test` instead, or "
            "remove that module (the package akshi on PyPI is unrelated)"
        )
    return akshi


@contextmanager
def imported(source: Path) -> Iterator[ModuleType]:
    """Import an agent's file or directory for one task. The next may use the same module names."""
    main = next(filter(Path.exists, (source / "agent.py", source / "main.py")), source)
    # An agent named email.py must not hide that module from the test.
    prefix = "_agent_" if main.stem in sys.stdlib_module_names else ""
    spec = importlib.util.spec_from_file_location(prefix + main.stem, main)
    if spec is None or spec.loader is None:
        raise FileNotFoundError(f"{source} is not a Python file or a directory with an agent.py")
    before = dict(sys.modules)
    agent = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = agent  # dataclasses look up their annotations here
    sys.path.insert(0, str(source))
    try:
        spec.loader.exec_module(agent)
        yield agent
    finally:
        sys.path.remove(str(source))
        sys.modules.pop(spec.name, None)
        for name in sys.modules.keys() - before.keys():
            file = getattr(sys.modules[name], "__file__", None) or ""
            if file.startswith(str(source / name.partition(".")[0])):
                del sys.modules[name]
        if spec.name in before:
            sys.modules[spec.name] = before[spec.name]
