"""Run `uv pip compile` on inputs that we write ourselves. uv only reads the metadata of wheels.

uv never sees a file of the project, and every URL that it gets is one of pip's.
"""

import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import tomli
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from uv import find_uv_bin

from akshi_mesh.authoring.environments.lock import PYTHON_VERSION, UNRELATED_PACKAGE, plain
from akshi_mesh.authoring.environments.survey import require_access, survey
from akshi_mesh.authoring.environments.uv_project import UvSettings
from akshi_mesh.authoring.locks import PYLOCK, READERS, Pin
from akshi_mesh.authoring.own_packages import OWN_NAMES
from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    NoWheel,
    PipIndex,
    bare_url,
    pip_indexes,
    without_urls,
)
from akshi_mesh.authoring.requirements import PYPROJECT, Requirements, WantedLibrary
from akshi_mesh.authoring.sources import named_indexes
from akshi_mesh.errors import UsageError
from akshi_mesh.process.installer import follow_installer

# Only the pylock format has the hash of every wheel if the index lists none, as a folder does.
_COMPILE: Final = """pip compile wanted.txt pyproject.toml --constraints limits.txt
    --overrides overrides.txt --excludes excluded.txt --output-file pylock.toml --generate-hashes
    --no-build --cache-dir cache --no-python-downloads --system-certs --color never"""
_UNIVERSAL: Final = ("--universal", "--python-version=3.11")
_LIKE_PIP: Final = "--index-strategy=unsafe-best-match"  # the best version among all indexes
_PROOF_CHARS_MAX: Final = 600  # uv explains a conflict release by release
_GROUP: Final = re.compile(r'"([\w.-]{1,200})" in (dependency_groups|extras)')
_MISSING: Final = re.compile(
    r" ([\w.-]{1,200}) was not found|no versions of ([\w.-]{1,200})[ ,\[{]"
)
_DEPENDS: Final = re.compile(r" ([\w.-]{1,200})(?:[<=>\[]\S{1,200})? depends? on ([\w-]{1,200})")
UNBUILT: Final = re.compile(r"Wheels are required for `([\w.-]{1,200})`")
_INDEX_FAILURES: Final = ("Failed to fetch", "error sending request", "Unauthorized", "Forbidden")
_NO_EXTRA: Final = re.compile(r"`([^`]{1,300})` does not have an extra named `([^`]{1,200})`")
_NO_DATES: Final = "is missing an upload date"


class SourceOnly(NoWheel):
    """The index has `requirement` only as a source release, according to uv's `errors`."""

    def __init__(self, requirement: str, errors: str) -> None:
        super().__init__(f"{requirement} has no wheel for Python {PYTHON_VERSION}")
        self.requirement = requirement
        self.errors = errors


class UvCompiler:
    """Resolves requirements with an agent's sources and settings. All runs share uv's cache.

    The methods raise ValueError for text that must not reach uv, and CommandFailed on a timeout.

    Args:
        environment: The result of `index_environment`.
        folder: An empty temporary directory.
        preferred: Names and versions to keep wherever the requirements allow it.
        own_wheels: The URL of a wheel for each library in the agent's own folder of wheels.
        own_metadata: Tables for uv's pyproject.toml that replace the dependencies of such wheels.
    """

    def __init__(
        self,
        needs: Requirements,
        settings: UvSettings,
        environment: Mapping[str, str],
        folder: Path,
        preferred: Sequence[tuple[str, str]] = (),
        *,
        own_wheels: Mapping[str, str] | None = None,
        own_metadata: str = "",
    ) -> None:
        self.needs = needs
        self._own_wheels = own_wheels or {}
        self._own_metadata = own_metadata
        self.environment = environment
        self.preferred = preferred
        self.notes: list[str] = []  # about the latest run
        self._settings = settings
        self._folder = folder
        self._indexes = pip_indexes(environment)
        self._named = named_indexes(needs.sources, self._indexes)
        self._lacks_dates = False

    def for_all_machines(self, python: SpecifierSet) -> tuple[list[Pin], SpecifierSet]:
        """Return the pins for as many machines as possible, and the Pythons that they cover.

        Raises UsageError, NoWheel or IndexUnreachable.
        """
        errors = ""
        for supported, platform in _targets(python):
            bounds = [f"python_full_version {end.operator} '{end.version}'" for end in supported]
            marker = " and ".join(bounds + platform)
            flags = (*_UNIVERSAL, _LIKE_PIP)
            result = self._compile(self.needs.wanted, flags, marker, (), self.preferred)
            if not isinstance(result, str):
                return result, supported
            errors = result
            _check_index(errors, self.needs)
        mentioned = self._named.keys() & re.findall(r"[\w-]+", errors)
        questions = ((library, self._named[library]) for library in mentioned)
        require_access(survey(questions, self.environment))
        if not mentioned:  # otherwise, another index's denial is not the cause
            # With pip's strategy, uv hides a denied access.
            _check_index(self._run_uv(_UNIVERSAL) or "", self.needs)
        if self._lacks_dates:
            raise UsageError(
                "could not apply `exclude-newer`, because the package index lists no upload dates",
                hint="remove the setting, or run `uv lock` with an index that lists them",
            )
        failure = _explain(without_urls(errors), self.needs)
        if self._own_wheels and "was included as a URL dependency" in errors:
            failure.hint = f"also list that dependency in {self.needs.file}, as `NAME @ URL`"
        if overridden := mentioned & self._tied_overrides():
            failure.hint = (
                f"overriding {min(overridden)}, which has a source, needs uv's lock; run `uv lock` "
                "(for a script, with --script)"
            )
        raise failure

    def for_this_machine(
        self,
        lines: Iterable[str],
        *flags: str,
        excludes: Sequence[str] = (),
        preferred: Sequence[tuple[str, str]] = (),
    ) -> list[Pin] | str:
        """Return the pins for the requirements in `lines`, or uv's error output."""
        wanted = [WantedLibrary(Requirement(line.strip())) for line in lines]
        return self._compile(wanted, (*flags, _LIKE_PIP), "", excludes, preferred)

    def _compile(
        self,
        wanted: Sequence[WantedLibrary],
        flags: Sequence[str],
        marker: str,
        excludes: Sequence[str],
        preferred: Sequence[tuple[str, str]],
    ) -> list[Pin] | str:
        (self._folder / "excluded.txt").write_text("\n".join((*OWN_NAMES, *excludes)))
        # uv prefers the versions that are already in its output file.
        kept = ",".join(f'{{name="{name}", version="{version}"}}' for name, version in preferred)
        output = self._folder / PYLOCK
        while True:
            output.write_text(f'lock-version = "1.0"\ncreated-by = "uv"\npackages = [{kept}]')
            self._write_inputs(wanted, marker)
            if (errors := self._run_uv(flags)) is not None:
                return errors
            pins = READERS[PYLOCK](tomli.loads(output.read_text())).pins
            # uv applies a source only to a direct requirement. So if another library needs one
            # that has a source, require that one directly, and resolve again.
            indirect = self._named.keys() - {library.name for library in wanted}
            added = [
                WantedLibrary(Requirement(f"{pin.name} ; {pin.marker}" if pin.marker else pin.name))
                for pin in pins
                if pin.name in indirect
            ]
            if not added:
                return list(pins)
            wanted = [*wanted, *added]

    def _write_inputs(self, wanted: Sequence[WantedLibrary], marker: str) -> None:
        def lines(libraries: Iterable[WantedLibrary]) -> list[str]:
            return [requirement_line(library, self.needs).strip() for library in libraries]

        # In `pip compile`, an override replaces a requirement together with its source, which would
        # let a namesake win. So for a library with a source, it replaces only the agent's own
        # requirement, and other libraries' requirements still hold.
        overrides = [lib for lib in self._settings.overrides if lib.name not in self._named]
        replaced = {library.name for library in wanted} & self._tied_overrides()
        wanted = [library for library in wanted if library.name not in replaced]
        wanted += [library for library in self._settings.overrides if library.name in replaced]
        tied = lines(library for library in wanted if library.name in self._named)
        untied = lines(library for library in wanted if library.name not in self._named)
        limits = lines([*limits_of(self.needs), *self._settings.constraints])
        # Until a library is a direct requirement, only a URL keeps uv from asking the index for it.
        indirect = self._own_wheels.keys() - {library.name for library in wanted}
        limits += (f"{name} @ {self._own_wheels[name]}" for name in sorted(indirect))
        scoped = []
        for scope, libraries in self._settings.scoped_overrides.items():
            version = f', version = "{scope.version}"' if scope.version else ""
            package = f'package = {{name = "{scope.name}"{version}}}'
            scoped.append(f"{{{package}, dependencies = {json.dumps(lines(libraries))}}}")
        # `environments` and scoped overrides work only in a pyproject.toml, which --no-config would
        # disable. The workspace table hides any parent project.
        project = [
            '[project]\nname = "akshi-agent-libraries"\nversion = "0"',
            f"dependencies = {json.dumps(tied)}",
            f"[tool.uv]\noverride-dependencies = [{', '.join(scoped)}]",
            f"environments = [{json.dumps(marker)}]" if marker else "",
            "[tool.uv.workspace]",
            _source_tables(self.needs, self._indexes),
            self._own_metadata,
        ]
        files = {
            "wanted.txt": "\n".join(untied),
            "limits.txt": "\n".join([*limits, f"{UNRELATED_PACKAGE}<0"]),
            "overrides.txt": "\n".join(lines(overrides)),
            PYPROJECT: "\n".join(project),
        }
        for name, text in files.items():
            (self._folder / name).write_text(text)

    def _tied_overrides(self) -> set[str]:
        return {library.name for library in self._settings.overrides} & self._named.keys()

    def _run_uv(self, flags: Sequence[str]) -> str | None:
        """Run uv on the files that were last written, and return its errors if it fails."""
        argv = [find_uv_bin(), *_COMPILE.split(), "--python", sys.executable, *flags]
        if self.needs.allows_pre:
            argv.append("--prerelease=allow")
        if self._settings.exclude_newer:
            argv.append(f"--exclude-newer={self._settings.exclude_newer}")
        # These variables hide the user's own settings for uv.
        hidden = {"XDG_CONFIG_HOME": str(self._folder), "UV_NO_SYSTEM_CONFIG": "1"}
        variables = {**self.environment, **hidden, **_credentials(self._indexes)}
        if "PIP_NO_INDEX" in variables and self._named:
            # --no-index would also disable a source's folder of wheels, so use an empty index.
            (self._folder / "empty").mkdir(exist_ok=True)
            variables["UV_DEFAULT_INDEX"] = (self._folder / "empty").as_uri()
            variables.pop("UV_INDEX", None)
        elif "PIP_NO_INDEX" in variables:
            argv.append("--no-index")
        self.notes = []
        output = follow_installer(
            "uv", argv, folder=self._folder, environment=variables, on_line=self._read_warning
        )
        return output and re.sub(r"(?m)^warning: .*\n", "", output)

    def _read_warning(self, line: str) -> None:
        self._lacks_dates |= _NO_DATES in line
        if unknown := _NO_EXTRA.search(line):
            self.notes.append(
                f"{unknown[1]} has no extra named {unknown[2]!r}, so nothing is installed for that "
                f"extra; check its spelling in {self.needs.file}"
            )


def limits_of(needs: Requirements) -> list[WantedLibrary]:
    """Return the project's constraints, including the pins of its own lock file."""
    return needs.constraints + [
        WantedLibrary(pin.requirement(), tuple(f"sha256:{digest}" for digest in pin.digests))
        for pin in needs.lock.pins
    ]


def requirement_line(library: WantedLibrary, needs: Requirements) -> str:
    """Return uv's input for `library`. Raises ValueError."""

    def evaluate_group(test: re.Match[str]) -> str:  # uv accepts these only inside a pylock.toml
        is_enabled = test[2] == "dependency_groups" and test[1] in needs.lock.groups
        return 'python_version >= "3"' if is_enabled else 'python_version < "3"'

    marker = plain(_GROUP.sub(evaluate_group, str(library.requirement.marker or "")))
    return f"{library} ; {marker}\n" if marker else f"{library}\n"


def _targets(python: SpecifierSet) -> Iterator[tuple[SpecifierSet, list[str]]]:
    """Yield the Pythons and platform markers to lock for, from all of them down to this node's."""
    linux = ["sys_platform == 'linux'"]
    # A lock travels with its agent, and a peer of the previous release may run on Python 3.11.
    yield python & ">=3.11", []
    for minor in range(11, sys.version_info.minor + 1):
        yield python & f">=3.{minor}", linux
    yield python & f"==3.{sys.version_info.minor}.*", linux
    yield python & f"~={PYTHON_VERSION}", linux


def _check_index(errors: str, needs: Requirements) -> None:
    if any(sign in errors for sign in _INDEX_FAILURES):
        raise IndexUnreachable(", ".join(library.name for library in needs.wanted), errors)


def _source_tables(needs: Requirements, indexes: list[PipIndex]) -> str:
    """Return the TOML tables that tie libraries to their indexes. Raises ValueError."""
    sources: dict[str, list[str]] = {}
    tables: dict[int, str] = {}
    for source in needs.sources:
        if index := source.among(indexes):
            number = indexes.index(index)
            marker = f", marker = {json.dumps(plain(str(source.marker)))}" if source.marker else ""
            sources.setdefault(source.library, []).append(f'{{index = "pip{number}"{marker}}}')
            url = json.dumps(bare_url(index.url), ensure_ascii=False)
            kind = "flat" if index.is_flat else "simple"
            tables[number] = (
                f'name = "pip{number}"\nurl = {url}\nformat = "{kind}"\nexplicit = true'
            )
    lines = [
        "[tool.uv.sources]",
        *(f"{library} = [{', '.join(choices)}]" for library, choices in sources.items()),
        *(f"[[tool.uv.index]]\n{table}" for table in tables.values()),
    ]
    return "\n".join(lines)


def _credentials(indexes: list[PipIndex]) -> dict[str, str]:
    """Return the variables that give uv the credentials for the indexes of `_source_tables`."""
    variables = {}
    for number, index in enumerate(indexes):
        user, _, password = index.credentials.partition(":")
        for kind, value in (("USERNAME", user), ("PASSWORD", password)):
            if value:
                variables[f"UV_INDEX_PIP{number}_{kind}"] = unquote(value)
    return variables


def unrelated_package(needed_by: str, remedy: str) -> UsageError:
    why = f"{needed_by} requires the package {UNRELATED_PACKAGE}, which is unrelated to Akshi mesh"
    return UsageError(why, hint=f"{remedy}; every agent already has the SDK")


def _explain(errors: str, needs: Requirements) -> UsageError:
    """Translate uv's error output."""
    dependencies = _DEPENDS.findall(errors)
    for parent, name in dependencies:
        if name == UNRELATED_PACKAGE:
            return unrelated_package(parent, f"use a library other than {parent}")
    if missing := _MISSING.search(errors):
        hint = f"check its spelling in {needs.file}, and the index in `pip config list`"
        return UsageError(
            f"could not find {missing[1] or missing[2]} in the package index", hint=hint
        )
    # If uv could read a library's dependencies, then some of its releases do have a wheel.
    for name in UNBUILT.findall(errors):
        if name not in dict(dependencies):
            wanted = next((str(lib) for lib in needs.wanted if lib.name == name), name)
            return SourceOnly(wanted, errors)
    # uv's own advice is about options that our commands do not have.
    why = errors.partition(" hint: ")[0].partition(" URL dependencies must")[0]
    why = why.split(" cause: Because ")[-1].removeprefix("error: ").replace(" cause:", ":")
    if len(why) > _PROOF_CHARS_MAX:
        why = why.rpartition("And because ")[2][:_PROOF_CHARS_MAX]
    why = why.replace("we can conclude that", "so").replace("And because", "Also,")
    hint = f"change or remove these requirements in {needs.file}"
    if needs.lock.file:
        hint += f", or update {needs.lock.file}"
    kind = NoWheel if " Python" in why or "has no wheels" in why else UsageError
    return kind(f"could not lock the libraries for Python {PYTHON_VERSION}: {why}", hint=hint)
