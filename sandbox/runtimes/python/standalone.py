"""The steps around componentize-py for an agent that is built into a component of its own."""

from pathlib import Path
from typing import Final

from sandbox.formats.component import read_sections

_ENTRY: Final = "akshi_component"
_ENTRY_TEXT: Final = """\
import contextlib, sys, wit_world
from {main} import WitWorld

# A component has no files, so the `lazy import` statements of all modules must run now.
seen = set()
while names := sys.modules.keys() - seen:
    seen |= names
    for module in map(sys.modules.get, sorted(names)):
        for name, value in list(getattr(module, "__dict__", dict()).items()):
            if type(value).__name__ == "lazy_import":
                with contextlib.suppress(ImportError):
                    getattr(module, name)

if hasattr(wit_world, "guest"):  # before 0.26, componentize-py finds the class by its name
    wit_world.guest(WitWorld)
"""
_CLOCK_STUB: Final = b"\x03now\0\0\x0aresolution\0\x01\x12subscribe-"  # the stub module's exports
_CORE_MODULE: Final = 1  # the ID of its section
# The stub's code section, up to the end of `now`, which is the first of its four functions.
_TRAPS: Final = bytes.fromhex("0a 11 04  03 00 00 0b")  # unreachable
_RETURNS_ZERO: Final = bytes.fromhex("0a 12 04  04 00 42 00 0b")  # i64.const 0


def write_entry(folder: Path, main: str) -> str:
    """Write a module that exports the `WitWorld` of the module `main`, and return its name."""
    (folder / f"{_ENTRY}.py").write_text(_ENTRY_TEXT.format(main=main))
    return _ENTRY


def with_stopped_clock(component: bytes) -> bytes:
    """Let the monotonic clock of `--stub-wasi` return 0, where it would trap.

    Python 3.15 reads that clock in each garbage collection.
    """
    if _CLOCK_STUB not in component:
        return component
    for kind, began, end, body in read_sections(component):
        if kind == _CORE_MODULE and _CLOCK_STUB in body and _TRAPS in body:
            module = body.replace(_TRAPS, _RETURNS_ZERO)
            size = bytes([len(module) & 0x7F | 0x80, len(module) >> 7])  # LEB128; the stub is small
            return b"".join((component[:began], bytes([kind]), size, module, component[end:]))
    return component
