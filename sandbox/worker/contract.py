"""Check that a component imports only our interfaces, with exactly their types.

wasmtime-py converts arguments to the types that the *component* declares, before our function is
called (measured: one hostile list costs 2 s of host time). So it is not enough to check names:
every import must have exactly the right signature.
"""

from wasmtime import Engine, component

from sandbox.errors import FaultCode
from sandbox.hostcall import FUNCTIONS, WORKER_FUNCTIONS
from sandbox.worker.settings import INTERFACE_VERSION

_PREFIX = "akshi:agent/"
_SUFFIX = f"@{INTERFACE_VERSION}"
_CODES = [str(code) for code in FaultCode]
# Only the WASI adapter imports this (sandbox/wasi/program.wit). The worker handles it locally.
PROGRAM_END = "akshi:program/end@0.1.0"
END_FUNCTIONS = ("end.answer", "end.fail")
# componentize-py leaves this import in its components. It only has types, so nothing is linked.
_BUILD_TYPES = "componentize-py:init/types"
SIGNATURES = FUNCTIONS | WORKER_FUNCTIONS | dict.fromkeys(END_FUNCTIONS, "s")
INTERFACES = tuple(dict.fromkeys(name.partition(".")[0] for name in FUNCTIONS))


class ContractBroken(Exception):
    """The component is invalid or does not match the agent interface, so it cannot be loaded."""


def import_name(interface: str) -> str:
    """Return the fully qualified import name of a host interface."""
    if interface == "end":
        return PROGRAM_END
    return f"{_PREFIX}{interface}{_SUFFIX}"


def check(loaded: component.Component, engine: Engine) -> None:
    """Check that a component only imports host functions and exports `run`.

    Raises:
        ContractBroken: An import is unknown or has the wrong type, or `run` is missing or wrong.
    """
    for name, item in loaded.type.imports(engine).items():
        if not is_build_leftover(name, item.ty, engine):
            check_import(name, item.ty, engine)
    run = loaded.type.exports(engine).get("run")
    if run is None:
        raise ContractBroken("the component has no export named run")
    if not _is_run(run.ty):
        raise ContractBroken("export run is not func(task: string) -> result<string, string>")


def is_build_leftover(name: str, item: object, engine: Engine) -> bool:
    """Return whether an import is componentize-py's own interface, and has only data types."""
    if name != _BUILD_TYPES or not isinstance(item, component.ComponentInstanceType):
        return False
    data = component.EnumType | component.RecordType | component.VariantType
    return all(isinstance(extern.ty, data) for extern in item.exports(engine).values())


def check_import(name: str, item: object, engine: Engine) -> None:
    interface = "end" if name == PROGRAM_END else name.removeprefix(_PREFIX).removesuffix(_SUFFIX)
    known = interface in {"types", "end"} or interface in INTERFACES
    if not known or name != import_name(interface):
        raise ContractBroken(f"import {name[:200]!r} is not part of the agent interface")
    if not isinstance(item, component.ComponentInstanceType):
        raise ContractBroken(f"import {name!r} is not an interface")
    for member, extern in item.exports(engine).items():
        _check_member(f"{interface}.{member[:200]}", extern.ty)


def _check_member(name: str, item: object) -> None:
    if isinstance(item, component.FuncType):
        wanted = SIGNATURES.get(name)
        if wanted is None:
            raise ContractBroken(f"import {name} is not part of the agent interface")
        if not _is_call(item, wanted):
            raise ContractBroken(
                f"import {name} does not match its signature in the agent interface"
            )
    elif not isinstance(item, component.EnumType | component.RecordType):
        raise ContractBroken(
            f"import {name} is neither a function nor the agent interface's fault type"
        )


def _is_call(function: component.FuncType, wanted: str) -> bool:
    kinds = "".join(
        {component.String: "s", component.U32: "u"}.get(type(kind), "?")
        for _, kind in function.params
    )
    result = function.result
    return (
        kinds == wanted.replace("j", "s")  # guests pass JSON as text
        and isinstance(result, component.ResultType)
        and isinstance(result.ok, component.String)
        and _is_fault(result.err)
    )


def _is_fault(item: object) -> bool:
    if not isinstance(item, component.RecordType):
        return False
    names = [name for name, _ in item.fields]
    kinds = [kind for _, kind in item.fields]
    return (
        names == ["code", "why"]
        and isinstance(kinds[0], component.EnumType)
        and kinds[0].names == _CODES
        and isinstance(kinds[1], component.String)
    )


def _is_run(item: object) -> bool:
    return (
        isinstance(item, component.FuncType)
        and [type(kind) for _, kind in item.params] == [component.String]
        and isinstance(item.result, component.ResultType)
        and isinstance(item.result.ok, component.String)
        and isinstance(item.result.err, component.String)
    )
