"""Ask each of pip's indexes which versions of some libraries it has.

pip and uv merge all indexes and skip one that denies access, so neither can tell that a library has
a namesake, or that an expired token has hidden the right one.
"""

import json
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    PipIndex,
    pip_indexes,
    without_urls,
)
from akshi_mesh.errors import CommandFailed
from akshi_mesh.process.installer import follow_installer

_NAMES_SHOWN_MAX: Final = 10  # beside a second mirror of PyPI, every library is on both
_DENIED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
# pip's session has the user's credentials, certificates and proxy. Only file names matter, so one
# pattern reads HTML, JSON and folders. An index that does not answer is not asked again.
_SURVEY: Final = r"""
import json, os, re
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import unquote
from pip._internal.commands import create_command
from pip._internal.models.link import Link
command = create_command("download")
options = command.parse_args(["--no-input", "--no-cache-dir"])[0]
session = command._build_session(options)
urls = os.environ["AKSHI_INDEXES"].split()
silent = set()

def fetch(url):
    link = Link(url)
    if link.is_file and os.path.isdir(link.file_path):
        if not os.path.exists(os.path.join(link.file_path, "index.html")):
            return 200, " ".join(os.listdir(link.file_path))
        url = url.rstrip("/") + "/index.html"
    if not session.is_secure_origin(link):
        return 404, ""
    response = session.get(url, headers={"Accept": "text/html, */*;q=0.1"})
    return response.status_code, unquote(response.text) if response.ok else ""

def ask(question):
    name, number, is_flat = question
    url = urls[number] if is_flat else f"{urls[number].rstrip('/')}/{name}/"
    try:
        status, text = (0, "") if number in silent else fetch(url)
    except Exception:
        silent.add(number)
        status, text = 0, ""
    file = r"-(\d[\w.!+]{0,99}?)(?:-[\w.-]{1,300}\.whl|\.tar\.gz|\.zip)"
    pattern = r"(?i)(?<![\w.-])" + name.replace("-", "[-_.]+") + file
    return status, sorted(set(re.findall(pattern, text)))

with open("questions") as questions, ThreadPoolExecutor(8) as pool, open("answers", "w") as answers:
    json.dump(list(pool.map(ask, json.load(questions))), answers)
"""


@dataclass(frozen=True, slots=True)
class IndexListing:
    """What `index` has of `library`. `status` is the HTTP status, or 0 if there was no answer."""

    library: str
    index: PipIndex
    status: int
    versions: tuple[str, ...]

    @property
    def has_failed(self) -> bool:
        return self.status not in (HTTPStatus.OK, HTTPStatus.NOT_FOUND)


def survey(
    questions: Iterable[tuple[str, PipIndex]],
    environment: Mapping[str, str],
    check_cancelled: Callable[[], object] = lambda: None,
) -> list[IndexListing]:
    """Return a listing for each pair of a canonical name and an index. Raises CommandFailed."""
    pairs = list(questions)
    if not pairs:
        return []
    urls = list({index.url for _, index in pairs})
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        asked = [(library, urls.index(index.url), index.is_flat) for library, index in pairs]
        (folder / "questions").write_text(json.dumps(asked))
        errors = follow_installer(
            "pip",
            [sys.executable, "-I", "-c", _SURVEY],
            folder=folder,
            environment={**environment, "AKSHI_INDEXES": " ".join(urls)},
            check_cancelled=check_cancelled,
        )
        if errors is not None:
            why = f"could not query the package indexes: {without_urls(errors)[-300:]}"
            raise CommandFailed(why, hint="check the settings in `pip config list`")
        answers = json.loads((folder / "answers").read_text())
    return [
        IndexListing(library, index, status, tuple(versions))
        for (library, index), (status, versions) in zip(pairs, answers, strict=True)
    ]


def require_access(listings: Iterable[IndexListing]) -> None:
    """Raise IndexUnreachable if an index has denied access to one of these libraries."""
    if denied := {listing.library for listing in listings if listing.status in _DENIED}:
        raise IndexUnreachable(_some(denied), HTTPStatus.UNAUTHORIZED.phrase)


def index_notes(libraries: Collection[str], environment: Mapping[str, str]) -> list[str]:
    """Return notes on the reasons why `libraries`, which have no source, could be namesakes."""
    indexes = pip_indexes(environment)
    if len(indexes) < 2:
        return []
    try:
        listings = survey(((name, index) for name in libraries for index in indexes), environment)
    except CommandFailed as failure:  # the libraries were resolved, so they can still be installed
        return [f"the libraries were not checked for namesakes: {failure}"]
    failures: dict[tuple[PipIndex, int], list[str]] = {}
    holders: dict[str, list[PipIndex]] = {}
    for listing in listings:
        if listing.has_failed:
            failures.setdefault((listing.index, listing.status), []).append(listing.library)
        elif listing.versions:
            holders.setdefault(listing.library, []).append(listing.index)
    notes = [failure_note(str(index), status, names) for (index, status), names in failures.items()]
    shared = {name: held_by for name, held_by in holders.items() if len(held_by) > 1}
    if shared:
        places = _some({str(index) for held_by in shared.values() for index in held_by})
        notes.append(
            f"{_some(shared)} {'is' if len(shared) == 1 else 'are'} on several package indexes "
            f"({places}), and the newest version wins, whoever published it; tie a private "
            "library to its index under [tool.uv.sources] in a script header or pyproject.toml, "
            "and then delete the agent's lock (for a program: run `agents remove`, delete .venv, "
            "and add it again with --inherit and its capabilities)"
        )
    return notes


def failure_note(index: str, status: int, libraries: Collection[str]) -> str:
    what = f"failed ({status})" if status else "did not answer"
    if status in _DENIED:
        what = f"denied access ({status})"
    return (
        f"the package index {index} {what}, so only the other indexes were searched for "
        f"{_some(libraries)}; check its address and credentials in `pip config list`"
    )


def _some(names: Collection[str]) -> str:
    shown = ", ".join(sorted(names)[:_NAMES_SHOWN_MAX])
    hidden_count = len(names) - _NAMES_SHOWN_MAX
    return f"{shown} and {hidden_count} more" if hidden_count > 0 else shown
