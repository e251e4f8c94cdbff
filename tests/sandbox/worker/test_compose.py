"""Ordinary WASI programs and components run as agents in the worker's engine."""

import json
from pathlib import Path

import cbor2
import pytest
from wasmtime import component, wat2wasm

from sandbox.errors import Fault, FaultCode
from sandbox.hostcall import (
    AttemptLimits,
    Faulted,
    FaultKind,
    GuestReturned,
    Run,
)
from sandbox.worker.compose import complete
from sandbox.worker.contract import ContractBroken
from sandbox.worker.guest import WasmEngine
from tests.sandbox.worker.in_process import Node, answer, run

PROGRAM = Path(__file__).parents[2] / "agents" / "program.wasm"


@pytest.fixture(scope="module")
def engine() -> WasmEngine:
    return WasmEngine()


@pytest.fixture(scope="module")
def program(engine: WasmEngine) -> bytes:
    return engine.compile(PROGRAM.read_bytes())


@pytest.mark.parametrize("text", ["", "hello", "zwölf\n\n  Boxkämpfer ", "z" * 60_000])
def test_stdin_is_the_task_and_stdout_is_the_answer(
    engine: WasmEngine, program: bytes, text: str
) -> None:
    assert answer(engine, program, text) == text


def test_clock_and_randomness_are_host_calls(engine: WasmEngine, program: bytes) -> None:
    node = Node()
    assert answer(engine, program, "clock", node) == "1766500000123 "
    assert node.calls == [("task.now",)]
    node = Node()
    drawn = answer(engine, program, "random", node)
    assert node.calls == [("task.random", 32)]
    assert answer(engine, program, "random") == drawn
    other = Node({"task.random": "fedcba9876543210" * 4})
    assert answer(engine, program, "random", other) != drawn


def test_replayed_task_is_deterministic(engine: WasmEngine, program: bytes) -> None:
    """The recorded answers give the same calls, result and fuel use."""
    for text in ("random", "clock", "sleep", "log"):
        first, second = Node(), Node()
        assert run(engine, program, text, first) == run(engine, program, text, second)
        assert first.calls == second.calls


@pytest.mark.parametrize(
    ("name", "more"),
    [("program.wasm", set()), ("fetcher.wasm", {"akshi:agent/http-fetch@0.1.0"})],
)
def test_wasi_adapter_adds_no_imports_beyond_the_agent_contract(
    engine: WasmEngine, name: str, more: set[str]
) -> None:
    """It only imports what any agent may import, and the node checks those calls as usual."""
    whole = complete((PROGRAM.parent / name).read_bytes(), engine.engine)
    imported = set(component.Component(engine.engine, whole).type.imports(engine.engine))
    always = {"akshi:agent/types@0.1.0", "akshi:agent/task@0.1.0", "akshi:program/end@0.1.0"}
    assert imported == always | more


def test_wasi_sleep_becomes_a_task_wait_call(engine: WasmEngine, program: bytes) -> None:
    node = Node()
    assert int(answer(engine, program, "sleep", node)) in range(1_500, 1_503)
    (waited,) = (call for call in node.calls if call[0] == "task.wait")
    assert waited[1] in range(1_500, 1_503)


def test_wasi_program_has_no_files_or_environment(engine: WasmEngine, program: bytes) -> None:
    node = Node()
    *errors, variables, arguments = answer(engine, program, "outside", node).split()
    assert len(errors) == 3
    assert "0" not in errors
    assert (variables, arguments) == ("0", "0")
    assert node.calls == []


def test_standard_error_is_the_log_line_by_line(engine: WasmEngine, program: bytes) -> None:
    node = Node()
    assert answer(engine, program, "log", node) == "done"
    assert node.calls == [("task.log", "warning", line) for line in ("one", "two halves", "rest")]


def test_exit_ends_the_task(engine: WasmEngine, program: bytes) -> None:
    assert answer(engine, program, "quit") == "whole"
    failed = run(engine, program, "exit", Node())
    assert isinstance(failed, GuestReturned)
    assert not failed.ok
    assert failed.text == "the program ended with an error: no such thing"
    assert 0 < failed.fuel_used < 1_000_000


def test_trap_reason_includes_the_last_stderr_line(engine: WasmEngine, program: bytes) -> None:
    failed = run(engine, program, "trap", Node())
    assert isinstance(failed, Faulted)
    assert failed.kind is FaultKind.TRAP
    assert failed.why.startswith("at the end of its wits; wasm `unreachable` instruction")


def test_insufficient_initial_memory_error_suggests_memory_mb(engine: WasmEngine) -> None:
    wat = '(module (memory (export "memory") 300) (func (export "_start")))'
    code = engine.compile(wat2wasm(wat))
    task = Run(AttemptLimits(fuel=1_000_000, memory_bytes=16 << 20), "{}")
    failed = engine.load(code, Node()).run(task)
    assert failed == Faulted(
        FaultKind.TRAP, "the agent needs 19 MiB of memory to start: raise memory_mb"
    )


def test_invalid_utf8_output_does_not_break_the_answer(engine: WasmEngine, program: bytes) -> None:
    assert answer(engine, program, "bytes") == '"\\\n\x01?é\n'


def test_a_web_request_goes_through_http_fetch(engine: WasmEngine) -> None:
    code = engine.compile((PROGRAM.parent / "fetcher.wasm").read_bytes())
    reply = {"status": 200, "headers": {"content-type": "text/plain"}, "body": "a cup of tea"}
    node = Node({"http-fetch.fetch": json.dumps(reply)})
    assert answer(engine, code, "", node) == "200 a cup of tea"
    ((function, request),) = node.calls
    assert function == "http-fetch.fetch"
    assert isinstance(request, bytes)
    assert cbor2.loads(request) == {
        "url": "https://example.org:8443/pot?size=2",
        "method": "POST",
        "headers": {"X-Kind": "tea"},  # the node writes Host itself
        "body_base64": "aG90IHdhdGVy",
    }


def test_a_refused_web_request_is_an_error_that_the_log_explains(engine: WasmEngine) -> None:
    code = engine.compile((PROGRAM.parent / "fetcher.wasm").read_bytes())
    node = Node({"http-fetch.fetch": Fault(FaultCode.NOT_ALLOWED, "no such host")})
    assert answer(engine, code, "", node) == "error 015"  # HTTP-request-denied
    assert node.calls[1:] == [("task.log", "warning", "no such host")]


@pytest.mark.parametrize(
    ("wat", "why"),
    [
        ("(module)", "not a valid WASI program: .* no export named `memory`"),
        ('(module (import "env" "f" (func)))', "not a valid WASI program: .* named `env`"),
        (
            '(component (import "wasi:cli/exit@0.3.0" (instance)))',
            "no export named run",
        ),
    ],
)
def test_compose_refuses_a_program_that_cannot_run(engine: WasmEngine, wat: str, why: str) -> None:
    with pytest.raises(ContractBroken, match=why):
        engine.compile(wat2wasm(wat))


# A library that answers with one digit, which counts the calls of its `{export}`.
LIBRARY = """
(module
  (memory (export "memory") 4)
  (global $free (mut i32) (i32.const 1024))
  (data (i32.const 0) "\\00\\00\\00\\00\\10\\00\\00\\00\\0e\\00\\00\\00")
  (data (i32.const 16) "[{{\\"text\\":\\"0\\"}}]")
  (func (export "{export}")
    (i32.store8 (i32.const 26) (i32.add (i32.load8_u (i32.const 26)) (i32.const 1))))
  (func (export "cabi_realloc") (param i32 i32 i32) (param $size i32) (result i32)
    (global.get $free)
    (global.set $free (i32.add (global.get $free) (local.get $size))))
  (func (export "run") (param i32 i32) (result i32) (i32.const 0))
  (func (export "cabi_post_run") (param i32)))
"""


@pytest.mark.parametrize(("export", "calls"), [("_initialize", "1"), ("other", "0")])
def test_library_is_initialized_once_if_it_exports_initialize(
    engine: WasmEngine, export: str, calls: str
) -> None:
    code = engine.compile(wat2wasm(LIBRARY.format(export=export)))
    assert answer(engine, code, "") == calls
