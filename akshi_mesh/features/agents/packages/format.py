"""Read and write package files. Spec: docs/spec/package.md.

MAGIC  length  manifest  signature   the head
file contents, concatenated          uncompressed, so that builds are reproducible
"""

import hashlib
import re
import unicodedata
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final

from identity.cbor import OPTIONAL, Between, Length, Record, Utf8Length
from identity.errors import BadSignature, Malformed
from identity.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES, Did, SignedFormat, SigningKey, verify
from identity.trust import Capability
from sandbox.agent_spec import (
    ALLOWED_MAX,
    FUEL_MAX,
    MEMORY_MB_MAX,
    PACKAGE_MEMORY_MB,
    QUEUE_MAX,
    SERVER_NAME,
    SERVERS_MAX,
    VERSION_PATTERN,
    WALL_CLOCK_S_MAX,
    WORKERS_MAX,
)
from sandbox.capabilities.a2a import AgentPattern
from sandbox.errors import MalformedInput
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.names import NAME_PATTERN
from sandbox.runtimes.files import WASM_BYTES_MAX
from sandbox.runtimes.python.source import FILES_MAX, LIBRARIES, MAIN_NAMES, NATIVE

if TYPE_CHECKING:
    from akshi_mesh.authoring.environments.lock import Lock

FORMAT: Final = "package"
MAGIC: Final = SignedFormat.PACKAGE.value + b"1\n"
MAGIC_2: Final = SignedFormat.PACKAGE.value + b"2\n"  # only with more than PACKAGE_MEMORY_MB
MAGIC_3: Final = SignedFormat.PACKAGE.value + b"3\n"  # only for tier 2
CONTENT_BYTES_MAX: Final = WASM_BYTES_MAX  # also the size limit for source plus libraries
MANIFEST_BYTES_MAX: Final = 1 << 20
HEAD_BYTES_MAX: Final = len(MAGIC) + 4 + MANIFEST_BYTES_MAX + SIGNATURE_BYTES
PACKAGE_BYTES_MAX: Final = HEAD_BYTES_MAX + CONTENT_BYTES_MAX
DESCRIPTION_CHARS_MAX: Final = 1_024  # the same as in an agent card
LEVELS_MAX: Final = 16
FOLDERS_MAX: Final = FILES_MAX  # each directory uses a disk block, however short its name
# A path component cannot be empty or start with a dot, so no path can escape the package directory.
_PART: Final = re.compile(r"[^./\\][^/\\]*")
_PART_BYTES_MAX: Final = 255  # NAME_MAX on Linux
_COMPILED: Final = (*NATIVE, ".pyc", ".pyo", ".whl", ".egg")
_LIBRARY: Final = re.compile(r"site-packages/([^/]+)-([^/-]+)\.dist-info/METADATA")  # in LIBRARIES


@dataclass(frozen=True, slots=True)
class PackedFile(Record):
    """One file of a package; `digest` is its SHA-256."""

    path: Annotated[str, Utf8Length(1, 512)]
    size_bytes: Annotated[int, Between(0, CONTENT_BYTES_MAX)]
    digest: Annotated[bytes, Length(32)]


@dataclass(frozen=True, slots=True)
class WantedLimits(Record):
    """The resource limits that an agent package requests. A limit that it does not set is None."""

    memory_mb: Annotated[int | None, 1, Between(1, MEMORY_MB_MAX)] = None
    fuel: Annotated[int | None, 2, Between(1, FUEL_MAX)] = None
    wall_clock_s: Annotated[int | None, 3, Between(1, int(WALL_CLOCK_S_MAX))] = None
    workers: Annotated[int | None, 4, Between(1, WORKERS_MAX)] = None
    queue: Annotated[int | None, 5, Between(0, QUEUE_MAX)] = None


@dataclass(frozen=True, slots=True)
class WantedSchedule(Record):
    """The schedule that an agent package requests, without node-specific settings."""

    every: Annotated[str | None, 1, Length(1, 200)] = None
    cron: Annotated[str | None, 2, Length(1, 200)] = None
    text: Annotated[str | None, 3, Length(1, 8_000)] = None

    def check(self) -> None:
        if (self.every is None) == (self.cron is None):
            raise Malformed(
                FORMAT, "the package's schedule must have exactly one of `every` and `cron`"
            )
        if not (self.every or self.cron or "").isprintable():
            raise Malformed(FORMAT, "the package's schedule has control characters")


def table_of(wanted: WantedLimits | WantedSchedule | None) -> dict[str, Any]:
    """Convert requested limits or a requested schedule to a runtime.toml table."""
    found = asdict(wanted) if wanted else {}
    return {key: value for key, value in found.items() if value is not None}


@dataclass(frozen=True, slots=True)
class Manifest(Record):
    """A package's signed metadata.

    Attributes:
        main: the Python file or component that handles tasks; empty for a directory agent.
        wants: requested capabilities, in the format of `agents allow`.
        daily: the requested daily budget, or empty.
        servers: the names of the MCP servers that the agent calls, without their commands.
        native_tier: 2 for an agent that runs on ordinary Python, with the libraries of its lock.
    """

    BYTES_MAX: ClassVar = MANIFEST_BYTES_MAX
    VALUES_MAX: ClassVar = 4 * FILES_MAX + 2 * ALLOWED_MAX
    FORMAT: ClassVar = FORMAT

    signer: Annotated[bytes, 1, Length(PUBLIC_KEY_BYTES)]
    name: Annotated[str, 2]
    version: Annotated[str, 3]
    description: Annotated[str, 4, Length(0, DESCRIPTION_CHARS_MAX)]
    main: Annotated[str, 5]
    wants: Annotated[frozenset[str], 6, Length(0, ALLOWED_MAX)]
    daily: Annotated[str, 7, Length(0, 40)]
    files: Annotated[tuple[PackedFile, ...], 8, Length(1, FILES_MAX)]
    limits: Annotated[WantedLimits | None, 9] = None
    schedule: Annotated[WantedSchedule | None, 10] = None
    servers: Annotated[frozenset[str], 11, Length(0, SERVERS_MAX), OPTIONAL] = frozenset()
    native_tier: Annotated[int | None, 12, Between(2, 2)] = None

    @property
    def tier(self) -> int:
        return self.native_tier or 1

    @property
    def lock_name(self) -> str:
        """The path of the lock beside the main Python file, or "" in tier 1."""
        paths = {file.path for file in self.files}
        main = self.main or next((name for name in MAIN_NAMES if name in paths), "")
        has_lock = self.native_tier and main.endswith(".py")
        return f"{main.removesuffix('.py')}.tier2.lock" if has_lock else ""

    @property
    def did(self) -> str:
        return str(Did(self.signer))

    @property
    def magic(self) -> bytes:
        """The first line of the oldest format that can hold this manifest."""
        if self.native_tier:
            return MAGIC_3
        return MAGIC_2 if table_of(self.limits).get("memory_mb", 0) > PACKAGE_MEMORY_MB else MAGIC

    @property
    def libraries(self) -> list[str]:
        """The name and the version of each bundled library."""
        found = (_LIBRARY.fullmatch(file.path) for file in self.files)
        return [f"{match[1]} {match[2]}" for match in found if match]

    def check(self) -> None:
        if not NAME_PATTERN.fullmatch(self.name) or not VERSION_PATTERN.fullmatch(self.version):
            raise Malformed(FORMAT, "the package's name or version is not valid")
        if not all(map(SERVER_NAME.fullmatch, self.servers)):
            raise Malformed(FORMAT, "the name of an MCP server is not valid")
        if not self.description.isprintable():
            raise Malformed(FORMAT, "the package's description has control characters")
        if sum(file.size_bytes for file in self.files) > CONTENT_BYTES_MAX:
            raise Malformed(FORMAT, f"the package's files exceed {CONTENT_BYTES_MAX >> 20} MiB")
        paths = [file.path for file in self.files]
        _check_paths(paths)
        is_file = "/" not in self.main and self.main.endswith((".py", ".wasm"))
        if self.main and not (is_file and self.main in paths):
            raise Malformed(
                FORMAT, "the main file must be a .py or .wasm file at the package's top level"
            )
        if self.native_tier and self.lock_name not in paths:
            raise Malformed(FORMAT, "a tier 2 package needs a main Python file and its lock")
        try:
            for wanted in self.wants:
                _check_wanted(wanted)
            if self.daily:
                Money.parse(self.daily)
        except (MalformedInput, ValueError) as wrong:
            raise Malformed(
                FORMAT, f"the package requests an invalid permission: {str(wrong)[:200]}"
            ) from wrong


@dataclass(frozen=True, slots=True)
class AgentPackage:
    """An agent package whose signature and file hashes have been verified.

    `head` is the signed header, which contains the manifest. `lock` is None in tier 1.
    """

    manifest: Manifest
    head: bytes
    files: Mapping[str, bytes]
    lock: Lock | None = None

    @property
    def libraries(self) -> list[str]:
        """The name and the version of each bundled or locked library."""
        return self.lock.versions if self.lock else self.manifest.libraries

    @property
    def digest(self) -> str:
        """The SHA-256 of the package's signed header, which lists the hash of every file."""
        return hashlib.sha256(self.head).hexdigest()


def listed(files: Mapping[str, bytes]) -> tuple[PackedFile, ...]:
    """Return a manifest entry (path, size and SHA-256) for each of `files`, sorted by path."""
    return tuple(
        PackedFile(path, len(files[path]), hashlib.sha256(files[path]).digest())
        for path in sorted(files)
    )


def write_package(manifest: Manifest, files: Mapping[str, bytes], key: SigningKey) -> bytes:
    """Serialize and sign a package.

    Raises:
        Malformed: a reader would reject the manifest.
    """
    encoded = manifest.encode()
    # Decode the manifest to validate it, so that we never sign what readers would reject.
    Manifest.decode(encoded)
    signed = manifest.magic + len(encoded).to_bytes(4, "big") + encoded
    contents = (files[file.path] for file in manifest.files)
    return b"".join([signed, key.sign_as(SignedFormat.PACKAGE, signed), *contents])


def read_package(data: bytes) -> AgentPackage:
    """Parse and verify a package. The caller decides whether to trust the signer.

    Raises:
        Malformed: the package is invalid. No input causes any other exception.
    """
    manifest, end = read_head(data)
    if len(data) != end + sum(entry.size_bytes for entry in manifest.files):
        raise Malformed(FORMAT, "the package file is truncated or has trailing data")
    head = data[:end]
    files = {}
    for file in manifest.files:
        files[file.path] = data[end : end + file.size_bytes]
        end += file.size_bytes
        if hashlib.sha256(files[file.path]).digest() != file.digest:
            raise Malformed(FORMAT, f"{file.path} was changed after it was signed")
    lock = _check_tier_2(files, manifest.lock_name) if manifest.native_tier else None
    return AgentPackage(manifest, head, files, lock)


def refuse_compiled(files: Mapping[str, bytes]) -> None:
    """Raise Malformed for bytecode, native code or bundled libraries, which no one can review."""
    for path, data in files.items():
        is_bundled = {LIBRARIES, "__pycache__"} & set(path.casefold().split("/"))
        if is_bundled or path.casefold().endswith(_COMPILED) or data.startswith(b"\x7fELF"):
            why = f"{path} is compiled code or a library; in tier 2, list it as a requirement"
            raise Malformed(FORMAT, why)


def packed_lock(lock: Lock) -> bytes:
    """Return the only form that `lock` may have in a package."""
    return str(replace(lock, made_for="")).encode()


def _check_tier_2(files: Mapping[str, bytes], lock_name: str) -> Lock:
    from akshi_mesh.authoring.environments.lock import InvalidLock, Lock

    refuse_compiled(files)
    try:
        lock = Lock.parse(files[lock_name].decode(errors="replace"))
    except InvalidLock as wrong:
        raise Malformed(FORMAT, str(wrong)) from wrong
    if packed_lock(lock) != files[lock_name]:
        raise Malformed(FORMAT, "the lock is not in canonical form")
    return lock


def read_head(data: bytes) -> tuple[Manifest, int]:
    """Verify the header of the agent package `data`. Return its manifest and the header length.

    Raises:
        Malformed: the head is invalid. No input causes any other exception.
    """
    if not data.startswith(SignedFormat.PACKAGE.value):
        raise Malformed(FORMAT, "the file does not start with a package header")
    if not data.startswith((MAGIC, MAGIC_2, MAGIC_3)):
        raise Malformed(FORMAT, "the package was written by a later release; upgrade this node")
    start = len(MAGIC) + 4
    end = start + int.from_bytes(data[len(MAGIC) : start], "big")
    if end + SIGNATURE_BYTES > min(len(data), HEAD_BYTES_MAX):
        raise Malformed(FORMAT, "the package's manifest is truncated or too long")
    manifest = Manifest.decode(data[start:end])
    if not data.startswith(manifest.magic):
        raise Malformed(
            FORMAT, "the package's format does not match the memory or tier it requests"
        )
    try:
        verify(manifest.signer, data[:end], data[end : end + SIGNATURE_BYTES])
    except BadSignature as wrong:
        raise Malformed(FORMAT, "the package's signature is invalid") from wrong
    return manifest, end + SIGNATURE_BYTES


def _check_paths(paths: list[str]) -> None:
    if paths != sorted(paths):
        raise Malformed(FORMAT, "the package's files are not sorted")
    for path in paths:
        parts = path.split("/")
        fits = len(parts) <= LEVELS_MAX and max(len(p.encode()) for p in parts) <= _PART_BYTES_MAX
        if not (fits and path.isprintable() and all(map(_PART.fullmatch, parts))):
            raise Malformed(FORMAT, f"{path[:80]!r} is not a safe relative path")
    # Some file systems ignore differences in case or Unicode normalization.
    files = {unicodedata.normalize("NFC", path).casefold() for path in paths}
    folders = set(_folders(files))
    if len(files) != len(paths) or files & folders:
        raise Malformed(FORMAT, "two of the package's files or directories have the same name")
    if len(folders) > FOLDERS_MAX:
        raise Malformed(FORMAT, f"the package has more than {FOLDERS_MAX} directories")


def _folders(paths: Iterable[str]) -> Iterable[str]:
    return (str(folder) for path in paths for folder in PurePosixPath(path).parents)


def _check_wanted(wanted: str) -> None:
    """Raise unless a package may request `wanted`, a `CAPABILITY[:TARGET]` string.

    A directory is not a valid target, because it is specific to one machine.
    """
    name, colon, target = wanted.partition(":")
    capability = Capability(name)
    if len(wanted) > 512 or not wanted.isprintable():
        raise ValueError("the permission is too long, or contains control characters")
    if colon and capability is Capability.HTTP_FETCH:
        EndpointRule.parse(target)
    elif colon and capability is Capability.A2A:
        AgentPattern.parse(target)
    elif colon:
        raise ValueError(f"the capability {name} cannot have a target in a package")
