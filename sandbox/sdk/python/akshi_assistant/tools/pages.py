"""Check URLs and read web pages, for the `read_page` tool of every edition.

Release 0.6 uses `PageReader` as it is, and `web.py` extends it for later editions. The docstring of
`read_page` is sent to the model.
"""

import re
from dataclasses import replace
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlsplit

import akshi
from akshi_assistant.files.pagination import document_part
from akshi_assistant.tools.base import NotCalled, Tool, tool_of
from akshi_values import Json, Response

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

HOSTS_SHOWN_MAX = 12  # in the tool's description
_HTML = ("text/html", "application/xhtml+xml")
# The node answers requests for these hosts itself, and some of them change what it has stored.
_RESERVED_URL = r"\w+://([^/?]*[.@])?akshi\.internal\.?(:\d*)?([/?]|$)"
_BYTE_ORDER_MARKS = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")


def page_tools(grants: "Grants", template: Tool, reader: "PageReader") -> list[Tool]:
    """Return a copy of the tool `template` that reads with `reader`, if the task may read pages."""
    # Each task has its own reader, but deriving a tool from a signature is slow and would delay the
    # first token. So the definition comes from `template`, which is built once at import time, and
    # the reader's own tool, which validates the arguments, is only built when the model calls it.
    tool = replace(template, call=lambda arguments: reader.tool().call(arguments))
    if grants.has_web:
        return [tool]
    if not grants.hosts:
        return []
    more = ", …" if len(grants.hosts) > HOSTS_SHOWN_MAX else ""
    hosts = ", ".join(grants.hosts[:HOSTS_SHOWN_MAX]) + more
    return [replace(tool, description=f"{tool.description} Only from: {hosts}")]


class PageReader:
    """Reads web pages for one task. Each page is fetched once, however many parts it has."""

    def __init__(self) -> None:
        self._files: dict[str, Json] = {}
        self.urls: list[str] = []  # of the pages that were read, after redirects

    def tool(self) -> Tool:
        """Return the `read_page` tool."""
        return tool_of(self.read_page, title=lambda arguments: f"read {arguments['url']}")

    def read_page(self, url: str, part: int = 1) -> str:
        """Read a web page or an online PDF."""
        url = checked_url(url)
        if url not in self._files:
            # The request has no headers, so that a URL that the user typed needs no approval.
            response = akshi.http.fetch(url)
            if 300 <= response.status < 400 and "location" in response.headers:
                return f"The page has moved to {response.headers['location']}"
            if not 200 <= response.status < 300:
                return f"Not read: the server answered with HTTP {response.status}."
            self._files[url] = file_of(response)
            self.urls.append(response.url)
        return document_part(self._files[url], part)


def checked_url(url: str) -> str:
    """Return the sendable form of a page's URL. Raises NotCalled if the node reserves it."""
    url = sendable(url)
    if re.match(_RESERVED_URL, url, re.IGNORECASE):
        raise NotCalled("this address is reserved for the node, and is not a web page")
    return url


def sendable(url: str) -> str:
    """Convert a URL as people write it to the strict form that the node accepts."""
    url = url.strip().partition("#")[0]
    found = re.fullmatch(r"(\w+://)?([^/?]*)(.*)", url, re.DOTALL)
    assert found is not None, "every group of the pattern may be empty"
    scheme, host, rest = found.groups()
    path, mark, query = re.sub(r"%(?![0-9A-Fa-f]{2})", "%25", rest).partition("?")
    safe = "%/:@!$&'()*+,;="
    return f"{scheme or 'https://'}{host}{quote(path, safe)}{mark}{quote(query, safe + '?[]')}"


def file_of(response: Response) -> Json:
    """Wrap a response in a file part for the jailed document reader."""
    media_type, _, parameters = response.headers.get("content-type", "").lower().partition(";")
    if media_type.strip() not in _HTML:
        name = unquote(urlsplit(response.url).path.rpartition("/")[2])
        return dict(akshi.files.part(response.body, name, media_type.strip()))
    body = response.body
    charset = re.search(r"charset=\"?([\w-]{1,40})", parameters)
    if charset and not body.startswith(_BYTE_ORDER_MARKS):  # the header overrides the page's own
        body = f'<meta charset="{charset[1]}">'.encode() + body
    return dict(akshi.files.part(body, "page.html", "text/html"))
