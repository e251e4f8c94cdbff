"""Reuse the output of componentize-py, componentize-qjs, Zig and wasmtime for unchanged input."""

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

from tests.build_cache import cached

AGENTS = Path(__file__).parents[1] / ".venv-agents"
TOOLS = (AGENTS / "bin", AGENTS / "js/node_modules/.bin")
# Each compiler, and a pattern for the file that identifies its installed version.
COMPILERS = {
    TOOLS[0] / "componentize-py": "lib/*/site-packages/componentize_py-*/METADATA",
    TOOLS[1] / "componentize-qjs": "js/package-lock.json",
}


def use_tools(monkeypatch, folder: Path) -> None:
    """Put the tools of `make agents` on the PATH, behind caching wrappers in `folder`."""
    for compiler in filter(Path.exists, COMPILERS):
        command = shlex.join([sys.executable, "-I", "-m", __name__, compiler.name])
        (folder / compiler.name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (folder / compiler.name).chmod(0o755)
    monkeypatch.setenv("PATH", os.pathsep.join(map(str, [folder, *TOOLS, *os.get_exec_path()])))
    # Zig compiles its C library again whenever the path of the sources changes.
    for version in AGENTS.glob("lib/*/site-packages/ziglang-*/METADATA"):
        copy = partial(shutil.copytree, version.parents[1] / "ziglang/lib", dirs_exist_ok=True)
        monkeypatch.setenv("ZIG_LIB_DIR", str(cached("zig", [version.read_bytes()], copy)))


def _componentize(name: str, *arguments: str) -> None:
    """Run a compiler that reads the current directory, and whose last argument is its output."""
    (compiler,) = (path for path in COMPILERS if path.name == name)
    (version,) = AGENTS.glob(COMPILERS[compiler])
    inputs = [version.read_bytes(), shlex.join(arguments)]
    for file in sorted(filter(Path.is_file, Path().rglob("*"))):
        inputs += [str(file), file.read_bytes()]
    output = arguments[-1]

    def fill(folder: Path) -> None:
        subprocess.run([compiler, *arguments], check=True)
        shutil.copyfile(output, folder / "output")

    shutil.copyfile(cached(name, inputs, fill) / "output", output)


def machine_code(wasm: bytes) -> bytes:
    """Compile a component. Its imports and exports are checked when the result is loaded."""
    from wasmtime.component import Component

    from sandbox.runtimes.wasm.code_cache import engine_id
    from sandbox.worker.compose import complete
    from sandbox.worker.guest import WasmEngine

    engine = WasmEngine().engine
    composed = complete(wasm, engine)

    def fill(folder: Path) -> None:
        (folder / "output").write_bytes(Component(engine, composed).serialize())

    return (cached("machine-code", [engine_id(), composed], fill) / "output").read_bytes()


def precompile(component: Path, home: Path) -> None:
    """Put a component into the code cache of a node, for tests that are not about compiling."""
    from akshi_mesh.features.agents.running.host import CACHE_KEY
    from akshi_mesh.process.home import Home
    from identity.files import load_node_key
    from sandbox.runtimes.wasm.code_cache import KEY_BYTES, CodeCache

    wasm = component.read_bytes()
    key = hashlib.blake2b(CACHE_KEY, key=load_node_key(home).seed, digest_size=KEY_BYTES).digest()
    cache = CodeCache(Home(home).cache_path / "aot", key)
    cache.store(hashlib.sha256(wasm).digest(), machine_code(wasm))


if __name__ == "__main__":
    _componentize(*sys.argv[1:])
