"""Download a package. The server need not be trusted, because packages are signed."""

from contextlib import closing
from typing import Final
from urllib.parse import urljoin

import trio

from akshi_mesh.errors import Unreachable, UsageError
from akshi_mesh.features.agents.packages.format import PACKAGE_BYTES_MAX
from akshi_mesh.http.client import HttpClient, RequestContext
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.rules.endpoint import Url

DOWNLOAD_S: Final = 600.0  # enough for the largest package at 56 KB/s
SILENCE_S: Final = 30.0
REDIRECTS_MAX: Final = 5
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})


async def fetch(address: str) -> bytes:
    """Download the file at `address`.

    Raises:
        UsageError: `address` is not a valid URL.
        Unreachable: the download failed or was incomplete.
    """
    try:
        url = Url.parse(address)
    except MalformedInput as wrong:
        raise UsageError(str(wrong)) from wrong
    try:
        return await _follow(url)
    except (RequestFailed, MalformedInput) as failure:
        why = failure.why if isinstance(failure, RequestFailed) else str(failure)
        raise Unreachable(f"could not download the package from {url.origin}: {why}") from failure


async def _follow(first: Url) -> bytes:
    url = first
    with closing(HttpClient()) as client, trio.move_on_after(DOWNLOAD_S):
        for _ in range(REDIRECTS_MAX + 1):
            # The owner may specify a private address, but a server may not redirect to one.
            is_private = url.origin == first.origin
            async with client.connection(url, is_private=is_private, timeout_s=SILENCE_S) as link:
                answer = await link.ask(
                    "GET",
                    url,
                    context=RequestContext(),
                    bytes_max=PACKAGE_BYTES_MAX,
                    timeout_s=SILENCE_S,
                )
                if answer.status == 200:
                    return await answer.read()
            location = {name.lower(): value for name, value in answer.headers}.get("location")
            if answer.status not in _REDIRECTS or location is None:
                raise MalformedInput(f"the server returned HTTP status {answer.status}")
            before = url
            url = Url.parse(urljoin(str(url), location))
            if before.scheme == "https" and url.scheme != "https":
                raise MalformedInput("the server redirected from https to http")
    raise MalformedInput(f"gave up after {DOWNLOAD_S:.0f} s or {REDIRECTS_MAX} redirects")
