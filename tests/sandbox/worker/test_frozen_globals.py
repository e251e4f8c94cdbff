"""No task can set a global of the Python runtime that the worker does not compare."""

import pytest
from wasmtime import WasmtimeError

from sandbox.runtimes.python.patches import freeze_globals
from tests.sandbox.worker.small_guest import Guest

# An adapter, a main module, a library and the linker's start function, as in `wasm-tools print`.
LINKED = """(component
  (core module (;0;) (memory (export "memory") 1))
  (core module (;1;)
    (memory (export "memory") 1)
    (global (;0;) (mut i32) i32.const 7)
    (global (;1;) (mut i32) i32.const 8)
    (export "library:symbol" (global 0))
    (export "__stack_pointer" (global 1)))
  (core module (;2;)
    (import "GOT.mem" "library:symbol" (global (;0;) (mut i32)))
    (import "env" "__stack_pointer" (global (;1;) (mut i32)))
    (func (export "set") i32.const 9 global.set 1))
  (core module (;3;)
    (import "main" "memory" (memory 0))
    (import "main" "library:symbol" (global (;0;) (mut i32)))
    (func (export "start") i32.const 9 global.set 0))
  (core instance (instantiate 0))
  (core instance (instantiate 1))
  (core instance (instantiate 2 (with "GOT.mem" (instance 1)) (with "env" (instance 1))))
  (core instance (instantiate 3 (with "main" (instance 1))))
  (func (export "set") (canon lift (core func 2 "set")))
  (func (export "start") (canon lift (core func 3 "start"))))
"""


def test_only_the_stack_pointer_is_left_to_compare():
    assert sorted(Guest(LINKED).state.globals()) == [7, 8]
    guest = Guest(freeze_globals(LINKED))
    assert guest.state.globals() == [8]
    guest.call("set")
    assert guest.state.globals() == [9]


def test_library_that_sets_another_global_is_invalid():
    setting = LINKED.replace("global.set 1", "global.set 0")
    Guest(setting).call("set")
    with pytest.raises(WasmtimeError, match="immutable"):
        Guest(freeze_globals(setting))


def test_start_function_cannot_set_a_global_again():
    Guest(LINKED).call("start")
    with pytest.raises(WasmtimeError, match="unreachable"):
        Guest(freeze_globals(LINKED)).call("start")
