"""Check that a lock which was resolved without the libraries' sources has no namesakes.

Resolving again would change the agent's CID. Instead, each library that has a source is downloaded
from that index alone, and must have a locked hash.
"""

import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from akshi_mesh.authoring.environments.lock import LockedLibrary
from akshi_mesh.authoring.environments.survey import require_access, survey
from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    index_environment,
    pip_indexes,
    restricting,
)
from akshi_mesh.authoring.sources import LibrarySource, named_indexes, refuse_unknown_sources
from akshi_mesh.errors import UsageError

Download = Callable[[str, Path, Mapping[str, str]], object]  # a pin, a folder and pip's settings


class Namesake(UsageError):
    """A locked wheel is not on the index that the project names for it."""

    def __init__(self, lock: Path, library: LockedLibrary) -> None:
        super().__init__(
            f"{lock.name} has a wheel of {library.name} {library.version} that is not on that "
            "library's own index, so it may be a stranger's namesake",
            hint=f"delete {lock}, reload the agent with --approve, and rotate the secrets that it "
            "could use",
        )


def require_origins(
    lock: Path,
    libraries: Iterable[LockedLibrary],
    sources: Sequence[LibrarySource],
    download: Download,
) -> None:
    """Raise Namesake unless each of the `libraries` that has a source is on that index.

    Any other OperatorError means that the answer is unknown.
    """
    tied = {source.library for source in sources}
    locked = {library.name: library for library in libraries if library.name in tied}
    if not locked:
        return
    environment = index_environment()
    refuse_unknown_sources(sources, locked, lock.name, environment)
    named = named_indexes(sources, pip_indexes(environment))
    listings = survey((pair for pair in named.items() if pair[0] in locked), environment)
    require_access(listings)
    for listing in listings:
        library = locked[listing.library]
        if listing.has_failed:
            raise IndexUnreachable(library.name, "")
        if library.version not in listing.versions:
            raise Namesake(lock, library)
        pin = " --hash=sha256:".join([f"{library.name}=={library.version}", *library.hashes])
        with tempfile.TemporaryDirectory() as folder:
            try:
                download(pin, Path(folder), restricting(named))
            except UsageError as failure:
                if "HASHES" in str(failure):
                    raise Namesake(lock, library) from failure
                raise
