"""Fast marshalling of strings and integers between wasmtime's C API and Python.

wasmtime-py looks up each value's type every time, and creates a ctypes class for each string
length. That dominates the cost of a host call, and dirties 150 pages in a fork. Our interface has
few types, which `contract.check` has already verified, so only faults use the generic path.
"""

import ctypes
from collections.abc import Callable
from ctypes import byref
from typing import Any, Final

import wasmtime
from wasmtime import WasmtimeError, component
from wasmtime import _ffi as ffi
from wasmtime.component import _enter

from sandbox.errors import Fault

_STRING: Final = ffi.WASMTIME_COMPONENT_STRING.value
_RESULT: Final = ffi.WASMTIME_COMPONENT_RESULT.value
_NO_FINALIZER: Final = ctypes.CFUNCTYPE(None, ctypes.c_void_p)()

Answerer = Callable[[str, tuple[str | int, ...]], str | Fault]


def link(instance: component.LinkerInstance, name: str, answer: Answerer) -> object:
    """Make the Python function `answer` implement the WebAssembly import `name`.

    Return the C callback, which the caller must keep alive while wasmtime may call it.
    """

    def called(
        _data: object, context: Any, kind: Any, values: Any, count: int, results: Any, _one: int
    ) -> Any:
        try:
            result = answer(name, tuple(_taken(values[at]) for at in range(count)))
            if isinstance(result, str):
                _write_ok(results[0], result)
                return 0
        except Exception as failure:  # such as a string too large for memory
            return _enter.catch_exceptions(context, _raiser(failure))
        return _enter.catch_exceptions(context, _fault_writer(kind, results, result))

    callback = ffi.wasmtime_component_func_callback_t(called)
    member = name.partition(".")[2].encode()
    error = ffi.wasmtime_component_linker_instance_add_func(
        instance.ptr(), member, len(member), callback, None, _NO_FINALIZER
    )
    if error:
        raise WasmtimeError._from_ptr(error)
    return callback


def call_run(function: component.Func, store: wasmtime.Store, text: str) -> tuple[bool, str]:
    """Call a WebAssembly agent's `run` export with `text`.

    Return (True, the result) or (False, the agent's error message).

    Raises:
        WasmtimeError: The guest trapped.
        MemoryError: A string is too large.
    """
    argument = _string(text)
    returned = ffi.wasmtime_component_val_t()
    # Clear the exception of an earlier conversion, which does not belong to this call.
    _enter.LAST_EXCEPTION = None
    try:
        _enter.enter_wasm(
            lambda: ffi.wasmtime_component_func_call(
                byref(function._func), store._context(), byref(argument), 1, byref(returned), 1
            )
        )
        result = returned.of.result
        return result.is_ok, str(_taken(result.val[0]))
    finally:
        ffi.wasmtime_component_val_delete(byref(argument))
        ffi.wasmtime_component_val_delete(byref(returned))


def _taken(value: Any) -> str | int:
    """Convert a wasmtime value to a string or integer, freeing wasmtime's copy of a string."""
    if value.kind != _STRING:
        return int(value.of.u32)
    string = value.of.string
    text = ctypes.string_at(string.data, string.size).decode()
    ffi.wasm_byte_vec_delete(byref(string))
    return text


def _string(text: str) -> Any:
    value = ffi.wasmtime_component_val_t(_STRING)
    data = text.encode()
    string = value.of.string
    ffi.wasm_byte_vec_new_uninitialized(byref(string), len(data))
    ctypes.memmove(string.data, data, len(data))
    return value


def _write_ok(value: Any, text: str) -> None:
    payload = ffi.wasmtime_component_val_new(byref(_string(text)))
    result = value.of.result
    value.kind = _RESULT
    result.is_ok = True
    result.val = payload


def _fault_writer(kind: Any, results: Any, fault: Fault) -> Callable[[Any], None]:
    def write(store: Any) -> None:
        record = component.Record()
        vars(record).update(code=str(fault.code), why=fault.why)
        with component.FuncType._from_ptr(kind, owner=store) as function:
            assert function.result is not None, "the contract was checked"
            function.result.convert_to_c(store, record, results)

    return write


def _raiser(failure: Exception) -> Callable[[Any], None]:
    def raise_(_store: Any) -> None:
        raise failure

    return raise_
