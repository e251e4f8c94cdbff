"""Recognize Akshi's own distributions among a project's requirements.

Projects list them for the SDK, which every agent already has. We own no name on a package index,
so installing one by name would run a stranger's code.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

import tomli
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name, parse_sdist_filename, parse_wheel_filename

from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file
from sandbox.runtimes.python.source import SOURCE_BYTES_MAX

OWN_NAMES: Final = frozenset({"akshi-mesh", "akshi-mesh-client", "akshi-node"})


def is_ours(name: str) -> bool:
    return canonicalize_name(name) in OWN_NAMES


def name_at(location: str, folder: Path) -> str:
    """Guess the name of the distribution at a URL or path in the requirements.txt of `folder`."""
    with suppress(ValueError, RecursionError):
        if (requirement := Requirement(location)).url:
            return requirement.name
    try:
        url = urlsplit(location.partition(";")[0].strip())
    except ValueError:
        return ""
    options = dict(parse_qsl(url.fragment))
    if "egg" in options:
        return options["egg"].partition("[")[0]
    path = unquote(url.path.partition("[")[0])
    if url.scheme.startswith("git+"):
        path = path.partition("@")[0]  # without the revision
    if url.scheme in ("", "file", "git+file"):
        project = folder / path / options.get("subdirectory", "") / "pyproject.toml"
        with suppress(InvalidAgent, OSError, ValueError, LookupError, TypeError, RecursionError):
            text = read_file(project, bytes_max=SOURCE_BYTES_MAX).decode()
            return str(tomli.loads(text)["project"]["name"])
    for parse in (parse_wheel_filename, parse_sdist_filename):
        with suppress(ValueError):
            return parse(Path(path).name)[0]
    if url.netloc:
        path = path.partition("/archive/")[0]  # a forge's download of a repository
    return Path(path).name.removesuffix(".git")
