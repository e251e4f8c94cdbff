"""Find the memories and mutable globals of the Python runtime's instance.

Wasmtime's API has no way from a component to its core instances. But a core instance's handle is
only the store's ID and an index, in the order of instantiation, so this module builds the handles
itself. Everything else is the public C API. An index beyond the last instance aborts the process,
so the search stops at the last memory.
"""

import ctypes
import itertools
from collections.abc import Iterator
from ctypes import byref
from typing import Any, Final

import wasmtime
from wasmtime import _ffi as ffi
from wasmtime import component

from sandbox.worker.settings import RUNTIME_MEMORIES

_INSTANCES_MAX: Final = 16  # the runtime has this many core modules, and instantiates each
# This takes plain addresses. Each fork would copy the pages of objects.
_get_global: Final = ctypes.PYFUNCTYPE(None, *3 * [ctypes.c_void_p])(
    ("wasmtime_global_get", ffi.dll)
)


class CoreState:
    """The exported memories and mutable globals in the store of the component function `run`.

    The modules of the interpreter share one memory and all their globals, which the module that
    defines the memory exports. Only the stack pointer is mutable: see
    `runtimes/python/patches.py`. The WASI adapter's stack pointer is private, but the adapter has
    no indirect calls, and leaves it as it found it.
    """

    def __init__(self, store: wasmtime.Store, run: component.Func) -> None:
        self._context = store._context()
        self._memories: list[Any] = []
        globals_: list[Any] = []
        store_id = ctypes.c_uint64.from_buffer(run._func).value  # the first field of each handle
        for index in range(_INSTANCES_MAX):
            exports = list(self._exports(ffi.wasmtime_instance_t(store_id, index)))
            memories = [e.of.memory for e in exports if e.kind == ffi.WASMTIME_EXTERN_MEMORY.value]
            if memories:
                self._memories += memories
                globals_ += [export.of.global_ for export in exports if self._is_variable(export)]
            if len(self._memories) >= RUNTIME_MEMORIES:
                break
        self._globals = (ffi.wasmtime_global_t * len(globals_))(*globals_)
        self._values = (ffi.wasmtime_val_t * len(globals_))()

    def memories(self) -> list[range]:
        """Return the addresses that each memory has now."""
        found = []
        for memory in self._memories:
            data = ffi.wasmtime_memory_data(self._context, byref(memory))
            start = ctypes.addressof(data.contents)
            size = ffi.wasmtime_memory_data_size(self._context, byref(memory))
            found.append(range(start, start + size))
        return found

    def globals(self) -> list[int]:
        """Return the current value of each mutable global. All of them are 32-bit integers."""
        context = ctypes.addressof(self._context.contents)
        for handle, value in zip(_addresses(self._globals), _addresses(self._values), strict=True):
            _get_global(context, handle, value)
        words = memoryview(self._values).cast("B").cast("i")
        first = ffi.wasmtime_val_t.of.offset // words.itemsize
        return words[first :: ctypes.sizeof(ffi.wasmtime_val_t) // words.itemsize].tolist()

    def _exports(self, instance: Any) -> Iterator[Any]:
        name = ctypes.POINTER(ctypes.c_char)()
        name_size = ctypes.c_size_t()
        for at in itertools.count():
            export = ffi.wasmtime_extern_t()
            if not ffi.wasmtime_instance_export_nth(
                self._context, byref(instance), at, byref(name), byref(name_size), byref(export)
            ):
                return
            yield export

    def _is_variable(self, export: Any) -> bool:
        if export.kind != ffi.WASMTIME_EXTERN_GLOBAL.value:
            return False
        kind = ffi.wasmtime_global_type(self._context, byref(export.of.global_))
        mutability: Any = ffi.wasm_globaltype_mutability(kind)
        ffi.wasm_globaltype_delete(kind)
        return bool(mutability == ffi.WASM_VAR.value)


def _addresses(array: Any) -> range:
    """Return the address of each item of a ctypes array."""
    start = ctypes.addressof(array)
    return range(start, start + ctypes.sizeof(array), ctypes.sizeof(array._type_))
