"""A content-addressed store of agent code, so that a task finishes on the code it started with.

Each file is named by its SHA-256. A code ID is the hash of a manifest, which lists the other files:
either a component, or the Python runtime, the SDK and the agent's modules.
"""

import contextlib
import hashlib
import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

from identity.files import replace_file
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file


@dataclass(frozen=True, slots=True)
class CodePart:
    """Lazily loaded bytes and their SHA-256."""

    digest: bytes
    read: Callable[[], bytes]  # raises `OSError`, or `InvalidAgent` if the file has changed

    @classmethod
    def of(cls, data: bytes) -> Self:
        return cls(hashlib.sha256(data).digest(), lambda: data)

    @classmethod
    def in_file(cls, path: Path, digest: bytes) -> Self:
        return cls(digest, partial(_read_checked, path, digest))


@dataclass(frozen=True, slots=True)
class Code:
    """One version of an agent's code. `cid` is the content ID that its owner approved.

    A WebAssembly component has one entry in `parts`, named `wasm`. A Python agent has three:
    `runtime` (the interpreter), `sdk` and `own` (the agent's modules).
    """

    cid: str
    parts: Mapping[str, CodePart]

    @property
    def manifest(self) -> CodePart:
        named = {name: part.digest.hex() for name, part in self.parts.items()}
        return CodePart.of(json.dumps({"cid": self.cid, "parts": named}, sort_keys=True).encode())


class KeptCode:
    """Stores agent code in `directory` (mode 0700, created if missing). All methods block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def keep(self, code: Code) -> str:
        """Store `code`, and return its id. Raises OSError, InvalidAgent."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        manifest = code.manifest
        # Write the manifest last, so that it never refers to a missing file.
        missing = [
            item for item in (*code.parts.values(), manifest) if not self._file(item).exists()
        ]
        for part in missing:
            replace_file(self._file(part), part.read())
        return manifest.digest.hex()

    def read(self, code_id: str) -> Code:
        """Return the code with this id. Raises OSError, InvalidAgent."""
        manifest = json.loads(self._part(code_id).read())
        parts = {name: self._part(digest) for name, digest in manifest["parts"].items()}
        return Code(manifest["cid"], parts)

    def remove_others(self, code_ids: Collection[str]) -> None:
        """Delete every file that `code_ids` do not reference. Raises `OSError`."""
        needed = set(code_ids)
        for code_id in code_ids:
            with contextlib.suppress(FileNotFoundError, InvalidAgent):
                needed |= {part.digest.hex() for part in self.read(code_id).parts.values()}
        for file in self._directory.glob("*"):
            if file.name not in needed:
                file.unlink()

    def _part(self, name: str) -> CodePart:
        return CodePart.in_file(self._directory / name, bytes.fromhex(name))

    def _file(self, part: CodePart) -> Path:
        return self._directory / part.digest.hex()


def _read_checked(path: Path, digest: bytes) -> bytes:
    data = read_file(path, bytes_max=WASM_BYTES_MAX)
    if hashlib.sha256(data).digest() != digest:
        raise InvalidAgent(str(path), why="the file has changed since the node first read it")
    return data
