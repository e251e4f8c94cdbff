"""Test an engine library before it is selected: `python -m ...engine_check LIBRARY VERSION`.

This is a separate program because a process can load only one engine, and a broken one may crash.
"""

import ctypes
import sys
from functools import partial

import structlog
import trio

from sandbox.agents.self_test import self_test
from sandbox.kernel import seccomp
from sandbox.runtimes.wasm.zygote import command_for
from sandbox.worker import engine_library


def problem_with(library: str, version: str) -> str | None:
    """Return why `library` is not a working engine of this `version`, or None if it is."""
    engine_library.redirect(library)
    from wasmtime import _ffi  # fails unless the library has every symbol of the C API

    # Only a built engine has this function, so the call also proves that the redirect works.
    read_version = _ffi.dll.akshi_engine_version
    read_version.restype = ctypes.c_void_p
    length = ctypes.c_size_t()
    found = ctypes.string_at(read_version(ctypes.byref(length)), length.value).decode()
    if found != version:
        return f"its version is {found}, not {version}"
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # silence the log
    test = partial(self_test, jail_required=seccomp.available(), command=command_for(library))
    errors = trio.run(test)
    return errors.agent or errors.database or None


if __name__ == "__main__":
    sys.exit(problem_with(*sys.argv[1:]))
