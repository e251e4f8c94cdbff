"""Read a Python project's dependencies from any of the common formats.

The first source that lists a library wins: inline script metadata (PEP 723), requirements.txt,
pyproject.toml (PEP 621 or Poetry), Pipfile, pylock.toml. A lock file in the same directory pins
versions and hashes.

pip, `packaging` and poetry-core do the parsing, but never open a file or URL. The result contains
only names, versions, hashes and sources (see `sources.py`). URLs, paths and other indexes are
rejected, because they would let the project's author run code outside the jail or choose where this
machine connects. Only a tier 2 agent can supply wheels for URLs and paths (see `foreign.py`).
"""

import json
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

from packaging.markers import Marker
from packaging.pylock import PylockValidationError
from packaging.requirements import Requirement
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

from akshi_mesh.authoring import locks
from akshi_mesh.authoring.foreign import (
    KINDS,
    ForeignLibrary,
    find_workspace,
    with_indirect,
    with_name,
)
from akshi_mesh.authoring.own_packages import is_ours, name_at
from akshi_mesh.authoring.package_index import bare_url
from akshi_mesh.authoring.sources import (
    AS_DEFAULT,
    AS_EXTRA,
    AS_FOLDER,
    AS_SOURCE,
    LibrarySource,
    default_index,
    refuse_index,
)
from akshi_mesh.config.toml_text import toml_values
from akshi_mesh.errors import UsageError
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file
from sandbox.runtimes.python.source import SOURCE_BYTES_MAX

REQUIREMENTS: Final = "requirements.txt"
PYPROJECT: Final = "pyproject.toml"
PIPFILE: Final = "Pipfile"
FILES: Final = (PYPROJECT, REQUIREMENTS, PIPFILE, locks.PYLOCK)
FILES_MAX: Final = 64  # files included with `-r` and `-c`
BY_HAND: Final = (
    "use a release from the package index instead or, if you trust the project, build the "
    "library with `pip wheel`, list it by name and exact version, and set PIP_FIND_LINKS to the "
    "wheel's folder"
)
_NODE: Final = "akshi-node"  # projects list this for the SDK, which every agent already has
Table = dict[str, Any]


@dataclass(frozen=True, slots=True)
class WantedLibrary:
    """A requirement and the hashes, such as `sha256:…`, that are accepted for its wheel."""

    requirement: Requirement
    hashes: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return canonicalize_name(self.requirement.name)

    def __str__(self) -> str:
        """Return the requirement without its marker, which can contain arbitrary strings."""
        extras = ",".join(sorted(self.requirement.extras))
        return f"{self.requirement.name}{extras and f'[{extras}]'}{self.requirement.specifier}"


@dataclass(slots=True)
class Requirements:
    """A project's dependencies.

    Attributes:
        file: the name of the file that lists them.
        text: a string that changes whenever the dependencies do, for detecting a stale lock.
        allows_pre: whether pre-releases may be selected.
        python: the `requires-python` of inline script metadata.
        sources: the indexes that the project names for single libraries, even indirect ones.
        foreign: the dependencies from a path, git or a URL. `wanted` has the direct ones by name.
        notes: what to tell the user about parts of the files that have no effect.
    """

    file: str = REQUIREMENTS
    text: str = ""
    wanted: list[WantedLibrary] = field(default_factory=list)
    constraints: list[WantedLibrary] = field(default_factory=list)
    lock: locks.LockFile = field(default_factory=locks.LockFile)
    allows_pre: bool = False
    python: str = ""
    sources: list[LibrarySource] = field(default_factory=list)
    foreign: list[ForeignLibrary] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def sources_text(self) -> str:
        """What a lock's hash of the requirements includes for `sources`.

        Locks of 0.10 and earlier ignored sources, and remain valid, so a hash without this text is
        also accepted. For a file that could name sources, the text is therefore never empty:
        otherwise, the first source that a user adds would leave the lock as it is.
        """
        if not self.sources and self.file in (REQUIREMENTS, locks.PYLOCK):
            return ""
        listed = sorted(f"{source.library} {source.url} {source.marker}" for source in self.sources)
        return f"sources {listed}"

    def on_python(self, version: str) -> Requirements:
        """Return the requirements whose markers match this machine and Python `version`."""
        environment: dict[str, Any] = {
            "python_version": ".".join(version.split(".")[:2]),
            "python_full_version": version,
            "implementation_version": version,
            "extra": "",
            "dependency_groups": self.lock.groups,
        }

        def holds(marker: Marker | None) -> bool:
            try:
                return marker is None or marker.evaluate(environment, context="lock_file")
            except (ValueError, KeyError) as failure:
                raise UsageError(f"{self.file}: marker {marker}: {failure}") from failure

        wanted = [lib for lib in self.wanted if holds(lib.requirement.marker)]
        constraints = [lib for lib in self.constraints if holds(lib.requirement.marker)]
        lock = self.lock.choose(holds)
        sources = [source for source in self.sources if holds(source.marker)]
        return replace(self, wanted=wanted, constraints=constraints, lock=lock, sources=sources)


def read_requirements(
    folder: Path, main: Path | None = None, *, allows_foreign: bool = False
) -> Requirements:
    """Return the dependencies of the project in `folder`, whose entry script is `main`.

    Akshi's own distributions are left out. A caller that `allows_foreign` dependencies must never
    ask an index for them.

    Raises:
        UsageError: a file is malformed, or lists a dependency that is not from the index.
        InvalidAgent, OSError: see `read_file`.
    """
    found = _read_first_source(folder, main)
    # They stay in `text`, so that the locks of earlier releases remain valid.
    found.wanted = [library for library in found.wanted if not is_ours(library.name)]
    if allows_foreign:
        in_project = [lib.name for lib in found.wanted] if found.file == PYPROJECT else []
        found.foreign = with_indirect(found.foreign, in_project, folder)
    elif found.foreign:
        raise UsageError(found.foreign[0].refusal)
    return found


def _read_first_source(folder: Path, main: Path | None) -> Requirements:
    script = Requirements() if main is None else script_requirements(main)
    if script.wanted:
        return script
    found = Requirements()
    if os.path.lexists(folder / REQUIREMENTS):
        _PipFiles(folder, found).read(folder / REQUIREMENTS)
    for file, read in ((PYPROJECT, _read_pyproject), (PIPFILE, _read_pipfile)):
        if not found.wanted and (folder / file).exists():
            found = Requirements(file)
            with _reading(file):
                read(folder, found)
            found.text += "".join(f"{lib.requirement}\n" for lib in found.wanted)
    for file, reader in locks.READERS.items():
        if (folder / file).exists():
            _add_lock(found, read_lock_file(folder, file, reader))
            break
    found.notes += script.notes
    _adopt_sources(found, script.sources)
    adders: tuple[tuple[str, Callable[[Table, Requirements], None]], ...] = (
        (PYPROJECT, partial(_add_uv_sources, extras=())),
        (PYPROJECT, _add_poetry_sources),
        (PIPFILE, _add_pipenv_sources),
    )
    for file, add in adders:
        if found.file != file:
            # Nothing else is read from that file, so a mistake in it does not stop an installation.
            with suppress(UsageError, InvalidAgent, OSError), _reading(file):
                beside = Requirements(file)
                add(settings(folder, file), beside)
                _adopt_sources(found, beside.sources)
    return found


def read_lock_file(
    folder: Path, file: str, reader: Callable[[Table], locks.LockFile]
) -> locks.LockFile:
    """Parse a project's lock file with one of `locks.READERS`. Raises UsageError."""
    with _reading(file):
        return replace(reader(settings(folder, file)), file=file)


def adopt_uv_sources(found: Requirements, about: Table) -> None:
    """Add the sources of a pyproject.toml that does not list the libraries, if they are valid."""
    with suppress(UsageError), _reading(PYPROJECT):
        beside = Requirements(PYPROJECT)
        _add_uv_sources(about, beside, ())
        _adopt_sources(found, beside.sources)


def _adopt_sources(found: Requirements, sources: Iterable[LibrarySource]) -> None:
    """Add sources from a file that does not list the libraries, unless they have their own.

    requirements.txt has no syntax for a source, so its libraries can only get one this way.
    """
    tied = {source.library for source in found.sources}
    found.sources += [new for new in sources if new.library not in tied]


def required_python(folder: Path) -> SpecifierSet:
    """Return a project's `requires-python` specifier.

    If that is missing or invalid, return an empty specifier, which matches every version.
    """
    for file, keys in ((PYPROJECT, ("project",)), ("uv.lock", ()), (locks.PYLOCK, ())):
        with suppress(UsageError, InvalidAgent, OSError, InvalidSpecifier):
            if declared := table(settings(folder, file), *keys).get("requires-python"):
                return SpecifierSet(str(declared))
    return SpecifierSet()


def script_requirements(script: Path) -> Requirements:
    """Return the dependencies in a script's inline metadata (PEP 723)."""
    found = Requirements(script.name)
    lines = re.split(r"\r\n?|\n", read_text(script))
    block = _script_block(lines)
    if not block and _script_block([line.rstrip() for line in lines]):
        found.notes.append(
            f"{script.name}: the script header is ignored, because of the space after `# ///` or "
            "`# /// script`; delete that space"
        )
    if block:
        found.text = "\n".join(line[2:] for line in block)
        with _reading(script.name):
            about = toml_values(found.text, file=f"{script.name}, below `# /// script`,")
            _add(found, _strings(about.get("dependencies", [])), script.parent)
            _read_uv_sources(about, found, (), script.parent)
            found.python = str(about.get("requires-python", ""))
    return found


def _script_block(lines: list[str]) -> list[str]:
    """Return the lines between the PEP 723 `# /// script` and `# ///` delimiters.

    >>> _script_block(["# /// script", "# a = 1", "#", "# ///", "# more", "b = 2", "# ///"])
    ['# a = 1', '#']
    """
    after = lines[lines.index("# /// script") + 1 :] if "# /// script" in lines else []
    comments = list(takewhile(lambda line: line == "#" or line.startswith("# "), after))
    ends = [number for number, line in enumerate(comments) if line == "# ///"]
    return comments[: max(ends, default=0)]


def settings(folder: Path, file: str) -> Table:
    """Parse a project's TOML or JSON file. A missing file gives an empty table.

    Raises:
        UsageError: the file is malformed.
    """
    if not (folder / file).exists():
        return {}
    parse: Callable[[str], object] = partial(toml_values, file=str(folder / file))
    if file in ("package.json", locks.PIPFILE_LOCK):
        parse = json.loads
    with _reading(str(folder / file)):
        found = parse(_read_inside(folder, folder / file))
    return found if isinstance(found, dict) else {}


def table(outer: Mapping[str, Any], *keys: str) -> Table:
    """Return the nested table at `keys`, or an empty table if there is none."""
    found: object = outer
    for key in keys:
        found = found.get(key) if isinstance(found, dict) else None
    return found if isinstance(found, dict) else {}


def read_text(path: Path) -> str:
    """Read a project file as UTF-8. Raises InvalidAgent if the file is too large."""
    return read_file(path, bytes_max=SOURCE_BYTES_MAX).decode("utf-8-sig", errors="replace")


def _read_inside(folder: Path, path: Path) -> str:
    """Read the file `path` of the project in `folder`, detecting its encoding as pip does.

    Raises:
        UsageError: the file is binary, or is a symlink to a file outside `folder`, whose lines pip
            could leak to the package index. As an exception, the top-level requirements.txt may be
            a symlink to another file named requirements.txt.
    """
    data = read_file(path, bytes_max=SOURCE_BYTES_MAX)
    real = path.resolve()
    is_shared = path.parent == folder and real.name == path.name == REQUIREMENTS
    if not is_shared and not real.is_relative_to(folder.resolve()):
        raise UsageError(f"{path} is a symlink to a file outside the project directory")
    try:
        text = str(_pip_parser()._decode_req_file(data, path.name))
    except UnicodeError, LookupError:  # names are ASCII, so only comments can be garbled
        text = data.decode("latin-1")
    if "\0" in text:
        raise UsageError(f"{path} is binary, or UTF-16 without a byte order mark; save it as UTF-8")
    return text


def _pip_parser() -> Any:
    """Import pip's internal parser for requirements files, a format with no other specification."""
    return import_module("pip._internal.req.req_file")


@contextmanager
def _reading(file: str) -> Iterator[None]:
    """Convert parsing and type errors within the block into a UsageError about `file`."""
    try:
        yield
    except (ValueError, RecursionError, PylockValidationError) as failure:
        raise UsageError(f"{file}: {failure}") from failure
    except (LookupError, TypeError, AttributeError) as failure:
        raise UsageError(f"{file}: a value is missing or invalid: {failure}") from failure


def _parse_requirement(text: str, where: str, hashes: Iterable[str] = ()) -> WantedLibrary:
    """Parse a requirement. Raises UsageError if it is malformed."""
    try:
        requirement = Requirement(text)
        for clause in requirement.specifier:  # `===` would accept any string
            Version(clause.version.removesuffix(".*"))
    except (ValueError, RecursionError) as malformed:
        is_path = "/" in text or text.startswith(".")
        why = BY_HAND if is_path else str(malformed).partition("\n")[0]
        raise UsageError(_refusal(text, where, why)) from malformed
    return WantedLibrary(requirement, tuple(hashes))


def _refusal(text: str, where: str, why: str = BY_HAND) -> str:
    return f"{where}: expected a library name and version specifier, not {text[:200]!r}; {why}"


def _move_url(library: WantedLibrary, found: Requirements, folder: Path, refusal: str) -> None:
    """Move the URL of `library`, if it has one, to `found.foreign`."""
    if library.requirement.url and not is_ours(library.name):
        try:
            foreign = ForeignLibrary.at(library.name, library.requirement.url, folder)
        except ValueError as malformed:
            raise UsageError(refusal) from malformed
        found.foreign.append(replace(foreign, refusal=refusal))
        library.requirement.url = None


def _add(found: Requirements, texts: Iterable[str], folder: Path) -> None:
    for text in texts:
        library = _parse_requirement(text, found.file)
        _move_url(library, found, folder, _refusal(text, found.file))
        if library.name != _NODE:
            found.wanted.append(library)


def _strings(listed: object) -> list[str]:
    if not isinstance(listed, list) or not all(isinstance(item, str) for item in listed):
        raise TypeError("expected a list of strings")
    return listed


def _add_lock(found: Requirements, lock: locks.LockFile) -> None:
    if not found.wanted and lock.file == locks.PYLOCK:  # other lock formats include dev tools
        found.file = lock.file
        found.wanted = [WantedLibrary(pin.requirement()) for pin in lock.pins if pin.version]
    if found.file == REQUIREMENTS:  # its explicit versions override a stale lock file
        said = {lib.name: lib.requirement.specifier for lib in (*found.wanted, *found.constraints)}
        lock = lock.without(
            lambda pin: bool(pin.version and pin.name in said and pin.version not in said[pin.name])
        )
    found.lock = lock
    found.text += "".join(f"{pin.requirement()} {sorted(pin.digests)}\n" for pin in lock.pins)


# --- requirements.txt -----------------------------------------------------------------------------


class _PipFiles:
    """Parses requirements.txt and the files that it includes, adding their entries to `found`.

    Variables such as `${TOKEN}` are not expanded.
    """

    def __init__(self, folder: Path, found: Requirements) -> None:
        self._folder = folder
        self._found = found
        self._seen: set[tuple[Path, bool]] = set()
        self._extras: set[str] | None = None  # the project's own extras, if it lists itself

    def read(self, path: Path) -> None:
        self._read(path, is_constraint=False)
        # A file with hashes is complete, and pip would reject additional, unhashed requirements.
        if self._extras is not None and not any(lib.hashes for lib in self._found.wanted):
            own = Requirements(PYPROJECT)
            with _reading(PYPROJECT):
                _read_project(self._folder, own, self._extras)
            self._found.wanted += own.wanted
            self._found.sources += own.sources
            self._found.notes += own.notes
            self._found.foreign += own.foreign
            self._found.text += "".join(f"{lib.requirement}\n" for lib in own.wanted)

    def _read(self, path: Path, *, is_constraint: bool) -> None:
        if (path, is_constraint) in self._seen:
            return
        self._seen.add((path, is_constraint))
        if len(self._seen) > FILES_MAX:
            raise UsageError(f"{REQUIREMENTS} includes more than {FILES_MAX} files")
        pip = _pip_parser()
        text = _read_inside(self._folder, path)
        errors = import_module("pip._internal.exceptions")
        self._found.text += text
        for number, line in pip.ignore_comments(pip.join_lines(enumerate(text.splitlines(), 1))):
            where = f"{path.relative_to(self._folder)} line {number}"
            try:
                words, options = pip.get_line_parser(None)(line)
            except (pip.OptionParsingError, errors.PipError) as malformed:
                why = str(getattr(malformed, "msg", malformed)).strip().rpartition("error: ")[2]
                raise UsageError(f"{where}: {why}") from malformed
            if words or options.editables:
                self._library(words or options.editables[0], options, where, is_constraint)
            else:
                self._options(options, line, where)
                for named in options.requirements:
                    self._read(self.named(path, named, where), is_constraint=False)
                for named in options.constraints:
                    self._read(self.named(path, named, where), is_constraint=True)

    def _library(self, text: str, options: Any, where: str, is_constraint: bool) -> None:
        path, bracket, extras = text.strip().partition("[")
        if path in (".", "./", "file:.") and (self._folder / PYPROJECT).exists():
            named = _parse_requirement(f"project{bracket}{extras}", where).requirement.extras
            self._extras = named | (self._extras or set())
            return
        if is_ours(name := name_at(text, self._folder)):
            text = name
        elif options.editables and "/" not in text:
            text = f"./{text}"
        hashes = [
            f"{kind}:{value}" for kind, all_ in (options.hashes or {}).items() for value in all_
        ]
        if not all(value.replace(":", "", 1).isalnum() for value in hashes):
            raise UsageError(f"{where}: a hash must contain only hexadecimal digits")
        wanted = _parse_requirement(with_name(text, self._folder), where, hashes)
        _move_url(wanted, self._found, self._folder, _refusal(text, where))
        (self._found.constraints if is_constraint else self._found.wanted).append(wanted)

    def _options(self, options: Any, line: str, where: str) -> None:
        if options.format_control.no_binary:
            raise UsageError(
                f"{where}: expected a library name and version specifier, not "
                f"{line[:200]!r}; a source build would run code outside the jail, so delete "
                "the line"
            )
        for urls, remedy in (
            ([options.index_url], AS_DEFAULT),
            (options.extra_index_urls, AS_EXTRA),
            (options.find_links, AS_FOLDER),
        ):
            for url in filter(None, urls):
                refuse_index(url, where, remedy)
        if options.no_index and not os.environ.get("PIP_NO_INDEX"):
            raise UsageError(
                f"{where}: a project cannot disable the package index; set PIP_NO_INDEX=1"
            )
        self._found.allows_pre |= bool(options.pre)

    def named(self, path: Path, named: str, where: str) -> Path:
        """Resolve the file name `named`, which appears in the file at `path`.

        Raises UsageError if the named file is missing or is outside the project.
        """
        found = Path(os.path.normpath(path.parent / named))
        if "://" in named or not found.is_relative_to(self._folder):
            raise UsageError(f"{where}: {named!r} is outside of {self._folder}; copy it there")
        if not os.path.lexists(found):
            raise UsageError(f"{where}: file {named!r} not found")
        return found


# --- pyproject.toml and Pipfile -------------------------------------------------------------------


def _read_pyproject(folder: Path, found: Requirements) -> None:
    about = settings(folder, PYPROJECT)
    _read_project(folder, found, ())
    files = table(about, "tool", "setuptools", "dynamic", "dependencies").get("file", [])
    for file in [files] if isinstance(files, str) else _strings(files):
        reader = _PipFiles(folder, found)
        reader.read(reader.named(folder / PYPROJECT, file, PYPROJECT))


def _inherit_indexes(about: Table, folder: Path) -> None:
    """Add the indexes that the sources in `about` name, but only its workspace's root defines."""
    named = {source["index"] for _, source in _uv_sources(about) if "index" in source}
    if missing := named - _uv_indexes(about).keys():
        shared = _uv_indexes(settings(find_workspace(folder)[0], PYPROJECT))
        inherited = [index for name, index in shared.items() if name in missing]
        table(about, "tool", "uv").setdefault("index", []).extend(inherited)


def _read_project(folder: Path, found: Requirements, extras: Collection[str]) -> None:
    about = settings(folder, PYPROJECT)
    project = table(about, "project")
    poetry = table(about, "tool", "poetry")
    _add(found, _strings(project.get("dependencies", [])), folder)
    for extra in sorted(extras):
        if extra not in table(project, "optional-dependencies") and not poetry:
            found.notes.append(f"{PYPROJECT} has no extra named {extra!r}; check its spelling")
        _add(found, _strings(table(project, "optional-dependencies").get(extra, [])), folder)
    # If [project] lists dependencies, Poetry's table only adds their sources.
    of_poetry = list(_read_poetry(poetry, found, folder))
    if "dependencies" not in project:
        _add(found, of_poetry, folder)
    _inherit_indexes(about, folder)
    _read_uv_sources(about, found, extras, folder)


def _read_uv_sources(
    about: Table, found: Requirements, extras: Collection[str], folder: Path
) -> None:
    """Add the sources in `[tool.uv]`. Raises UsageError if a dependency has an untrusted one.

    Ignoring the source would be unsafe: the index may have a different library with that name.
    """
    names = {lib.name for lib in found.wanted}
    indexes = _uv_indexes(about)
    for index in indexes.values():
        if not index.get("explicit"):
            refuse_index(index["url"], found.file, _uv_remedy(index, AS_EXTRA))
    for name, source in _uv_sources(about):
        if canonicalize_name(name) in names and not _add_foreign(found, name, source, folder):
            index = indexes[source["index"]]
            refuse_index(index["url"], found.file, _uv_remedy(index, AS_SOURCE))
    _add_uv_sources(about, found, extras)


def _add_uv_sources(about: Table, found: Requirements, extras: Collection[str]) -> None:
    indexes = _uv_indexes(about)
    for name, source in _uv_sources(about):
        is_enabled = "group" not in source and ("extra" not in source or source["extra"] in extras)
        if is_enabled and "index" in source:
            url = indexes.get(source["index"], {}).get("url", "")
            _add_source(found, name, url, source.get("marker"))


def _uv_indexes(about: Table) -> dict[str, Table]:
    return {entry.get("name"): entry for entry in table(about, "tool", "uv").get("index", [])}


def _uv_sources(about: Table) -> Iterator[tuple[str, Table]]:
    for name, sources in table(about, "tool", "uv", "sources").items():
        if not is_ours(name):
            for source in sources if isinstance(sources, list) else [sources]:
                yield name, source


def _uv_remedy(index: Table, otherwise: str) -> str:
    if index.get("format") == "flat":
        return AS_FOLDER
    return AS_DEFAULT if index.get("default") and not index.get("explicit") else otherwise


def _add_source(found: Requirements, name: str, url: str, marker: str | None) -> None:
    library = canonicalize_name(name, validate=True)
    source = LibrarySource(library, bare_url(url), Marker(marker) if marker else None)
    if source not in found.sources:
        found.sources.append(source)


def _add_foreign(found: Requirements, name: str, terms: Table, folder: Path) -> bool:
    """Add the library `name` to `found.foreign` and return True, if its `terms` have a location."""
    kinds = sorted(KINDS & terms.keys())
    if not kinds or is_ours(name):
        return False
    refusal = f"{found.file}: {name} comes from a {kinds[0]} source; {BY_HAND}"
    found.foreign.append(replace(ForeignLibrary.of_table(name, terms, folder), refusal=refusal))
    return True


def _add_poetry_sources(about: Table, found: Requirements) -> None:
    """Add the sources in all of Poetry's groups, whose libraries another file may list."""
    poetry = table(about, "tool", "poetry")
    indexes = {"pypi": default_index()} | {
        source["name"].lower(): source.get("url", default_index())
        for source in poetry.get("source", [])
    }
    for group in (poetry, *table(poetry, "group").values()):
        for name, choices in table(group, "dependencies").items():
            for terms in choices if isinstance(choices, list) else [choices]:
                if isinstance(terms, dict) and "source" in terms:
                    factory = import_module("poetry.core.factory").Factory
                    text = factory.create_dependency(name, {**terms, "version": "*"}).to_pep_508()
                    url = indexes.get(terms["source"].lower(), "")
                    _add_source(found, name, url, text.partition(";")[2])


def _add_pipenv_sources(about: Table, found: Requirements) -> None:
    sources = about.get("source", [])
    indexes = {"pypi": default_index()} | {source.get("name"): source["url"] for source in sources}
    for name, terms in table(about, "packages").items():
        if isinstance(terms, dict) and "index" in terms:
            _add_source(found, name, indexes.get(terms["index"], ""), None)


def _read_poetry(poetry: Table, found: Requirements, folder: Path) -> Iterator[str]:
    """Yield the requirements in Poetry's table, and add their sources to `found`."""
    indexes = {"pypi": default_index()}
    for source in poetry.get("source", []):
        url = indexes[source["name"].lower()] = source.get("url", default_index())
        if source.get("priority") != "explicit":
            # A primary source replaces PyPI, unless the project lists both.
            is_alone = len(poetry["source"]) == 1 and source.get("priority") != "supplemental"
            refuse_index(url, PYPROJECT, AS_DEFAULT if is_alone else AS_EXTRA)
    for name, choices in table(poetry, "dependencies").items():
        for choice in choices if isinstance(choices, list) else [choices]:
            terms = {"version": choice} if isinstance(choice, str) else {"version": "*", **choice}
            if is_ours(name) and KINDS & terms.keys():
                continue
            if _add_foreign(found, name, terms, folder):
                terms = {key: value for key, value in terms.items() if key not in KINDS}
            source_name = terms.pop("source", "").lower()
            refuse_index(indexes.get(source_name, default_index()), PYPROJECT, AS_SOURCE)
            is_optional = terms.get("optional")
            if name.lower() == "python" or (is_optional and not source_name):
                continue
            # PEP 508 cannot express "or". The last alternative usually has the newest versions.
            terms["version"] = terms["version"].rpartition("|")[2].strip()
            factory = import_module("poetry.core.factory").Factory
            text = factory.create_dependency(name, terms).to_pep_508()
            if source_name:
                _add_source(found, name, indexes.get(source_name, ""), text.partition(";")[2])
            if not is_optional:
                yield text


def _read_pipfile(folder: Path, found: Requirements) -> None:
    about = settings(folder, PIPFILE)
    sources = about.get("source", [])
    for source in sources:  # Pipenv searches only the first, unless a library names another
        refuse_index(source["url"], PIPFILE, AS_DEFAULT if source is sources[0] else AS_SOURCE)
    _add_pipenv_sources(about, found)
    for name, given in table(about, "packages").items():
        terms = {"version": given} if isinstance(given, str) else given
        _add_foreign(found, name, terms, folder)
        version = terms.get("version", "*")
        extras = ",".join(terms.get("extras", []))
        markers = [f"{key} {terms[key]}" for key in ("sys_platform", "os_name") if key in terms]
        marker = " and ".join(
            [*markers, *([f"({terms['markers']})"] if "markers" in terms else [])]
        )
        _add(
            found,
            [f"{name}[{extras}]{'' if version == '*' else version}{marker and ';'}{marker}"],
            folder,
        )
