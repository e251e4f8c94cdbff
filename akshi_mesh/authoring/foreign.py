"""Dependencies that come from a path, a git repository or a URL instead of a package index.

The node never fetches or builds one, and never asks an index for its name, which a stranger may
own. The location only serves to print the command that builds its wheel, and to tell whether that
wheel is stale (see `environments/wheels.py`).
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import unquote, urlsplit

import tomli
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from akshi_mesh.authoring.own_packages import is_ours, name_at
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file
from sandbox.runtimes.python.source import SOURCE_BYTES_MAX

KINDS: Final = frozenset({"git", "path", "url", "file", "workspace"})  # the keys of a source table
_COMMIT: Final = re.compile(r"[0-9a-f]{40}")
_URL: Final = re.compile(r"([a-zA-Z][\w+.-]{0,30}://)(?:[^/?#]*@)?")
_LINE: Final = re.compile(r"([^\[;]*)(\[[^\]]*\]\s*|)(;.*|)")
_INVALID: Final = (InvalidAgent, OSError, ValueError, LookupError, TypeError, AttributeError)


@dataclass(frozen=True, slots=True)
class ForeignLibrary:
    """A library and its location: an absolute path, or a URL that `pip wheel` accepts.

    `version` is set if the project's lock has one. `refusal` is the message where such a dependency
    is not supported.
    """

    name: str
    location: str
    version: Version | None = None
    refusal: str = field(default="", compare=False)

    @classmethod
    def at(cls, name: str, text: str, folder: Path) -> Self:
        """Return the library at a URL, or at a path relative to `folder`. Raises ValueError.

        A URL loses its credentials, because it is printed. The user name of SSH is not one.
        """
        text = text.removeprefix("-e ").strip()
        if not unquote(text).isprintable():
            raise ValueError(f"the location {text[:200]!r} has a control character")
        if text.startswith("file:"):
            text = unquote(urlsplit(text).path)
        elif url := _URL.match(text):
            keeps_user = "ssh" in url[1] and ":" not in url[0].removeprefix(url[1])
            location = text if keeps_user else url[1] + text[url.end() :]
            return cls(canonicalize_name(name), location)
        return cls(canonicalize_name(name), os.path.normpath(folder.absolute() / text))

    def at_commit(self, commit: str) -> Self:
        """Return a git dependency at the commit that a lock has, unless it names a commit."""
        if not (self.location.startswith("git+") and _COMMIT.fullmatch(commit)):
            return self
        url = urlsplit(self.location)
        path, _, revision = url.path.partition("@")
        if _COMMIT.fullmatch(revision):
            return self
        return replace(self, location=url._replace(path=f"{path}@{commit}").geturl())

    @classmethod
    def of_table(cls, name: str, terms: Mapping[str, Any], folder: Path) -> Self:
        """Return the library of a source table of uv, Poetry or Pipenv in the project `folder`."""
        if "workspace" in terms:
            return cls.at(name, str(_member(name, folder)), folder)
        text = terms[min(KINDS & terms.keys())]
        if "git" in terms:
            if "://" not in text:  # as scp writes it
                text = "ssh://" + text.replace(":", "/", 1)
            revisions = [terms[key] for key in ("rev", "tag", "branch", "ref") if key in terms]
            text = "@".join([f"git+{text.removeprefix('git+')}", *revisions[:1]])
        if "subdirectory" in terms:
            text += f"#subdirectory={terms['subdirectory']}"
        return cls.at(name, text, folder)

    @property
    def path(self) -> Path | None:
        return Path(self.location) if self.location.startswith("/") else None


def with_name(line: str, folder: Path) -> str:
    """Return a line of requirements.txt that is only a path or a URL as `NAME @ URL`.

    Any other line is returned as it is, and so is one whose name cannot be guessed.
    """
    with suppress(ValueError, RecursionError):
        Requirement(line)
        return line
    parts = _LINE.fullmatch(line)
    if parts and ("/" in line or line.startswith(".")):
        with suppress(ValueError):
            name = canonicalize_name(name_at(line, folder), validate=True)
            library = ForeignLibrary.at(name, parts[1], folder)
            url = library.path.as_uri() if library.path else library.location
            return f"{name}{parts[2]} @ {url} {parts[3]}"
    return line


def with_indirect(
    direct: Sequence[ForeignLibrary], wanted: Collection[str], folder: Path
) -> list[ForeignLibrary]:
    """Add the sources that the workspace of `folder` gives to `wanted`, and those of dependencies.

    A wheel lists its own dependencies only by name, so their sources are read from its project.
    """
    found = {library.name: library for library in (*_sourced(wanted, folder), *direct)}
    pending = list(found.values())
    while pending:
        if path := pending.pop().path:
            for library in _dependencies(path):
                if found.setdefault(library.name, library) is library:
                    pending.append(library)
    return list(found.values())


def _dependencies(folder: Path) -> Iterator[ForeignLibrary]:
    with suppress(*_INVALID):  # then the project cannot be built either
        project = _settings(folder)["project"]
        needs = list(map(Requirement, project.get("dependencies", [])))
        for need in needs:
            if need.url and not is_ours(need.name):
                yield ForeignLibrary.at(need.name, need.url, folder)
        yield from _sourced({canonicalize_name(need.name) for need in needs}, folder)


def _sourced(names: Collection[str], folder: Path) -> Iterator[ForeignLibrary]:
    """Yield the `names` that have a foreign source in `folder` or its workspace's root."""
    remaining = {name for name in names if not is_ours(name)}
    for place in (folder, find_workspace(folder)[0]):
        with suppress(*_INVALID):
            for name, listed in _settings(place)["tool"]["uv"]["sources"].items():
                if canonicalize_name(name) in remaining:
                    remaining.remove(canonicalize_name(name))
                    for terms in listed if isinstance(listed, list) else [listed]:
                        if KINDS & terms.keys():
                            yield ForeignLibrary.of_table(name, terms, place)


def find_workspace(folder: Path) -> tuple[Path, list[Path]]:
    """Return the root and the members of the uv workspace that has `folder`, which may be alone."""
    folder = folder.resolve()
    for root in (folder, *folder.parents):
        with suppress(*_INVALID, NotImplementedError):  # for an absolute pattern
            table = _settings(root)["tool"]["uv"]["workspace"]
            members, excluded = (
                {path.resolve() for pattern in table.get(key, []) for path in root.glob(pattern)}
                for key in ("members", "exclude")
            )
            if folder == root or folder in members - excluded:
                return root, [root, *sorted(members - excluded)]
    return folder, [folder]


def _member(name: str, folder: Path) -> Path:
    """Return the folder of the workspace's member `name`, or a guess if there is none."""
    root, members = find_workspace(folder)
    for member in members:
        with suppress(*_INVALID):
            if canonicalize_name(_settings(member)["project"]["name"]) == canonicalize_name(name):
                return member
    return root / name


def _settings(folder: Path) -> dict[str, Any]:
    data = read_file(folder / "pyproject.toml", bytes_max=SOURCE_BYTES_MAX)
    try:
        return tomli.loads(data.decode("utf-8-sig"))
    except RecursionError as failure:
        raise ValueError("the file is nested too deeply") from failure
