"""Choose the shared library behind `import wasmtime`: the wheel's, or one built from source.

A built engine is stored next to the wasmtime package, so it applies to one Python environment and
leaves the wheel's files unchanged. A manifest names the library that is in use.
"""

import json
from contextlib import suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

MANIFEST: Final = "engine.json"
FORMAT: Final = 1


class BuiltEngine(NamedTuple):
    """An engine that `advisories build-engine` built and verified."""

    version: str
    wheel: str  # the version of the wasmtime Python package that the engine was verified with
    sha256: str  # of the library, in hex

    @property
    def path(self) -> Path:
        """The library. Its name includes its hash, so a rebuild never changes a loaded file."""
        return engine_folder() / f"libwasmtime-{self.version}-{self.sha256[:16]}.so"

    def encode(self) -> bytes:
        return json.dumps({"format": FORMAT, **self._asdict()}).encode() + b"\n"


def engine_folder() -> Path:
    """Return the directory for this environment's built engines. It may not exist."""
    spec = find_spec("wasmtime")
    if spec is None or spec.origin is None:
        raise ModuleNotFoundError("the wasmtime package is not installed", name="wasmtime")
    return Path(spec.origin).parents[1] / "akshi-mesh-engine"


def read_manifest() -> BuiltEngine | None:
    """Return the engine that the manifest names, or None if there is no valid manifest."""
    with suppress(OSError, ValueError, ModuleNotFoundError):
        match json.loads((engine_folder() / MANIFEST).read_bytes()):
            case {
                "format": int(number),
                "version": str(version),
                "wheel": str(wheel),
                "sha256": str(sha256),
            } if number == FORMAT:
                return BuiltEngine(version, wheel, sha256)
    return None


@cache
def selected() -> BuiltEngine | None:
    """Return the built engine that this process and its workers use, or None for the wheel's.

    The answer is fixed for the life of the process, because compiled code is cached under it.
    """
    built = read_manifest()
    if built is None:
        return None
    # Another version of the Python package may bind another C API.
    has_wheel = (engine_folder().parent / f"wasmtime-{built.wheel}.dist-info").is_dir()
    return built if has_wheel and built.path.is_file() else None


def redirect(library: str) -> None:
    """Make a later `import wasmtime` load `library`, or the wheel's library if that is empty."""
    import ctypes

    # The package has no setting for this. It passes a fixed path to `cdll.LoadLibrary`.
    def load(name: str) -> ctypes.CDLL:
        is_engine = Path(name or "").name.startswith("_libwasmtime.")
        return ctypes.CDLL(library if library and is_engine else name)

    ctypes.cdll.LoadLibrary = load  # type: ignore[method-assign]
