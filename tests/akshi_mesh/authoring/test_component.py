"""The component reader finds the same imports as wasmtime, without an engine."""

import contextlib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from wasmtime import Config, Engine, component, wat2wasm

from akshi_mesh.authoring.inspect import (
    INTERFACE_VERSION,
    WASM_BYTES_MAX,
    read_component,
)
from identity.trust import Capability
from sandbox.capabilities import FUNCTIONS
from sandbox.errors import MalformedInput
from sandbox.formats.component import MAGIC, form_problem
from sandbox.worker import contract, settings

ROOT = Path(__file__).parents[3]
FILES = [
    path
    for path in sorted([*ROOT.glob("examples/agents/*.wasm"), *ROOT.glob("tests/agents/*.wasm")])
    if path.read_bytes().startswith(MAGIC) and path.stem != "fetcher"  # it gets the WASI adapter
]


def test_interface_version_matches_worker() -> None:
    assert INTERFACE_VERSION == settings.INTERFACE_VERSION


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_reader_accepts_what_wasmtime_accepts(path: Path) -> None:
    wasm = path.read_bytes()
    engine = Engine(Config())
    loaded = component.Component(engine, wasm)
    wanted = {
        name: tuple(
            member
            for member, extern in item.ty.exports(engine).items()
            if isinstance(extern.ty, component.FuncType)
        )
        for name, item in loaded.type.imports(engine).items()
        if isinstance(item.ty, component.ComponentInstanceType)
    }
    read = read_component(wasm)
    # The engine does not preserve member order, so compare sets.
    assert {interface.name: set(interface.members) for interface in read.imports} == {
        name: set(members) for name, members in wanted.items()
    }
    assert set(read.exports) >= set(loaded.type.exports(engine))
    assert set(refusal(loaded, engine)) <= set(read.problems)
    assert bool(refusal(loaded, engine)) == bool(read.problems)


def refusal(loaded: component.Component, engine: Engine) -> list[str]:
    """Return the worker's objections to the component; empty if it would run."""
    try:
        contract.check(loaded, engine)
    except contract.ContractBroken as refused:
        return [str(refused)]
    return []


def test_capabilities_follow_from_the_imports() -> None:
    scribe = read_component((ROOT / "examples/agents/scribe.wasm").read_bytes())
    assert scribe.capabilities == {Capability.JOURNAL}
    assert set(scribe.functions) == {
        "journal.append",
        "journal.read",
        "task.progress",
        "task.now",
    }
    every = read_component((ROOT / "examples/agents/every.wasm").read_bytes())
    assert every.capabilities == set(Capability)


@pytest.mark.parametrize(
    ("wat", "problem"),
    [
        ("(component)", "the component has no export named run"),
        (
            '(component (import "wasi:io/poll@0.3.0" (instance)))',
            "import 'wasi:io/poll@0.3.0' is not part of the agent interface",
        ),
        (
            '(component (import "akshi:agent/journal@9.9.9" (instance)))',
            "import 'akshi:agent/journal@9.9.9' is not part of the agent interface",
        ),
        (
            '(component (import "akshi:agent/root@0.1.0" (instance)))',
            "import 'akshi:agent/root@0.1.0' is not part of the agent interface",
        ),
        (
            '(component (import "f" (func (param "a" (list (tuple u8 (option string)))))))',
            "import 'f' is not part of the agent interface",
        ),
        (
            '(component (import "akshi:agent/journal@0.1.0" (instance (export "x" (func)))))',
            "import journal.x is not part of the agent interface",
        ),
    ],
)
def test_unknown_import_is_named(wat: str, problem: str) -> None:
    assert problem in read_component(wat2wasm(wat)).problems


@pytest.mark.parametrize(
    ("first", "why"),
    [
        (b"", "not wasm"),
        (b"(component)", "text form; expected the binary component"),
        (b" ;; a comment\n(component)", "text form; expected the binary component"),
        (b"\0asm\x63\0\x01\0", "an unknown version of wasm"),
        (
            b"\x7fELF\x02\x01\x01",
            "native machine code; expected the component it was compiled from",
        ),
        (b"#!/bin/sh", "not wasm"),
    ],
)
def test_non_component_input_gets_one_line_error(first: bytes, why: str) -> None:
    assert form_problem(first) == why
    with pytest.raises(MalformedInput, match=why):
        read_component(first)


def test_too_large_component_is_not_read() -> None:
    with pytest.raises(MalformedInput, match="larger than 32 MiB"):
        read_component(MAGIC + bytes(WASM_BYTES_MAX))


@pytest.mark.parametrize("cut", [9, 40, 200, 1_000, 5_000])
def test_truncated_component_is_reported(cut: int) -> None:
    whole = (ROOT / "examples/agents/scribe.wasm").read_bytes()
    with pytest.raises(MalformedInput, match="truncated"):
        read_component(whole[:cut])


@pytest.mark.parametrize(
    ("section", "why"),
    [
        (b"\x0a\x05\x01\x00", "truncated"),
        (b"\x0a\xff\xff\xff\xff\xff\x7f", "exceeds 32 bits"),
        (b"\x0b\x03\x01\x00\x7f", "truncated"),
        (b"\x0d\x00", "unknown section kind"),
        (b"\x01\x00\x0a\x01\x00", "follows the code"),
    ],
)
def test_invalid_sections_are_refused(section: bytes, why: str) -> None:
    with pytest.raises(MalformedInput, match=why):
        read_component(MAGIC + section)


def test_invalid_declarations_are_reported_as_problem() -> None:
    (problem,) = read_component(MAGIC + b"\x0a\x05\xff\xff\xff\xff\x0f").problems
    assert problem


# A section of 16,383 one-byte types: the largest count that two bytes can encode.
TYPES = b"\x07\x81\x80\x01" + b"\xff\x7f" + b"\x7f" * 16_383


@pytest.mark.parametrize("flood", [b"\0\0" * 20_000, TYPES * 70], ids=["sections", "types"])
def test_too_many_declarations_are_rejected(flood: bytes) -> None:
    with pytest.raises(MalformedInput, match="too many declarations"):
        read_component(MAGIC + flood)


def test_imports_after_many_declarations_are_read() -> None:
    assert read_component(MAGIC + TYPES * 3).problems == ("the component has no export named run",)


@given(st.binary(max_size=300))
def test_reader_raises_only_malformed_on_arbitrary_bytes(data: bytes) -> None:
    with contextlib.suppress(MalformedInput):
        read_component(MAGIC + data)


SCRIBE = (ROOT / "examples/agents/scribe.wasm").read_bytes()


@given(st.integers(8, len(SCRIBE) - 1), st.integers(0, 255))
def test_reader_survives_single_byte_mutation(at: int, value: int) -> None:
    changed = bytearray(SCRIBE)
    changed[at] = value
    try:
        read = read_component(bytes(changed))
    except MalformedInput:
        return
    assert all(len(name) < 2_000 for name in read.functions)


def test_every_function_of_the_wit_is_known() -> None:
    caller = read_component((ROOT / "tests/agents/caller.wasm").read_bytes())
    assert set(caller.functions) <= set(FUNCTIONS)
