"""Load wasmtime advisories from the OSV API or a file. Only the CLI does this, never the node."""

import json
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.cli.command_proxy import proxy_of_node
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import Unreachable, UsageError
from akshi_mesh.http.client import post
from sandbox.advisories.osv import BYTES_MAX, PACKAGE, Advisory, read_advisories, read_json
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.rules.endpoint import Url

OSV_URL: Final = "https://api.osv.dev/v1/query"
FETCH_S: Final = 120.0  # total timeout for all pages
PAGES_MAX: Final = 20  # today, all wasmtime advisories fit on one page

_NONE: Final = "found no advisories for the wasmtime crate"
_OFFLINE: Final = (
    "download the OSV response on another machine and load it: akshi-node advisories refresh FILE"
)


def from_file(path: Path) -> list[Advisory]:
    """Return the advisories in a JSON file. Raises `UsageError` if it is invalid or has none."""
    try:
        with path.open("rb") as file:
            value = read_json(file.read(BYTES_MAX + 1))
        if isinstance(value, dict) and value.get("next_page_token"):
            raise MalformedInput("the file contains only one page of a paginated response")
        if found := read_advisories(value):
            return found
        raise MalformedInput(_NONE)
    except OSError as failure:
        raise UsageError(f"{path}: {(failure.strerror or 'unreadable').lower()}") from failure
    except MalformedInput as wrong:
        hint = "pass a JSON file with an OSV record, a list of records, or an OSV API response"
        raise UsageError(f"{path}: {wrong}", hint=hint) from wrong


def from_api(session: Session, url: str | None) -> list[Advisory]:
    """Fetch the wasmtime advisories from OSV, or from the mirror at `url`.

    Raises:
        UsageError: `url` is not a valid URL.
        Unreachable: the response was missing, incomplete or had no advisories.
    """
    try:
        place = Url.parse(url or OSV_URL)
    except MalformedInput as wrong:
        raise UsageError(f"--url: {wrong}", hint=f"use a URL such as {OSV_URL}") from wrong
    try:
        with proxy_of_node(session, without=_OFFLINE):
            return trio.run(_query, place, url is not None)
    except (RequestFailed, MalformedInput) as failure:
        why = failure.why if isinstance(failure, RequestFailed) else str(failure)
        raise Unreachable(
            f"could not fetch advisories from {place.origin}: {why}",
            hint=f"try again, or {_OFFLINE}",
        ) from failure


async def _query(url: Url, is_private: bool) -> list[Advisory]:
    found: list[Advisory] = []
    query: dict[str, object] = {"package": PACKAGE}  # omit the version so that OSV cannot see it
    headers = [("content-type", "application/json")]
    with trio.move_on_after(FETCH_S):
        for _ in range(PAGES_MAX):
            body = json.dumps(query).encode()
            status, data = await post(
                url, headers, body, is_private=is_private, bytes_max=BYTES_MAX
            )
            if status != 200:
                raise MalformedInput(f"the server returned HTTP status {status}")
            page = read_json(data)
            found += read_advisories(page)
            query["page_token"] = isinstance(page, dict) and page.get("next_page_token")
            if not query["page_token"]:
                if not found:
                    raise MalformedInput(_NONE)
                return found
    raise MalformedInput(
        f"the response did not finish within {FETCH_S:.0f} s and {PAGES_MAX} pages"
    )
