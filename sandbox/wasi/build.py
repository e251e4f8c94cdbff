"""Build the adapters that `compose.py` wraps around components and programs that use WASI.

    adapter.wasm   exports WASI 0.2, and imports `akshi:agent/task`
    web.wasm       the same plus `wasi:http`, which needs `akshi:agent/http-fetch`
    program.wasm   exports `run`, and imports `wasi:cli/run`
    module.wasm    a component wrapper with a placeholder for a WASI 0.1 core module
    caller.wasm    the same, for a module that also calls our host functions
    library.wasm   the same, for a module that exports `run` and has no `main`
    reactor.wasm   the same, for a library that also exports `_initialize`, as Rust's do

`examples/build.py` calls this. The tools come from tests/locks/agents.lock.
"""

import re
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

from sandbox.formats.component import read_sections
from sandbox.worker.settings import WASI_MODULE_MARK

HERE: Final = Path(__file__).parent
PACKAGE: Final = HERE.parent
# wasi_snapshot_preview1.command.wasm and .reactor.wasm of jco 1.42.0
PREVIEW1: Final = "sandbox/wasi/preview1.wasm"
PREVIEW1_LIBRARY: Final = "sandbox/wasi/preview1_library.wasm"
_SDK: Final = ("akshi.c", "akshi_outside.c", "akshi_json.c")
_HEADERS: Final = ("akshi.h", "akshi_border.h", "akshi_fields.h")
_SHARED: Final = (
    *(f"sandbox/wasi/{file}" for file in ("build.py", "wasi.wit", "program.wit")),
    "sandbox/wit/akshi.wit",
)
SOURCES: Final = {
    "adapter": ("sandbox/wasi/adapter.c", *_SHARED),
    "web": (
        *("sandbox/wasi/adapter.c", "sandbox/wasi/http.c"),
        *(f"sandbox/sdk/{file}" for file in (*_SDK, *_HEADERS)),
        *_SHARED,
    ),
    "program": (
        "sandbox/wasi/program.c",
        *(f"sandbox/sdk/{file}" for file in (*_SDK, *_HEADERS)),
        *_SHARED,
    ),
    "module": (PREVIEW1, *_SHARED),
    "caller": (PREVIEW1, *_SHARED),
    "library": (PREVIEW1_LIBRARY, *_SHARED),
    "reactor": (PREVIEW1_LIBRARY, *_SHARED),
}
_OF_AGENTS: Final = ("run", "incoming-handler")  # interfaces that a component exports itself
_TYPES: Final = {"i32": "u32", "i64": "u64"}
_WORLDS: Final = """package akshi:parts;
world adapter {{
  import akshi:agent/task@0.1.0;
  import akshi:program/end@0.1.0;
  export akshi:program/start@0.1.0;
{exports}}}
world web {{
  include adapter;
  import akshi:agent/http-fetch@0.1.0;
{http}}}
world program {{
  import akshi:program/start@0.1.0;
  import wasi:cli/run{version};
  import wasi:cli/exit{version};
  export run: func(task: string) -> result<string, string>;
}}
world module {{}}
world caller {{
{imports}}}
world library {{
{imports}  export run: func(task: string) -> result<string, string>;
}}
"""


class PartNotBuilt(Exception):
    """A build tool failed."""


def build(part: str, work: Path) -> bytes:
    """Build one of the WebAssembly components that give agents WASI support, and return its bytes.

    `part` is a key of `SOURCES`, and `work` is a directory with copies of its source files.
    """
    version = _write_worlds(work)
    if SOURCES[part][0].endswith(".wasm"):
        return _around_module(part, work)
    sources = [file for file in SOURCES[part] if file.endswith(".c")]
    if part != "program":
        dummy = _embed(work, part, "--dummy-names", "legacy", "-t")
        written = "".join((work / file).read_text() for file in sources[:2])
        (work / "never.h").write_text(never(dummy, written))
    if part == "web":
        sources.remove("sandbox/wasi/http.c")  # adapter.c includes it
        sources += ["-DWEB", "-DAKSHI_INSIDE"]
    _run(
        work,
        *(sys.executable, "-m", "ziglang", "cc", *sources, "-o", "core.wasm"),
        *(f'-DV="{version}"', "-I.", "-Isandbox/sdk", "-std=gnu23", "-fno-builtin", "-Oz", "-s"),
        *("-target", "wasm32-freestanding", "-nostdlib", "-Wl,--no-entry"),
        "-Wl,-z,stack-size=8192",  # first in memory: an overflow hits address 0 and traps
    )
    _embed(work, part, "core.wasm", "-o", "core.wit.wasm")
    _wasm_tools(work, "component", "new", "core.wit.wasm", "-o", "part.wasm")
    return _stripped(work)


def _write_worlds(work: Path) -> str:
    """Write all WIT worlds and packages to `work`/parts.wit. Return "@" plus the WASI version."""
    wasi, program, akshi = (
        (work / "sandbox" / file).read_text()
        for file in ("wasi/wasi.wit", "wasi/program.wit", "wit/akshi.wit")
    )
    exports = http = package = version = ""
    for line in wasi.splitlines():
        if line.startswith("package "):
            package, _, version = line.split()[1].partition("@")
        elif line.startswith("  interface ") and line.split()[1] not in _OF_AGENTS:
            export = f"  export {package}/{line.split()[1]}@{version};\n"
            if package == "wasi:http":
                http += export
            else:
                exports += export
    head, _, body = akshi.partition(";\n")
    imports = "".join(
        f"  import akshi:agent/{interface}@0.1.0;\n"
        for interface in re.findall(r"^interface (\S+)", body, re.M)
    )
    worlds = _WORLDS.format(exports=exports, http=http, version=f"@{version}", imports=imports)
    (work / "parts.wit").write_text(f"{worlds}{wasi}{program}{head} {{{body}}}\n")
    return f"@{version}"


def never(dummy: str, adapter: str) -> str:
    """Generate C stubs for the WASI functions that the C source `adapter` does not implement.

    `dummy` is a WAT module that exports every required function. The missing ones are methods of
    resources that an agent can never obtain, such as files. The stubs trap, except that destructors
    do nothing.
    """
    have = set(re.findall(r'EXPORT\("([^"]+)" V "([^"]+)"\)', adapter))
    have |= {("http/types", name) for name in re.findall(r'^TYPES\("([^"]+)"\)', adapter, re.M)}
    types = dict(re.findall(r"\(func \(;(\d+);\) (\(type \d+\)[^\n]*)", dummy))
    lines = []
    for name, number in re.findall(r'\(export "(wasi:[^"]+)" \(func (\d+)\)\)', dummy):
        interface, _, member = name.removeprefix("wasi:").partition("@")
        if (interface, member[member.index("#") :]) in have:
            continue
        parameters = re.search(r"\(param ([^()]*)\)", types[number])
        kinds = parameters[1].split() if parameters else []
        returned = re.search(r"\(result (\w+)\)", types[number])
        arguments = ", ".join(f"{_TYPES[kind]} a{at}" for at, kind in enumerate(kinds)) or "void"
        body = "{}" if "[dtor]" in name else "{ __builtin_trap(); }"
        result = _TYPES[returned[1]] if returned else "void"
        lines.append(
            f'__attribute__((export_name("{name}"))) {result} never{number}({arguments}) {body}'
        )
    return "\n".join(lines) + "\n"


def _around_module(part: str, work: Path) -> bytes:
    """Build a component wrapper with a placeholder where the core module goes.

    It is built around a dummy module that imports everything, so any real module can replace it.
    """
    adapter = SOURCES[part][0]
    world = "library" if part == "reactor" else part
    preview1 = _wasm_tools(work, "print", adapter)
    types = _types(preview1)
    functions = re.findall(r"^  \(func \$(\w+) \(;\d+;\) \(type (\d+)\)", preview1, re.M)
    exported = set(re.findall(r'^  \(export "([a-z]+_\w+)"', preview1, re.M))
    dummy = _embed(work, world, "--dummy-names", "legacy", "-t")
    host = _types(dummy)
    called = re.findall(
        r'^  \(import "(akshi:[^"]+)" "([^"]+)" \(func \(;\d+;\) \(type (\d+)\)', dummy, re.M
    )
    imports = "\n".join(
        f'(import "{interface}" "{name}" {host[number]})' for interface, name, number in called
    )
    imports += "\n".join(
        f'(import "wasi_snapshot_preview1" "{name}" {types[number]})'
        for name, number in functions
        if name in exported and not name.startswith(("adapter_", "cabi_", "reset_"))
    )
    mark = WASI_MODULE_MARK.decode()
    exports = '(func (export "_start"))'
    if called:
        exports += '(func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) unreachable)'
    if world == "library":
        exports = exports.replace(
            '(func (export "_start"))',
            '(func (export "run") (param i32 i32) (result i32) unreachable)'
            '(func (export "cabi_post_run") (param i32))',
        )
    if part == "reactor":
        exports += '(func (export "_initialize"))'  # the wrapper calls it once, before `run`
    (work / "empty.wat").write_text(
        f'(module {imports} (memory (export "memory") 1) {exports} (data (i32.const 0) "{mark}"))'
    )
    _embed(work, world, "empty.wat", "-o", "empty.wasm")
    adapt = ("--adapt", f"wasi_snapshot_preview1={adapter}")
    _wasm_tools(work, "component", "new", "empty.wasm", *adapt, "-o", "part.wasm")
    _stripped(work)
    twice = re.sub(  # Go imports a function twice, and `compose.py` then uses the second name
        r'\(with "wasi_snapshot_preview1" (\(instance \d+\))\)',
        r'\g<0> (with "wasi_snapshot_preview0" \1)',
        _wasm_tools(work, "print", "part.wasm"),
    )
    (work / "part.wat").write_text(twice)
    _wasm_tools(work, "parse", "part.wat", "-o", "part.wasm")
    wasm = _stripped(work)
    began, end = next(
        (began, end) for _, began, end, body in read_sections(wasm) if WASI_MODULE_MARK in body
    )
    return wasm[:began] + WASI_MODULE_MARK + wasm[end:]


def _types(wat: str) -> dict[str, str]:
    """Return the function types in a WAT module, keyed by index."""
    start = "  (type (;"
    types = (line[len(start) : -1] for line in wat.splitlines() if line.startswith(start))
    return dict(entry.split(";) ", 1) for entry in types)


def _stripped(work: Path) -> bytes:
    _wasm_tools(work, "strip", "--all", "part.wasm", "-o", "part.wasm")
    return (work / "part.wasm").read_bytes()


def _embed(work: Path, world: str, *arguments: str) -> str:
    return _wasm_tools(work, "component", "embed", "parts.wit", "-w", world, *arguments)


def _wasm_tools(work: Path, *arguments: str) -> str:
    return _run(work, str(Path(sysconfig.get_path("scripts")) / "wasm-tools"), *arguments)


def _run(work: Path, *command: str) -> str:
    done = subprocess.run(command, cwd=work, capture_output=True, text=True, check=False)
    if done.returncode:
        raise PartNotBuilt(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout
