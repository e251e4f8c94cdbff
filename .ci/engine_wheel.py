"""Build the patched wasmtime engine, and pack it as a wheel: `make engine-wheel`.

The wheel has the two files that `advisories build-engine` would write into an environment, so
installing it switches that environment to the engine. This environment stays as it is.
"""

import os
import platform
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, override

from hatchling.builders.wheel import WheelBuilder

from akshi_mesh.commands.advisories import engine_build
from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.home import shared_cache
from sandbox.worker.engine_library import MANIFEST, engine_folder

NAME: Final = "akshi-mesh-engine"


class EngineWheel(WheelBuilder):
    @override
    def get_default_tag(self) -> str:
        """The library needs this machine's C library or a newer one, and the tag tells pip so."""
        libc, version = platform.libc_ver()
        system = f"manylinux_{version.replace('.', '_')}" if libc == "glibc" else "linux"
        return f"py3-none-{system}_{platform.machine()}"


def pack(library: Path, destination: Path) -> Path:
    """Write the wheel of an engine's `library` into the folder `destination`, and return it."""
    built = engine_build.describe(library.read_bytes())
    folder = engine_folder().name
    with TemporaryDirectory() as root:
        (manifest := Path(root, MANIFEST)).write_bytes(built.encode())
        files = {
            str(library): f"{folder}/{built.path.name}",
            str(manifest): f"{folder}/{MANIFEST}",
        }
        project = {
            "name": NAME,
            "version": built.version,
            "description": "The patched WebAssembly engine for Akshi mesh",
            "license": "Apache-2.0 WITH LLVM-exception",
            "dependencies": [f"wasmtime=={built.wheel}"],  # the C API that it was tested with
        }
        target = {"force-include": files, "bypass-selection": True}
        config = {"project": project, "tool": {"hatch": {"build": {"targets": {"wheel": target}}}}}
        (wheel,) = EngineWheel(root, config=config).build(directory=str(destination.resolve()))
    return Path(wheel)


def main() -> None:
    if sys.platform != "linux":
        sys.exit("the engine's wheel can only be built on Linux")
    try:
        engine_build.require_tools()
        library = engine_build.build_library(shared_cache(os.environ) / "engine")
        engine_build.verify(library)
    except CommandFailed as failure:
        sys.exit(f"{failure}\nhint: {failure.hint}")
    print(pack(library, Path(sys.argv[1])))


if __name__ == "__main__":
    main()
