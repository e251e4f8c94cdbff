"""Match the indexes that a project names with those that the user has configured for pip.

pip takes each library from whichever index has its newest version, so anyone can replace a private
library by publishing a namesake (dependency confusion). uv, Poetry and Pipenv prevent this with a
*source*, which ties a library to one index. A source only selects among pip's indexes: requests go
to pip's URL with pip's credentials, and never to a URL that only the project has.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from importlib import import_module
from typing import Final

from packaging.markers import Marker

from akshi_mesh.authoring.package_index import (
    PipIndex,
    as_url,
    bare_url,
    pip_indexes,
)
from akshi_mesh.errors import UsageError

# What to do with an index that the user trusts, depending on how the project uses it.
AS_SOURCE: Final = "add it to PIP_EXTRA_INDEX_URL"
AS_DEFAULT: Final = "set PIP_INDEX_URL to it"
AS_FOLDER: Final = "add it to PIP_FIND_LINKS"
AS_EXTRA: Final = (
    "add it to PIP_EXTRA_INDEX_URL, and tie each private library to it under [tool.uv.sources] in "
    "a script header or pyproject.toml, because otherwise a namesake on another index can win"
)
_CHECKS_INDEXES: Final = ContextVar("checks_indexes", default=True)


@dataclass(frozen=True, slots=True)
class LibrarySource:
    """The index that a project names for `library`, wherever `marker` holds.

    `library` is a canonical name. `url` has no credentials, and is empty if the project refers to
    an index that it does not define.
    """

    library: str
    url: str
    marker: Marker | None = None

    def among(self, indexes: Sequence[PipIndex]) -> PipIndex | None:
        return next((index for index in indexes if index.is_at(self.url)), None)


def default_index() -> str:
    return str(import_module("pip._internal.models.index").PyPI.simple_url)


def _is_pypi(url: str) -> bool:
    default = default_index()
    former = default.replace(".", ".python.", 1)  # old projects still use this URL
    return bare_url(url) in (default, former)


def _configured() -> list[PipIndex]:
    """Return every location in pip's files and variables, without starting a process."""
    cmdoptions = import_module("pip._internal.cli.cmdoptions")
    parser_class = import_module("pip._internal.cli.parser").ConfigOptionParser
    parser = parser_class(name="install", add_help_option=False)
    parser.add_option_group(cmdoptions.make_option_group(cmdoptions.index_group, parser))
    try:
        options = parser.parse_args([])[0]
    except SystemExit as failure:
        hint = "run `pip config list` to see why"
        raise UsageError("could not read pip's settings", hint=hint) from failure
    locations = (options.index_url, *options.extra_index_urls, *options.find_links)
    return [PipIndex(as_url(location)) for location in locations]


def is_trusted(url: str) -> bool:
    """Return whether `url` is PyPI or an index that the user has chosen."""
    return _is_pypi(url) or any(index.is_at(url) for index in _configured())


@contextmanager
def without_index_check() -> Iterator[None]:
    """Let the block read a project whose indexes pip lacks. The block must not download."""
    token = _CHECKS_INDEXES.set(False)
    try:
        yield
    finally:
        _CHECKS_INDEXES.reset(token)


def refuse_index(url: str, where: str, remedy: str) -> None:
    """Raise UsageError unless the index at `url` is trusted."""
    if _CHECKS_INDEXES.get() and not is_trusted(url):
        raise UsageError(
            f"{where}: a project cannot choose its own package index; if you trust "
            f"{bare_url(url)[:200]!r}, {remedy}"
        )


def named_indexes(
    sources: Iterable[LibrarySource], indexes: Sequence[PipIndex]
) -> dict[str, PipIndex]:
    """Return the only index of each library whose source is one of `indexes`.

    Any other source has no effect. It names PyPI where pip uses a mirror, or the user has disabled
    indexes, or `refuse_unknown_sources` rejects it.
    """
    return {source.library: index for source in sources if (index := source.among(indexes))}


def refuse_unknown_sources(
    sources: Iterable[LibrarySource],
    resolved: Collection[str],
    file: str,
    environment: Mapping[str, str],
) -> None:
    """Raise UsageError if one of the `resolved` libraries names an index that pip lacks.

    This cannot be decided earlier for a library that is not a direct requirement: it may be a
    dependency of one, or only a development tool.
    """
    indexes = pip_indexes(environment)
    for source in sources:
        if source.library not in resolved or source.among(indexes) or _is_pypi(source.url):
            continue
        if not source.url:
            why = f"{file}: the source of {source.library} is not defined"
            raise UsageError(why, hint=f"define that index in {file}, or correct its name")
        refuse_index(source.url, file, AS_SOURCE)
        if "PIP_NO_INDEX" not in environment:  # pip has skipped a folder of wheels
            why = f"{file}: the source of {source.library} does not exist: {source.url[:200]!r}"
            raise UsageError(why, hint="create or mount that folder")
