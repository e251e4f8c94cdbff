"""Read a WebAssembly component's imports and exports without compiling it.

A component is a list of sections, and all imports are declared before the code. Given only those
first sections, the engine can report the import types in under a millisecond. The exports come
last, and only their names are read here.
"""

from collections.abc import Iterator
from typing import Final

from sandbox.errors import MalformedInput

MAGIC: Final = b"\0asm\x0d\x00\x01\x00"  # version 13, layer 1: a component
CORE_MAGIC: Final = b"\0asm\x01\x00\x00\x00"  # a core module, as produced for WASI 0.1
SECTIONS_MAX: Final = 10_000  # a Python component has 282 (measured)
DECLARED_BYTES_MAX: Final = 1 << 20  # total size of declarations; a Python component has 47 KB
EXPORTS_MAX: Final = 1_000
_CUSTOM, _IMPORTS, _EXPORTS = 0, 10, 11  # kinds of sections
_DECLARATIONS: Final = frozenset({6, 7, _IMPORTS})  # with aliases and types
_SECTION_MAX: Final = 12  # section 12 is for values, which no tool writes yet
_CORE, _TYPE = 0, 3  # kinds of exported items


def form_problem(wasm: bytes) -> str | None:
    """Return why `wasm` is not a binary WebAssembly component or core module, or None if it is.

    Only the first few bytes are checked.

    >>> form_problem(b"(component)")
    'text form; expected the binary component'
    """
    if wasm.startswith((MAGIC, CORE_MAGIC)):
        return None
    if wasm[:4] == b"\0asm":
        return "an unknown version of wasm"
    if wasm.startswith(b"\x7fELF"):
        return "native machine code; expected the component it was compiled from"
    if wasm.lstrip()[:1] in (b"(", b";"):
        return "text form; expected the binary component"
    return "not wasm"


def read_declarations(wasm: bytes) -> tuple[bytes, tuple[str, ...]]:
    """Return a component containing only the imports of `wasm`, and the names of its exports.

    Raises:
        MalformedInput: The component is truncated or has an unsupported layout.
    """
    declared = MAGIC
    exports = list[str]()
    is_code = False
    for count, (kind, began, end, section) in enumerate(read_sections(wasm)):
        body = _Bytes(section)
        if kind == _EXPORTS:
            exports += [body.export() for _ in range(min(body.number(), EXPORTS_MAX))]
        elif kind in _DECLARATIONS and not is_code:
            declared += wasm[began:end]
        elif kind == _IMPORTS:
            raise MalformedInput(
                "unsupported WebAssembly component layout: an import section follows the code"
            )
        elif kind != _CUSTOM:
            is_code = True
        if count == SECTIONS_MAX or len(declared) > DECLARED_BYTES_MAX:
            raise MalformedInput("the component has too many declarations")
    return declared, tuple(exports)


def read_sections(wasm: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield (kind, start offset, end offset, content) for each section.

    Raises:
        MalformedInput: A section is truncated or of an unknown kind.
    """
    rest = _Bytes(wasm, len(MAGIC))
    while rest.at < len(wasm):
        began = rest.at
        kind = rest.byte()
        content = rest.take(rest.number())
        is_module = wasm.startswith(CORE_MAGIC)  # modules have one more section kind
        if kind > (_SECTION_MAX + 1 if is_module else _SECTION_MAX):
            raise MalformedInput(f"unknown section kind {kind} in the WebAssembly component")
        yield kind, began, rest.at, content


class _Bytes:
    """Reads the bytes of a component from left to right."""

    def __init__(self, data: bytes, at: int = 0) -> None:
        self._data = data
        self.at = at

    def take(self, length: int) -> bytes:
        taken = self._data[self.at : self.at + length]
        if len(taken) < length:
            raise MalformedInput("the file is truncated or has an invalid length field")
        self.at += length
        return taken

    def byte(self) -> int:
        return self.take(1)[0]

    def number(self) -> int:
        """Read an unsigned 32-bit integer in LEB128 encoding."""
        value = 0
        for shift in range(0, 35, 7):
            byte = self.byte()
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise MalformedInput("an integer exceeds 32 bits in the WebAssembly component")

    def export(self) -> str:
        """Return the name of an export, and skip the item that it refers to."""
        self.byte()
        name = self.take(self.number()).decode("utf-8", "replace")
        if self.byte() == _CORE:
            self.byte()
        self.number()
        if self.byte():  # an optional type follows: a kind, and usually an index
            if self.byte() == _TYPE and self.byte():
                return name
            self.number()
        return name
