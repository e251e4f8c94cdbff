"""Select the files for an agent's package: code, libraries and explicitly included data.

These functions block on disk I/O, so call them in a thread.
"""

import ast
import io
import json
import math
import shlex
import tokenize
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

import tomli

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.config.limits import RUNNER_MEMORY_MB, default_limits
from akshi_mesh.features.agents.packages.format import (
    CONTENT_BYTES_MAX,
    DESCRIPTION_CHARS_MAX,
    Manifest,
    WantedLimits,
    WantedSchedule,
    listed,
    packed_lock,
    refuse_compiled,
)
from akshi_mesh.features.agents.packages.git_ignored import ignored_files
from akshi_mesh.features.agents.packages.needed_modules import needed_modules
from identity.trust import Capability
from sandbox.agent_spec import MEMORY_MB_MAX, PACKAGE_MEMORY_MB, VERSION_PATTERN, AgentSpec
from sandbox.formats.plain_text import replace_unprintable
from sandbox.rules.approvals import TIMEOUT_S_DEFAULT
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file
from sandbox.runtimes.python.project import uses_project
from sandbox.runtimes.python.source import LIBRARIES, MAIN_NAMES, NATIVE, read_source

LOCK: Final = "requirements.lock"
VERSION_DEFAULT: Final = "0.0.0"
_PACKED: Final = frozenset(
    {"name", "source", "wasm_path", "wasm_cid", "tier", "version", "description"}
    | {"capabilities", "endpoints", "peers", "spend", "limits", "default_limits", "schedule"}
)
_LOCAL_SCHEDULE_KEYS: Final = frozenset(
    {"timezone", "notify", "conversation", "watch", "wait_for_model"}
)
# The owner did not choose these, so they are not worth a note.
_WRITTEN_BY_ADD: Final = {
    "approval": {"timeout_secs": TIMEOUT_S_DEFAULT},
    "labels": {},
    "deployed": True,
}
_NOT_PACKED: Final = {
    "schedules": "its named schedules",
    "filesystem": "its directories",
    "journals": "its named journals",
    "postgres": "its PostgreSQL databases",
    "url_env": "the variables for its databases' URLs (agents add --url-env)",
    "mcp_servers": "the commands, tools and paths of its MCP servers",
    "approval": "its approval rules",
}
_PRIVATE_KEY: Final = b"PRIVATE KEY-----"


@dataclass(frozen=True, slots=True)
class Contents:
    """A package's files by path, and the files in the agent's directory that were left out.

    `left_out` has the files that are not code, and `ignored` the others, which git ignores.
    """

    main: str
    files: dict[str, bytes]
    left_out: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()

    @property
    def main_file(self) -> str:
        return self.main or next((name for name in MAIN_NAMES if name in self.files), "")

    def own(self) -> Iterator[tuple[str, bytes]]:
        """Yield (path, contents) for each of the agent's own files, excluding bundled libraries."""
        return (item for item in self.files.items() if not item[0].startswith(f"{LIBRARIES}/"))


def contents_of(spec: AgentSpec, include: Sequence[str]) -> Contents:
    """Read an agent's code, plus any other files that match a pattern in `include`.

    Raises:
        BadRequest: this kind of agent cannot be packed, a pattern matches nothing, a file
            contains a private key, or the agent imports a git-ignored module.
        InvalidAgent, OSError: the files cannot be read.
    """
    if spec.builtin:
        raise BadRequest(
            f"{spec.name} is built into every node and needs no package: akshi-node agents "
            f"add {spec.builtin}"
        )
    if spec.command or spec.url:
        kind = "a native program" if spec.command else "a remote server"
        raise BadRequest(f"{spec.name} is {kind}; only Python agents and components can be packed")
    if spec.uses_runner:
        found = _tier_2(spec, include)
    elif spec.source:
        found = _python(Path(spec.source), include)
    else:
        main = f"{spec.name}.wasm"
        found = Contents(main, {main: read_file(Path(spec.wasm_path), bytes_max=WASM_BYTES_MAX)})
    for pattern in include:
        if not any(_matches(path, pattern) for path in found.files):
            raise BadRequest(f"--include {pattern}: no such file in the agent's directory")
    if spec.source:
        found = _without_ignored(found, Path(spec.source), include)
    for path, data in found.own():
        if _PRIVATE_KEY in data and not path.endswith((".py", ".wasm")):
            raise BadRequest(f"{path} contains a private key, which must not be packed")
    return found


def _without_ignored(found: Contents, source: Path, include: Sequence[str]) -> Contents:
    """Leave out the git-ignored files, unless a pattern in `include` matches nothing else.

    Such a pattern can only mean those files, which may be a model's weights or generated code.
    """
    from akshi_mesh.authoring.environments.lock import lock_path

    generated = {LOCK, lock_path(source).name, *_project_mark(source)}
    own = {path: data for path, data in found.own() if path not in generated}
    ignored = ignored_files(source if source.is_dir() else source.parent, found.main_file, own)
    matches = [{path for path in own if _matches(path, pattern)} for pattern in include]
    ignored = ignored.difference(*(paths for paths in matches if paths <= ignored))
    if not ignored:
        return found
    for path, importer in needed_modules(found.main_file, own).items():
        if path in ignored:
            raise BadRequest(
                f"{importer} imports {path}, which is git-ignored and would not be packed",
                hint=f"if every recipient may read that file, add --include {shlex.quote(path)}",
            )
    files = {path: data for path, data in found.files.items() if path not in ignored}
    return replace(found, files=files, ignored=tuple(sorted(ignored)))


def _python(source: Path, include: Sequence[str]) -> Contents:
    """Collect the files to pack for a Python agent: code, libraries and matches of `include`.

    Only files that the Python runtime would load are considered, which excludes symlinks, dotfiles
    and node home directories.
    """
    folder = source if source.is_dir() else source.parent
    files = {}
    left_out = []
    is_alone = source != folder and not uses_project(source)
    for _, path, text in json.loads(read_source(source).order)["modules"].values():
        is_own = path == source.name if is_alone else _is_in(folder, path)
        # The runtime marks data files with a leading NUL character.
        is_code = not text.startswith("\0") or path == LOCK
        if is_own and (is_code or any(_matches(path, pattern) for pattern in include)):
            files[path] = read_file(folder / path, bytes_max=WASM_BYTES_MAX)
        elif is_own:
            left_out.append(path)
        elif _is_in(folder, f"{LIBRARIES}/{path}"):
            library = folder / LIBRARIES / path
            data = b"" if path.endswith(NATIVE) else read_file(library, bytes_max=WASM_BYTES_MAX)
            files[f"{LIBRARIES}/{path}"] = data
    files |= _project_mark(source)
    return Contents("" if source == folder else source.name, files, tuple(sorted(left_out)))


def _tier_2(spec: AgentSpec, include: Sequence[str]) -> Contents:
    """Collect the lock, and the modules and matches of `include` that the agent's jail sees."""
    from akshi_mesh.authoring.environments.companions import wheel_files, wheels_path
    from akshi_mesh.authoring.environments.lock import lock_path, read_lock
    from akshi_mesh.authoring.environments.resolve import is_lock_stale
    from akshi_mesh.authoring.environments.source import source_files
    from akshi_mesh.authoring.runner import requirement_files

    source = Path(spec.source)
    if wheel_files(wheels := wheels_path(source)):
        raise BadRequest(
            f"{spec.name} has its own wheels in {wheels.name}, but a package cannot hold wheels: "
            "each node installs the libraries from its own index",
            hint="publish them on an index that all nodes use, require them by name, delete that "
            f"folder, and run: akshi-node agents reload {spec.name} --approve",
        )
    if is_lock_stale(source):
        why = f"the requirements of {spec.name} have changed since they were locked"
        raise BadRequest(why, hint=f"akshi-node agents reload {spec.name} --approve")
    paths = source_files(spec)
    for file in requirement_files(source):  # they can have an index's URL and credentials
        paths.pop(file.name, None)
    packed = {name for name in paths for pattern in ("*.py", *include) if _matches(name, pattern)}
    if sum(paths[name].stat().st_size for name in packed) > CONTENT_BYTES_MAX:
        why = f"the files exceed a package's {CONTENT_BYTES_MAX >> 20} MiB"
        raise BadRequest(why, hint="leave out the largest, and mount its folder on each node")
    files = {name: read_file(paths[name], bytes_max=CONTENT_BYTES_MAX) for name in packed}
    refuse_compiled(files)
    files[lock_path(source).name] = packed_lock(read_lock(source))
    files |= _project_mark(source)
    left_out = tuple(sorted(paths.keys() - packed))
    return Contents("" if source.is_dir() else source.name, files, left_out)


def _project_mark(source: Path) -> dict[str, bytes]:
    """Return the file that makes a main file find its project's modules on another node too.

    It is empty, because the project's own can have an index's URL and credentials.
    """
    return {"pyproject.toml": b""} if uses_project(source) else {}


def assured_memory_mb(spec: AgentSpec) -> int:
    """Return the memory that every deploy permission allows, so that no package must request it."""
    return RUNNER_MEMORY_MB if spec.uses_runner else PACKAGE_MEMORY_MB


def _is_in(folder: Path, path: str) -> bool:
    """Return whether `path` is a file in `folder` that is reached without following a symlink."""
    return (folder / path).is_file() and (folder / path).resolve() == folder.resolve() / path


def _matches(path: str, pattern: str) -> bool:
    pattern = pattern.removeprefix("./").removesuffix("/")
    return fnmatchcase(path, pattern) or fnmatchcase(path, f"{pattern}/*")


def manifest_of(
    spec: AgentSpec,
    written: Mapping[str, Any],
    contents: Contents,
    signer: bytes,
    version: str | None,
    *,
    memory_mb: int | None = None,
) -> Manifest:
    """Build a manifest that requests the permissions that the agent has on this node.

    `written` is the agent's table in runtime.toml.

    Raises:
        BadRequest: the version or `memory_mb` is invalid.
    """
    if version is None:
        version = spec.version or _project_version(spec) or VERSION_DEFAULT
    if not VERSION_PATTERN.fullmatch(version):
        raise BadRequest(f"version {version[:40]!r}: expected one word, such as --version 1.2.0")
    words = (spec.description or _docstring(contents)).split()
    description = replace_unprintable(" ".join(words), "")[:DESCRIPTION_CHARS_MAX]
    daily = str(spec.spend.daily) if spec.spend else ""
    files = listed(contents.files)
    limits = {key: math.ceil(value) for key, value in written.get("limits", {}).items()}
    for key in ("database_mb", "scratch_mb"):  # storage is up to each node's owner
        limits.pop(key, None)
    if limits.get("memory_mb", 0) >= assured_memory_mb(spec):
        del limits["memory_mb"]
    if memory_mb is not None:
        if not 1 <= memory_mb <= MEMORY_MB_MAX:
            raise BadRequest(f"--memory {memory_mb}: expected 1 to {MEMORY_MB_MAX}, in MiB")
        limits["memory_mb"] = memory_mb
    schedule = {
        key: value
        for key, value in written.get("schedule", {}).items()
        if key not in _LOCAL_SCHEDULE_KEYS
    }
    return Manifest(
        *(signer, spec.name, version, description, contents.main, rights_of(spec), daily, files),
        limits=WantedLimits(**limits) if limits else None,
        schedule=WantedSchedule(**schedule) if schedule and "on_journal" not in schedule else None,
        servers=frozenset(server.name for server in spec.mcp_servers),
        native_tier=2 if spec.uses_runner else None,
    )


def not_packed(spec: AgentSpec, written: Mapping[str, Any], *, has_memory: bool) -> tuple[str, ...]:
    """Describe the agent's settings that cannot be included in its package.

    `written` is the agent's table in runtime.toml.
    """
    found = [
        _NOT_PACKED.get(key, key)
        for key, value in written.items()
        if key not in _PACKED and value != _WRITTEN_BY_ADD.get(key)
    ]
    if "on_journal" in written.get("schedule", {}):
        found.append("its schedule, which is triggered by a local journal")
    elif _LOCAL_SCHEDULE_KEYS.intersection(written.get("schedule", {})):
        found.append("the time zone and notifications of its schedule")
    if "database_mb" in written.get("limits", {}):
        found.append("the size of its database")
    if not has_memory and written.get("limits", {}).get("memory_mb", 0) > assured_memory_mb(spec):
        found.append(f"memory_mb = {spec.memory_mb}")
    if not written.get("default_limits", {}).items() <= default_limits(spec).items():
        found.append("its default_limits")
    if spec.spend and len(written.get("spend", {})) > 1:
        found.append("everything in [agents.spend] except the daily budget")
    return tuple(found)


def rights_of(spec: AgentSpec) -> frozenset[str]:
    """Return an agent's permissions as a package would request them, such as `http_fetch:HOST`.

    `filesystem` is listed without its directories.
    """
    targets = {
        Capability.HTTP_FETCH: tuple(map(str, spec.endpoints)),
        Capability.A2A: spec.peers_allowed,
    }
    return frozenset(
        f"{capability}:{target}" if target else str(capability)
        for capability in spec.capabilities
        for target in targets.get(capability) or ("",)
    )


def _project_version(spec: AgentSpec) -> str:
    with suppress(OSError, ValueError, KeyError, TypeError):
        if spec.source:
            source = Path(spec.source)
            folder = source.parent if uses_project(source) else source
            text = (folder / "pyproject.toml").read_text("utf-8-sig")
            return str(tomli.loads(text)["project"]["version"])
    return ""


def _docstring(contents: Contents) -> str:
    """Return the first paragraph of the main file's docstring."""
    main = contents.main_file
    with suppress(SyntaxError, ValueError, RecursionError, MemoryError, tokenize.TokenError):
        if main.endswith(".py"):
            # Parse only the first statement, because the rest may need a newer Python.
            file = io.BytesIO(contents.files[main])
            for token in tokenize.tokenize(file.readline):
                if token.type == tokenize.NEWLINE:
                    break
            first = ast.parse(contents.files[main][: file.tell()])
            return (ast.get_docstring(first) or "").partition("\n\n")[0]
    return ""
