"""Turn a WASI component or program into an agent, by composing it with our adapters.

    akshi:agent/task ──▶ adapter ── wasi:* ──▶ component ──▶ run
    akshi:agent/...  ────────────────────────▶

If a program has `main` instead of `run`, program.wasm calls it. A WASI 0.1 core module is first
wrapped in module.wasm or one of its variants (see `wasi/build.py`).

The result imports only our interfaces and runs in the usual jail. WASI therefore grants no
permissions, and the worker links none of it. The byte constants follow the component model's binary
format.
"""

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Final

from wasmtime import Engine, WasmtimeError, component

from sandbox.errors import FaultCode, MalformedInput
from sandbox.formats.component import CORE_MAGIC, MAGIC, read_declarations, read_sections
from sandbox.worker.contract import ContractBroken, check_import
from sandbox.worker.settings import WASI_MODULE_MARK, WASI_PARTS

# Read when the zygote starts, because its jailed children cannot open files.
ADAPTER, WEB, PROGRAM, MODULE, CALLER, LIBRARY, REACTOR = (
    (WASI_PARTS / f"{part}.wasm").read_bytes()
    for part in ("adapter", "web", "program", "module", "caller", "library", "reactor")
)
_START: Final = "akshi:program/start@0.1.0"
_MAIN: Final = "wasi:cli/run"
_MODULES = 1
_COMPONENTS = 4
_INSTANCES = 5
_ALIASES = 6
_TYPES = 7
_IMPORTS = 10
_EXPORTS = 11
_FUNCTION, _INSTANCE = b"\x01", b"\x05"  # sorts of items
_MODULE_IMPORTS: Final = 2  # the ID of a core module's import section
_MODULE_FUNCTION = b"\0"  # the kind byte that follows an import's or export's name
_STRING = b"\x73"
_U32 = b"\x79"
_CODE, _FAULT = 1, 3  # type indices within each of our interfaces

Members = dict[str, component.FuncType]


def complete(wasm: bytes, engine: Engine) -> bytes:
    """Return `wasm` as a component without WASI imports, adding adapters if necessary.

    Raises:
        ContractBroken: It has an import that neither the host nor an adapter provides.
    """
    try:
        if wasm.startswith(CORE_MAGIC):
            wasm = _around(wasm)
        if b"wasi:" not in wasm:
            return wasm
        declared, exports = read_declarations(wasm)
        if b"wasi:" not in declared:
            return wasm
        wanted = component.Component(engine, declared).type.imports(engine)
    except (MalformedInput, WasmtimeError) as malformed:
        raise ContractBroken(str(malformed).partition("\n")[0]) from malformed
    main = next((name for name in exports if name.partition("@")[0] in {"run", _MAIN}), None)
    if main is None:
        raise ContractBroken("the component has no export named run")
    for name, item in wanted.items():
        if provider(name) is None:
            check_import(name, item.ty, engine)
    adapting = WEB if any(name.startswith("wasi:http/") for name in wanted) else ADAPTER
    declared, _ = read_declarations(adapting)
    own = component.Component(engine, declared).type.imports(engine)
    imports: dict[str, Members] = {}
    for name, item in [*own.items(), *wanted.items()]:
        if provider(name) is None:
            imports.setdefault(name, {}).update(_functions(item.ty, engine))
    whole = _Composition(imports)
    adapter = whole.instantiate(adapting, {name: whole.imports[name] for name in own})
    agent = whole.instantiate(
        wasm,
        {
            name: whole.imports[name] if given is None else whole.instance_of(adapter, given)
            for name, given in ((name, provider(name)) for name in wanted)
        },
    )
    if main != "run":
        exit_interface = _provided()["wasi:cli/exit"]
        used = {
            _START: whole.instance_of(adapter, _START),
            _MAIN + exit_interface[exit_interface.index("@") :]: whole.instance_of(agent, main),
            exit_interface: whole.instance_of(adapter, exit_interface),
        }
        agent = whole.instantiate(PROGRAM, used)
    return whole.with_run_of(agent)


def _around(module: bytes) -> bytes:
    """Wrap a core WebAssembly module in a WebAssembly component."""
    around = CALLER if b"akshi:agent/" in module else MODULE
    if _name("_start") + _MODULE_FUNCTION not in module and _name("run") in module:
        around = REACTOR if _name("_initialize") + _MODULE_FUNCTION in module else LIBRARY
    kinds = {kind: (began, end) for kind, began, end, _ in read_sections(module)}
    began, end = kinds.get(_MODULE_IMPORTS, (0, 0))
    first, write, rest = module[began:end].partition(_WRITE)
    second = rest.replace(_WRITE, _WRITE.replace(b"preview1", b"preview0"))
    module = module[:began] + first + write + second + module[end:]
    return around.replace(WASI_MODULE_MARK, _section(_MODULES, module))


def calls(module: bytes, interface: str, function: str) -> bool:
    """Return whether the host function `function` of `interface` is imported by `module`.

    `module` is a core WebAssembly module. Imports of the WASI adapter count as well.
    """
    imported = _name(interface) + _name(function) + _MODULE_FUNCTION
    return imported in module or imported in ADAPTER


def provider(name: str) -> str | None:
    """Return the name of the WASI adapter's export that satisfies the import `name`, or None.

    Any 0.2.x version of an interface matches.
    """
    interface, _, version = name.partition("@")
    return _provided().get(interface) if version.startswith("0.2.") else None


@cache
def _provided() -> dict[str, str]:
    """Return the interfaces that an adapter exports, by their names without a version."""
    _, exports = read_declarations(WEB)
    return {name.partition("@")[0]: name for name in exports}


def _functions(item: object, engine: Engine) -> Members:
    assert isinstance(item, component.ComponentInstanceType), "it was checked"
    exports = item.exports(engine).items()
    return {
        name: export.ty for name, export in exports if isinstance(export.ty, component.FuncType)
    }


class _Composition:
    """Builds a component section by section, numbering instances in order of creation."""

    def __init__(self, imports: Mapping[str, Members]) -> None:
        self.imports = {name: number for number, name in enumerate(imports)}
        self._instances = len(imports)
        self._components = 0
        named = (b"\0" + _name(name) + _INSTANCE + _number(at) for name, at in self.imports.items())
        self._wasm = MAGIC + _list(_TYPES, map(_interface, imports.values()))
        self._wasm += _list(_IMPORTS, named)

    def instantiate(self, wasm: bytes, arguments: Mapping[str, int]) -> int:
        """Embed and instantiate the component `wasm`, and return the new instance's index.

        `arguments` maps each of its imports to the index of the instance that provides it.
        """
        passed = (_name(name) + _INSTANCE + _number(at) for name, at in arguments.items())
        self._wasm += _section(_COMPONENTS, wasm)
        self._wasm += _list(_INSTANCES, [b"\0" + _number(self._components) + _vector(passed)])
        self._components += 1
        return self._next()

    def instance_of(self, instance: int, name: str) -> int:
        """Alias the interface that `instance` exports as `name`, and return the alias's index."""
        self._wasm += _list(_ALIASES, [_INSTANCE + b"\0" + _number(instance) + _name(name)])
        return self._next()

    def with_run_of(self, instance: int) -> bytes:
        """Finish the component by exporting the `run` function of `instance`."""
        run = _name("run")
        self._wasm += _list(_ALIASES, [_FUNCTION + b"\0" + _number(instance) + run])
        return self._wasm + _list(_EXPORTS, [b"\0" + run + _FUNCTION + b"\0\0"])

    def _next(self) -> int:
        self._instances += 1
        return self._instances - 1


def _interface(members: Members) -> bytes:
    """Encode the instance type of a host interface that has the functions `members`."""
    codes = b"\x6d" + _vector(_name(str(code)) for code in FaultCode)
    fault = b"\x72" + _vector([_name("code") + _number(_CODE), _name("why") + _STRING])
    result = b"\x6a\x01" + _STRING + b"\x01" + _number(_FAULT)
    first = _FAULT + 2
    return b"\x42" + _vector(
        (
            *(b"\x01" + codes, _export("code", b"\x03\0" + _number(_CODE - 1))),
            *(b"\x01" + fault, _export("fault", b"\x03\0" + _number(_FAULT - 1))),
            b"\x01" + result,
            *(b"\x01" + _signature(function, first - 1) for function in members.values()),
            *(_export(name, b"\x01" + _number(first + n)) for n, name in enumerate(members)),
        )
    )


def _export(name: str, item: bytes) -> bytes:
    return b"\x04\0" + _name(name) + item


def _signature(function: component.FuncType, result: int) -> bytes:
    parameters = (
        _name(name) + (_STRING if isinstance(kind, component.String) else _U32)
        for name, kind in function.params
    )
    return b"\x40" + _vector(parameters) + b"\0" + _number(result)


def _section(kind: int, content: bytes) -> bytes:
    return bytes([kind]) + _number(len(content)) + content


def _list(kind: int, items: Iterable[bytes]) -> bytes:
    return _section(kind, _vector(items))


def _vector(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return _number(len(listed)) + b"".join(listed)


def _name(text: str) -> bytes:
    data = text.encode()
    return _number(len(data)) + data


def _number(value: int) -> bytes:
    """Return `value` as unsigned LEB128."""
    data = bytearray()
    while value > 0x7F:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*data, value])


# Go imports this function twice, which a component may not.
_WRITE: Final = _name("wasi_snapshot_preview1") + _name("fd_write")
