"""A component may only import the contract's functions, with exactly their signatures."""

from pathlib import Path

import pytest
from wasmtime import component, wat2wasm

from sandbox.hostcall import FUNCTIONS, WORKER_FUNCTIONS
from sandbox.worker import contract
from sandbox.worker.guest import WasmEngine
from tests.sandbox.worker import components


def check(wasm: bytes) -> None:
    engine = WasmEngine().engine
    contract.check(component.Component(engine, wasm), engine)


def test_component_with_the_contracts_imports_is_accepted() -> None:
    check(components.component(components.ECHO))


@pytest.mark.parametrize(
    ("was", "becomes", "why"),
    [
        ('"progress" (func (param "text" string)', '"steal" (func (param "text" string)', "steal"),
        ('(param "text" string)', '(param "text" (list u8))', "does not match its signature"),
        ('(param "text" string)', '(param "text" u32)', "does not match its signature"),
        ('(param "text" string)', "", "does not match its signature"),
        (
            '(param "text" string)',
            '(param "a" string) (param "b" string)',
            "does not match its signature",
        ),
        ("(result (result string (error $fault)))))))", "))))", "does not match its signature"),
        (
            '(enum "capability-denied"',
            '(enum "extra" "capability-denied"',
            "does not match its signature",
        ),
        ('(field "why" string)', '(field "how" string)', "does not match its signature"),
        ("akshi:agent/task@0.1.0", "akshi:agent/task@0.2.0", "not part of the agent interface"),
        ("akshi:agent/task@0.1.0", "akshi:agent/keys@0.1.0", "not part of the agent interface"),
        ("akshi:agent/task@0.1.0", "wasi:cli/environment@0.2.3", "not part of the agent interface"),
    ],
)
def test_an_import_that_differs_is_refused(was: str, becomes: str, why: str) -> None:
    """wasmtime-py would convert any types that the component declares before calling us."""
    assert was in components.PREAMBLE
    preamble = components.PREAMBLE.replace(was, becomes)
    text = f"(component {preamble} {RUN})"
    with pytest.raises(contract.ContractBroken, match=why):
        check(bytes(wat2wasm(text)))


def with_build_types(member: str, name: str = "componentize-py:init/types") -> bytes:
    kind = '(type $kind (variant (case "a" string))) (export "kind" (type (eq $kind)))'
    return bytes(wat2wasm(f'(component (import "{name}" (instance {kind} {member})) {RUN})'))


def test_data_types_of_componentize_py_are_accepted() -> None:
    check(with_build_types(""))


@pytest.mark.parametrize(
    "arguments",
    [('(export "f" (func))',), ('(export "r" (type (sub resource)))',), ("", "other:init/types")],
)
def test_function_resource_or_other_name_is_no_build_leftover(arguments: tuple[str, ...]) -> None:
    with pytest.raises(contract.ContractBroken, match="not part of the agent interface"):
        check(with_build_types(*arguments))


RUN = """
 (core module $m (memory (export "memory") 1)
   (func (export "realloc") (param i32 i32 i32 i32) (result i32) (unreachable))
   (func (export "run") (param i32 i32) (result i32) (unreachable)))
 (core instance $i (instantiate $m))
 (alias core export $i "memory" (core memory $memory))
 (alias core export $i "realloc" (core func $realloc))
 (alias core export $i "run" (core func $core))
 (func (export "run") (param "task" string) (result (result string (error string)))
   (canon lift (core func $core) (memory $memory) (realloc $realloc)))
"""


def test_a_guest_that_imports_nothing_is_fine() -> None:
    check(bytes(wat2wasm(f"(component {RUN})")))


def test_run_export_must_exist_with_the_right_type() -> None:
    with pytest.raises(contract.ContractBroken, match="no export named run"):
        check(bytes(wat2wasm("(component)")))
    other = RUN.replace("(result (result string (error string)))", "(result (result string))")
    with pytest.raises(contract.ContractBroken, match="export run is not"):
        check(bytes(wat2wasm(f"(component {other})")))


def test_a_bare_function_import_is_refused() -> None:
    text = f'(component (import "akshi:agent/task@0.1.0" (func)) {RUN})'
    with pytest.raises(contract.ContractBroken, match="not an interface"):
        check(bytes(wat2wasm(text)))


def test_a_resource_import_is_refused() -> None:
    resource = '(import "akshi:agent/task@0.1.0" (instance (export "r" (type (sub resource)))))'
    with pytest.raises(contract.ContractBroken, match=r"task\.r is neither"):
        check(bytes(wat2wasm(f"(component {resource} {RUN})")))


def test_frame_function_table_matches_the_wit() -> None:
    """The table is compared with the WIT file function by function."""
    wit = (Path(contract.__file__).parent.parent / "wit" / "akshi.wit").read_text()
    found = set()
    interface = ""
    for line in wit.splitlines():
        words = line.split()
        if line.startswith("interface "):
            interface = words[1]
        elif ": func(" in line and interface and not line.strip().startswith("export"):
            name = words[0].removesuffix(":")
            inside = line.partition("func(")[2].partition(")")[0]
            kinds = "".join("u" if "u32" in part else "s" for part in inside.split(",") if part)
            found.add((f"{interface}.{name}", kinds))
    declared = FUNCTIONS | WORKER_FUNCTIONS
    assert found == {(name, kinds.replace("j", "s")) for name, kinds in declared.items()}
