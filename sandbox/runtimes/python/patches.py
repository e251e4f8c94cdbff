"""Changes to the text of the runtime's component, for which componentize-py has no option.

The text comes from `wasm-tools print` of a stripped component, so it has numbers for names.
"""

import re
from typing import Final

_MODULE: Final = re.compile(r"(?=\(core module \(;)")
_FUNCTION: Final = re.compile(r"(?=\n +\(func \(;)")
_STACK_EXPORT: Final = re.compile(r'\(export "__stack_pointer" \(global (\d+)\)\)')
_GLOBAL_IMPORT: Final = re.compile(
    r'(\(import "[^"]+" "(?!__stack_pointer")[^"]+" \(global \(;\d+;\)) \(mut i32\)'
)


def freeze_globals(text: str) -> str:
    """Make the interpreter's globals constant, except its stack pointer.

    The linker keeps each shared symbol's address in a mutable global, and the worker would have to
    compare all 500 after each task. Their values are final, because Python has already started.
    WebAssembly's validation then proves that no code can set one.
    """
    return "".join(map(_with_frozen_globals, _MODULE.split(text)))


def _with_frozen_globals(module: str) -> str:
    if stack := _STACK_EXPORT.search(module):  # this module defines all the shared globals
        module = re.sub(rf"(\n +\(global \(;(?!{stack[1]};)\d+;\)) \(mut i32\)", r"\1 i32", module)
    if '(import "main" "memory" ' in module:  # the linker's start function, which has already run
        module = re.sub(r"global\.set \d+", "unreachable", module)
    return _GLOBAL_IMPORT.sub(r"\1 i32", module)


def stop_collector_clock(text: str) -> str:
    """Give the garbage collector the time 0, whenever it reads the clock for its statistics.

    A task's first look at the clock is a host call. So any collection during an agent's imports
    would end the template, and every task would have to run the remaining imports.

    Raises:
        ValueError: The collector was not found.
    """
    modules = _MODULE.split(text)
    (at,) = (at for at, module in enumerate(modules) if '(export "PyGC_Collect" ' in module)
    exports = dict(re.findall(r'\(export "(\w+)" \(func (\d+)\)', modules[at]))
    read_clock = f"call {exports['PyTime_PerfCounterRaw']}\n"
    head, *bodies = _FUNCTION.split(modules[at])
    functions = {body.split(";", 2)[1]: body for body in bodies}
    # The collector's own function is not exported.
    called = set(re.findall(r"call (\d+)\n", functions[exports["PyGC_Collect"]]))
    (collector,) = (number for number in called if read_clock in functions.get(number, ""))
    # The clock's function stores the time at the address that it gets, and returns 0.
    store_zero = "i64.const 0 i64.store i32.const 0\n"
    functions[collector] = functions[collector].replace(read_clock, store_zero)
    modules[at] = "".join((head, *functions.values()))
    return "".join(modules)
