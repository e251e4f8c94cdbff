"""Read a Python agent's source, and compute its CID.

The CID only covers the agent's own files, which its owner approves. The runtime and the SDK ship
with the node. The guest receives the modules as data, so nothing here runs or parses them.
"""

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from identity.cid import wasm_cid
from sandbox import builtin
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.rules.search_service import SearchService
from sandbox.runtimes.files import read_file, walk_folder
from sandbox.runtimes.python import released
from sandbox.runtimes.python.project import uses_project

RUNTIME: Final = Path(__file__).with_name("runtime.wasm.xz")
GUEST: Final = Path(__file__).with_name("guest")  # its akshi_*.py are also passed as data
SDK: Final = builtin.FOLDER.parent / "sdk" / "python"
MAIN_NAMES: Final = ("agent.py", "main.py")  # the entry point of a directory agent
LIBRARIES: Final = "site-packages"  # bundled dependencies, next to the agent's main file
SOURCE_BYTES_MAX: Final = 16 << 20  # total for all modules; a large library is 2 MiB
FILES_MAX: Final = 4_096
HOME_MARK: Final = "security/node_key.pem"  # identifies a directory as a node's home
NATIVE: Final = (".so", ".pyd", ".dylib")
TIME_ZONES: Final = "time_zones.zlib"  # from the package tzdata 2026.6
_UNREAD: Final = frozenset({"__pycache__", "node_modules", LIBRARIES})
_DISTRIBUTION_FILES: Final = frozenset({"METADATA", "entry_points.txt"})
# The runtime asks this module what to prepare, and the agent's own modules need nothing.
_NOTHING_PREPARED: Final = {"akshi_main": (False, "akshi_main.py", "def prepared(): return {}")}


Module = tuple[bool, str, str]  # (is a package, file name, source text)


@dataclass(frozen=True, slots=True)
class Source:
    """The source code of a Python agent, ready to be compiled.

    Attributes:
        order: The modules, as a JSON compilation request for the WebAssembly Python runtime.
        own: The SHA-256 of the agent's own files, from which its content ID is derived.
    """

    order: bytes
    own: bytes

    @property
    def cid(self) -> str:
        return wasm_cid(hashlib.sha256(released.SHARED_DIGEST + self.own).digest())


def agent_source(agent: AgentSpec) -> Source:
    """Return the source of a Python agent.

    Raises:
        InvalidAgent, OSError: as `read_source`.
    """
    return read_source(
        Path(agent.source),
        url=agent.url,
        hide_thoughts=agent.hide_thoughts,
        settings=_SETTINGS[agent.builtin](agent) if agent.builtin in _SETTINGS else "",
    )


def _assistant_settings(assistant: AgentSpec) -> str:
    """Return the assignments to append to the built-in assistant's `settings.py`."""
    has_python = builtin.PYTHON_ADDRESS in assistant.peers_allowed
    values = {
        "INSTRUCTIONS": assistant.instructions,
        "MODEL": assistant.model,
        "PYTHON": builtin.PYTHON_ADDRESS if has_python else "",
        "SUMMARIZE": assistant.summarize,
        "SHOW_STEPS": assistant.show_steps,
        "LONG_JOBS": assistant.long_jobs,
        "GRANT_TOOLS": assistant.grant_tools,
        "MEMORY": assistant.memory,
    }
    return _assignments(values)


def _research_settings(research: AgentSpec) -> str:
    """Return the assignments to append to the built-in research agent's `settings.py`."""
    values = {"MODEL": research.model}
    if research.search:
        service = SearchService.parse(research.search)
        values |= {"SEARCH_KIND": service.kind, "SEARCH_URL": str(service.url)}
    return _assignments(values)


def _assignments(values: Mapping[str, object]) -> str:
    return "".join(f"{name} = {value!a}\n" for name, value in values.items() if value)


_SETTINGS: Final = {builtin.ASSISTANT: _assistant_settings, builtin.RESEARCH: _research_settings}


def read_source(
    path: Path,
    *,
    url: str = "",
    hide_thoughts: bool = False,
    settings: str = "",
) -> Source:
    """Read a Python agent's file or directory, and its bundled libraries.

    Args:
        path: The agent's file or directory.
        url: The address of an A2A server, if the agent only forwards tasks to that server.
        hide_thoughts: Whether to leave out the parts that the server marks as reasoning.
        settings: Python source to append to a built-in agent's `settings` module.

    Raises:
        InvalidAgent: The source is too large, too deeply nested, not UTF-8, or has no entry point.
        OSError: A file cannot be read.
    """
    main: str | None
    if path.parent == builtin.FOLDER and path.name in builtin.BUILTINS:
        own = dict(_builtin(path.name))
        main = f"{builtin.__name__}.{path.name}.agent"
        if settings:
            _, file, text = own[module := f"{builtin.__name__}.{path.name}.settings"]
            own[module] = False, file, text + settings
    elif path.is_dir():
        own = _modules_in(path, loaded_files(path))
        main = next((name for name in MAIN_NAMES if (path / name).is_file()), None)
        if main is None:
            raise InvalidAgent(
                str(path), why=f"the directory has no file {' or '.join(MAIN_NAMES)}"
            )
    else:
        own = _modules_in(path.parent, project_files(path))
        own[path.stem] = (False, path.name, _text(path))
        main = path.name
    if url:
        own["server"] = (False, "server.py", f"URL = {url!r}\nHIDE_THOUGHTS = {hide_thoughts}\n")
        own |= _a2a_format()
    libraries = (path if path.is_dir() else path.parent) / LIBRARIES
    if libraries.is_dir() and not libraries.is_symlink():
        own = _modules_in(libraries, loaded_files(libraries)) | own
    taken = sorted(own.keys() & _sdk().keys())
    if taken:
        raise InvalidAgent(str(path), why=f"the module name {taken[0]} is reserved by the SDK")
    # The proxy agent ships with the node, so hash its 0.1.0 source to keep the CID stable.
    parts = json.dumps({"main": main, "modules": released.a2a_guest(url) if url else own}).encode()
    if any("zoneinfo" in text for _, _, text in own.values()):  # only if needed, as it is large
        own |= [_data(TIME_ZONES, (GUEST / TIME_ZONES).read_bytes())]
    order = json.dumps({"main": main.removesuffix(".py"), "modules": own | _NOTHING_PREPARED})
    return Source(order.encode(), hashlib.sha256(parts).digest())


def released_a2a_order(url: str) -> bytes:
    """Return a JSON request to compile the agent that forwards tasks to the A2A server at `url`.

    It uses that agent's source from release 0.1.0.
    """
    modules = released.a2a_guest(url) | _NOTHING_PREPARED
    return json.dumps({"main": "a2a_server", "modules": modules}).encode()


@cache
def sdk_source() -> Source:
    """Return the modules that all Python agents share."""
    order = json.dumps({"main": "akshi_main", "modules": _sdk()}).encode()
    return Source(order, hashlib.sha256(order).digest())


@cache
def shared_digest() -> bytes:
    """Return one SHA-256 over the runtime, SDK and time zone data that all Python agents share."""
    zones = hashlib.sha256((GUEST / TIME_ZONES).read_bytes()).digest()
    return hashlib.sha256(runtime_digest() + sdk_source().own + zones).digest()


@cache
def runtime_digest() -> bytes:
    """Return the SHA-256 of the runtime's compressed component."""
    return hashlib.sha256(RUNTIME.read_bytes()).digest()


def sdk_files() -> dict[str, str]:
    """Return the text of each file of the Python SDK, by its path within the SDK."""
    paths = sorted(SDK.rglob("*.py"))
    return {str(path.relative_to(SDK)): path.read_text("utf-8") for path in paths}


def guest_sdk_files() -> dict[str, str]:
    """Like `sdk_files`, without the mock host."""
    files = sdk_files().items()
    return {path: text for path, text in files if not path.startswith("akshi_testing/")}


@cache
def _sdk() -> dict[str, Module]:
    files = {path.name: path.read_text("utf-8") for path in sorted(GUEST.glob("akshi_*.py"))}
    files |= guest_sdk_files()
    return dict(_module(Path(file), text) for file, text in files.items())


@cache
def _a2a_format() -> dict[str, Module]:
    """Return the `sandbox.formats.a2a` modules that the A2A proxy agent imports."""
    package = "sandbox.formats.a2a"
    found: dict[str, Module] = {
        name: (True, f"{name.replace('.', '/')}/__init__.py", "")
        for name in ("sandbox", "sandbox.formats", package)
    }
    for name in ("answer", "card", "protocol", "v0_3"):
        file = f"sandbox/formats/a2a/{name}.py"
        found[f"{package}.{name}"] = (False, file, _text(SDK.parents[2] / file))
    return found


@cache
def _builtin(name: str) -> dict[str, Module]:
    """Return the modules of the built-in agent `name`."""
    modules = {
        package: (True, f"{package}/__init__.py", "") for package in ("sandbox", builtin.__name__)
    }
    for path in sorted((builtin.FOLDER / name).rglob("*.py")):
        within = Path(*builtin.__name__.split("."), path.relative_to(builtin.FOLDER))
        modules |= [_module(within, _text(path))]
    return modules


def loaded_files(
    folder: Path, skips: Callable[[Path], bool] = lambda _: False
) -> Iterator[tuple[Path, bool]]:
    """Yield each module and data file under `folder`, and whether it is a module.

    Dotfiles, symlinks and the directories that `skips` selects are skipped. So are data files
    inside a node's home, because they are its keys and databases.
    """
    homes: list[Path] = []
    for directory, inside, files in walk_folder(folder):
        if (Path(directory) / HOME_MARK).exists():
            homes.append(Path(directory))
        children = (Path(directory, name) for name in inside)
        inside[:] = sorted(path.name for path in children if not skips(path) and _is_read(path))
        for file in sorted(files):
            path = Path(directory, file)
            packages = path.relative_to(folder).parent.parts
            if path.is_symlink() or file.startswith("."):
                continue
            if path.suffix == ".py" and all(part.isidentifier() for part in packages):
                yield path, True
            elif _is_data(path) and not any(path.is_relative_to(home) for home in homes):
                yield path, False


def project_files(
    main: Path, skips: Callable[[Path], bool] = lambda _: False
) -> Iterator[tuple[Path, bool]]:
    """Like `loaded_files`, for the code of the project that the file `main` uses, if there is one.

    That is the project's modules, and the data files inside its packages. Other files stay out,
    because the owner has named only one file, and may keep private data beside it.
    """
    root = main.parent

    def is_in_package(path: Path) -> bool:
        folders = path.relative_to(root).parents[:-1]
        return any((root / folder / "__init__.py").is_file() for folder in folders)

    def has_no_code(folder: Path) -> bool:
        return skips(folder) or not (folder.name.isidentifier() or is_in_package(folder))

    if uses_project(main):
        for path, is_module in loaded_files(root, has_no_code):
            if is_module or is_in_package(path):
                yield path, is_module


def _modules_in(folder: Path, files: Iterable[tuple[Path, bool]]) -> dict[str, Module]:
    """Read the modules and data files `files`, which are under `folder`."""
    modules: dict[str, Module] = {}
    size = 0
    for path, is_module in files:
        within = path.relative_to(folder)
        if is_module:
            name, module = _module(within, _text(path))
        else:
            name, module = _data(str(within), read_file(path, bytes_max=SOURCE_BYTES_MAX))
        size += len(module[2])
        if size > SOURCE_BYTES_MAX or len(modules) == FILES_MAX:
            raise InvalidAgent(
                str(folder),
                why=f"the source is over {SOURCE_BYTES_MAX >> 20} MiB or {FILES_MAX} files",
            )
        if name:
            modules[name] = module
    for name in [name for name in modules if ":" not in name]:
        while name := name.rpartition(".")[0]:  # namespace packages have no __init__.py
            modules.setdefault(name, (True, f"{name.replace('.', '/')}/__init__.py", ""))
    return modules


def _is_read(folder: Path) -> bool:
    name = folder.name
    return not (name.startswith(".") or name in _UNREAD or (folder / "pyvenv.cfg").exists())


def _is_data(path: Path) -> bool:
    if path.parent.suffix == ".dist-info":
        return path.name in _DISTRIBUTION_FILES
    return path.suffix not in {".py", ".pyc", ".pyi"} and path.is_file()


def _module(file: Path, text: str) -> tuple[str, Module]:
    """Return the name and the module for the source `text` at the relative path `file`."""
    is_package = file.name == "__init__.py"
    name = ".".join((file.parent if is_package else file.with_suffix("")).parts)
    return name, (is_package, str(file), text)


def _data(name: str, data: bytes) -> tuple[str, Module]:
    """Wrap a data file as a pseudo-module. The leading NUL tells the runtime not to compile it."""
    if name.endswith(NATIVE):
        data = b""  # only the name is needed, to explain why it cannot be imported
    return f"file:{name}", (False, name, "\0" + data.decode("latin-1"))


def _text(path: Path) -> str:
    try:
        return read_file(path, bytes_max=SOURCE_BYTES_MAX).decode("utf-8-sig")
    except UnicodeDecodeError as failure:
        raise InvalidAgent(str(path), why=f"not UTF-8 at byte {failure.start}") from failure
