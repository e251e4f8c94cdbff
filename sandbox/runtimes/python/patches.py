"""Changes to the text of the runtime's component, for which componentize-py has no option.

The text comes from `wasm-tools print` of a stripped component, so it has numbers for names.
"""

import re
from typing import Final

_MODULE: Final = re.compile(r"(?=\(core module \(;)")
_FUNCTION: Final = re.compile(r"(?=\n +\(func \(;)")
_STACK_EXPORT: Final = re.compile(r'\(export "__stack_pointer" \(global (\d+)\)\)')
_GLOBAL: Final = re.compile(r"(\n +\(global \(;(\d+);\)) \(mut i32\)")
_GLOBAL_IMPORT: Final = re.compile(
    r'(\(import "[^"]+" "(?!__stack_pointer")[^"]+" \(global \(;\d+;\)) \(mut i32\)'
)
# The name and the number of an import or an export.
_SYMBOL: Final = re.compile(r'(?:export|import "env"|import "GOT.mem") "(\w+)" \(\w+ \(?;?(\d+)')
# The parameters are a semaphore and a timeout in nanoseconds, which is negative for "never".
_TIMED_WAIT: Final = """
(local i32) ;; the address of a timespec
(if (i64.lt_s (local.get 1) (i64.const 0)) (then unreachable))
(local.set 2 (i32.sub (global.get {__stack_pointer}) (i32.const 16)))
(global.set {__stack_pointer} (local.get 2))
(call {_PyTime_AsTimespec_clamp} (local.get 1) (local.get 2))
(drop (call {clock_nanosleep}
  (global.get {_CLOCK_MONOTONIC}) (i32.const 0) (local.get 2) (i32.const 0)))
(global.set {__stack_pointer} (i32.add (local.get 2) (i32.const 16)))
(i32.const -2) ;; Py_PARK_TIMEOUT
"""


def freeze_globals(text: str) -> str:
    """Make the interpreter's globals constant, except its stack pointer.

    The linker keeps each shared symbol's address in a mutable global, and the worker would have to
    compare all 500 after each task. Their values are final, because Python has already started.
    WebAssembly's validation then proves that no code can set one.
    """
    return "".join(map(_with_frozen_globals, _MODULE.split(text)))


def _with_frozen_globals(module: str) -> str:
    if stack := _STACK_EXPORT.search(module):  # this module defines all the shared globals
        module = _GLOBAL.sub(
            lambda found: found[0] if found[2] == stack[1] else f"{found[1]} i32", module
        )
    if '(import "main" "memory" ' in module:  # the linker's start function, which has already run
        module = re.sub(r"global\.set \d+", "unreachable", module)
    return _GLOBAL_IMPORT.sub(r"\1 i32", module)


def adapt_interpreter(text: str) -> str:
    """Change two functions of CPython. Raises KeyError or ValueError if one is not found."""
    modules = _MODULE.split(text)
    (at,) = (at for at, module in enumerate(modules) if '(export "PyGC_Collect" ' in module)
    head, *bodies = _FUNCTION.split(modules[at])
    numbers = dict(_SYMBOL.findall(head))
    functions = {body.split(";", 2)[1]: body for body in bodies}
    _stop_collector_clock(functions, numbers)
    _sleep_in_timed_waits(functions, numbers)
    modules[at] = "".join((head, *functions.values()))
    return "".join(modules)


def _stop_collector_clock(functions: dict[str, str], numbers: dict[str, str]) -> None:
    """Give the garbage collector the time 0, whenever it reads the clock for its statistics.

    A task's first look at the clock is a host call. So any collection during an agent's imports
    would end the template, and every task would have to run the remaining imports.
    """
    read_clock = f"call {numbers['PyTime_PerfCounterRaw']}\n"
    # The collector's own function is not exported.
    called = set(re.findall(r"call (\d+)\n", functions[numbers["PyGC_Collect"]]))
    (collector,) = (number for number in called if read_clock in functions.get(number, ""))
    # The clock's function stores the time at the address that it gets, and returns 0.
    store_zero = "i64.const 0 i64.store i32.const 0\n"
    functions[collector] = functions[collector].replace(read_clock, store_zero)


def _sleep_in_timed_waits(functions: dict[str, str], numbers: dict[str, str]) -> None:
    """Let a wait for a lock or a queue sleep until its timeout, since no thread can end it.

    The C library's `pthread_cond_timedwait` would spin until the task has no fuel left.
    """
    wait = numbers["_PySemaphore_Wait"]
    signature = functions[wait].splitlines()[1]
    functions[wait] = f"\n{signature}{_TIMED_WAIT.format_map(numbers)})"
