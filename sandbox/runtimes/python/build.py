"""Build the Python runtime: one component with Python, its library and the WASI adapter.

    compile_library.py ──▶ library.bin ──▶ bootstrap.py ──▶ a component that wants WASI
    sandbox/wasi/adapter.c ────────────▶ a component that gives it ──▶ both as one

`examples/build.py` calls this. The tools come from tests/locks/agents.lock. A component holds the
memory of a started Python, with times, file numbers and random bytes in it; `no_chance.c` makes
them the same in each build.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

from sandbox.runtimes.python.bindings import naming_options
from sandbox.runtimes.python.patches import adapt_interpreter, freeze_globals
from sandbox.wasi.build import never
from sandbox.worker.settings import RUNTIME_MEMORIES

ROOT: Final = Path(__file__).parents[3]
SOURCES: Final = (
    "sandbox/runtimes/python/no_chance.c",
    "sandbox/runtimes/python/guest/compile_library.py",
    "sandbox/runtimes/python/guest/bootstrap.py",
    "sandbox/runtimes/python/guest/ssl.py",
    "sandbox/runtimes/python/akshi_hash.c",
    "sandbox/runtimes/python/bindings.py",
    "sandbox/runtimes/python/build.py",
    "sandbox/runtimes/python/patches.py",
    "sandbox/runtimes/python/runtime.wit",
    "sandbox/wasi/adapter.c",
    "sandbox/wasi/program.wit",
    "sandbox/wit/akshi.wit",
)
# Instructions that change a table or a segment, and built-ins such as those of async components.
_UNSEEN_STATE: Final = re.compile(
    r"\n +(?:table\.(?:set|grow|fill|copy|init)|elem\.drop|data\.drop)\b"
    r"|\(canon (?!lift |lower |resource\.(?:new|drop) )[a-z.-]+"
)
_MEMORY: Final = re.compile(r"\n +\(memory \(;")
_HANDLE_KINDS: Final = 5  # see NOTES_HANDLES in adapter.c


class RuntimeNotBuilt(Exception):
    """A build tool failed while building the Python runtime."""


def build(work: Path) -> bytes:
    """Build the CPython WebAssembly component in the empty directory `work`, and return it."""
    for source in SOURCES:
        shutil.copy(ROOT / source, work)
    wit = "\n".join((work / name).read_text() for name in ("akshi.wit", "runtime.wit"))
    (work / "python.wit").write_text(wit)
    # componentize-py takes the packages of the environment that it thinks it is in.
    (work / "none" / "lib" / "python3" / "site-packages").mkdir(parents=True)
    _zig_cc(work, "no_chance.c", "-shared", "-fPIC", "-O2", "-o", "no_chance.so")
    _componentize("compile_library", work)
    _build_module("akshi_hash", work)
    _componentize("bootstrap", work)
    _build_adapter(work)
    wasm_tools = _script("wasm-tools")
    both = ("bootstrap.wasm", "-d", "adapter.wasm")
    _run(work, wasm_tools, "compose", *both, "-o", "runtime.wasm")
    _run(work, wasm_tools, "strip", "--all", "runtime.wasm", "-o", "runtime.wasm")
    text = _run(work, wasm_tools, "print", "runtime.wasm")
    check_restorable(text)
    (work / "runtime.wat").write_text(adapt_interpreter(freeze_globals(text)))
    _run(work, wasm_tools, "parse", "runtime.wat", "-o", "runtime.wasm")
    _run(work, wasm_tools, "validate", "runtime.wasm")
    return (work / "runtime.wasm").read_bytes()


def check_restorable(text: str) -> None:
    """Refuse a component, given as text, that has state which `worker/snapshot.py` cannot see."""
    if found := _UNSEEN_STATE.search(text):
        raise RuntimeNotBuilt(f"{found[0].strip()} changes state that is not restored after a task")
    if len(_MEMORY.findall(text)) != RUNTIME_MEMORIES:
        raise RuntimeNotBuilt(f"the runtime must define {RUNTIME_MEMORIES} memories")
    if text.count("(canon resource.new ") != _HANDLE_KINDS:
        raise RuntimeNotBuilt("the runtime creates handles that adapter.c does not report")


def _componentize(module: str, work: Path) -> None:
    _run(
        work,
        *(_script("componentize-py"), "-d", "python.wit", "-w", "python"),
        *naming_options((work / "python.wit").read_text()),
        *("componentize", "-p", ".", module, "-o", f"{module}.wasm"),
        LD_PRELOAD=str(work / "no_chance.so"),
    )


def _zig_cc(work: Path, *arguments: str) -> None:
    _run(work, sys.executable, "-m", "ziglang", "cc", *arguments)


def _build_module(name: str, work: Path) -> None:
    """Compile `name`.c in the directory `work` to a CPython extension module for WebAssembly.

    References to the CPython API are left undefined, to be resolved when the module is linked to
    the interpreter.
    """
    target = ("-target", "wasm32-freestanding", "-fPIC", "-fvisibility=hidden", "-O2")
    _zig_cc(work, *target, "-c", f"{name}.c", "-o", f"{name}.o")
    linker = (sys.executable, "-m", "ziglang", "wasm-ld", "-shared", "--experimental-pic")
    library = f"{name}.cpython-315-wasm32-wasi.so"
    _run(work, *linker, "--allow-undefined", "-s", f"{name}.o", "-o", library)


def _build_adapter(work: Path) -> None:
    """Build adapter.wasm, which exports the interfaces that bootstrap.wasm needs and nodes lack."""
    wit = _run(work, _script("wasm-tools"), "component", "wit", "bootstrap.wasm")
    wanted = re.findall(r"^  import (wasi:\S+);$", wit, re.MULTILINE)
    imports = ("akshi:agent/task@0.1.0", "akshi:program/end@0.1.0")
    exports = (*wanted, "akshi:agent/random-stream@0.1.0")
    world = "\n".join(
        [*(f"  import {name};" for name in imports), *(f"  export {name};" for name in exports)]
    )
    packages = wit[wit.index("\n}\n") + 3 :] + (work / "program.wit").read_text()
    (work / "adapter.wit").write_text(
        f"package root:component;\nworld adapter {{\n{world}\n}}\n{packages}"
    )
    embed = ("component", "embed", "adapter.wit", "-w", "adapter")
    dummy = _run(work, _script("wasm-tools"), *embed, "--dummy-names", "legacy", "-t")
    (work / "never.h").write_text(never(dummy, (work / "adapter.c").read_text()))
    version = re.search(r"@[\d.]+$", wanted[0])
    assert version is not None, "WASI has a version"
    _zig_cc(
        work,
        *("adapter.c", "-o", "core.wasm", f'-DV="{version[0]}"'),
        *("-DEXACT_ALARMS", "-DNOTES_HANDLES", "-DSEEKS_RANDOM"),
        *("-target", "wasm32-freestanding", "-nostdlib", "-Oz", "-s", "-Wl,--no-entry"),
        *("-std=gnu11", "-fno-builtin", "-Wl,-z,stack-size=8192"),
    )
    _run(work, _script("wasm-tools"), *embed, "core.wasm", "-o", "core.wit.wasm")
    _run(work, _script("wasm-tools"), "component", "new", "core.wit.wasm", "-o", "adapter.wasm")


def _script(name: str) -> str:
    return str(Path(sysconfig.get_path("scripts")) / name)


def _run(work: Path, *command: str, **more: str) -> str:
    environment = (
        os.environ
        | more
        | {
            "VIRTUAL_ENV": str(work / "none"),
            "ZIG_GLOBAL_CACHE_DIR": str(work / "zig"),
            "ZIG_LOCAL_CACHE_DIR": str(work / "zig"),
        }
    )
    done = subprocess.run(
        command, cwd=work, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise RuntimeNotBuilt(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout
