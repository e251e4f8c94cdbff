"""The `read_page` tool: check a URL, fetch the page, and return its text in parts.

The docstring of `read_page` is sent to the model.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urljoin, urlsplit

import akshi
from akshi_assistant.files.pagination import PART_CHARS, document_part, text_part
from akshi_assistant.tools.base import NotCalled, Tool, tool_of
from akshi_values import Document, Json, Response

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

HOSTS_SHOWN_MAX = 12  # in the tool's description
ERROR_CHARS_MAX = 600  # an error page's text is cut here; it usually starts with the cause
REQUESTS_MAX = 4  # per page, for the redirects that the node leaves to the agent
_CONTENT_CHARS_MIN = 1_000  # with less content than this, the model probably needs the menus
# The reader returns a page as Markdown. docs/spec/reader.md specifies these headings, which follow
# the page's main content.
_END_OF_CONTENT = r"\n\n# (Menus and other parts of the page|More links)\b"
_HTML = ("text/html", "application/xhtml+xml")
# The node answers requests for these hosts itself, and some of them change what it has stored.
_RESERVED_URL = r"\w+://([^/?]*[.@])?akshi\.internal\.?(:\d*)?([/?]|$)"
_BYTE_ORDER_MARKS = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")


def page_tools(grants: Grants, reader: PageReader) -> list[Tool]:
    """Return a `read_page` tool that reads with `reader`, if the task may read pages."""
    # Each task has its own reader, but deriving a tool from a signature is slow and would delay the
    # first token. So the definition comes from `_READ_PAGE`, which is built once at import time,
    # and the reader's own tool, which validates the arguments, is only built for a call.
    tool = replace(_READ_PAGE, call=lambda arguments: reader.tool().call(arguments))
    if grants.has_web:
        return [tool]
    if not grants.hosts:
        return []
    more = ", …" if len(grants.hosts) > HOSTS_SHOWN_MAX else ""
    hosts = ", ".join(grants.hosts[:HOSTS_SHOWN_MAX]) + more
    return [replace(tool, description=f"{tool.description} Only from: {hosts}")]


class NoPage(str):
    """A result of `read_page` that reports a redirect or an HTTP error instead of a page's text."""

    __slots__ = ()


class PageReader:
    """Reads web pages for one task, with their content first, and with their links.

    Each page is fetched once, however many parts it has.

    `hosts` are the granted URL prefixes. A redirect to one of them is followed with a new request.
    """

    def __init__(self, hosts: Sequence[str] = ()) -> None:
        self.urls: list[str] = []  # of the pages that were read, after redirects
        self._hosts = hosts
        self._files: dict[str, Json] = {}
        self._final_urls: dict[str, str] = {}  # each page's URL after redirects

    def tool(self) -> Tool:
        """Return the `read_page` tool."""
        return tool_of(self.read_page, title=lambda arguments: f"read {arguments['url']}")

    def read_page(self, url: str, part: int = 1) -> str:
        """Read a web page or an online PDF. Use it whenever you have the URL."""
        url = checked_url(url)
        if url not in self._files:
            response = self._fetch(url)
            if moved := _moved_to(response):
                return NoPage(f"The page has moved to {moved}")
            if not 200 <= response.status < 300:
                return NoPage(_error_of(response))
            self._files[url] = file_of(response)
            self._final_urls[url] = response.url
            self.urls.append(response.url)
        read = partial(_page_text, self._final_urls[url])
        return document_part(self._files[url], part, read, _page_part)

    def has_read(self, url: str) -> bool:
        """Return whether a page is cached, and so needs no request. `url` is from `sendable`."""
        return url in self._files

    def _fetch(self, url: str) -> Response:
        """Fetch a page, following redirects to granted hosts. The result may be a redirect."""
        for _ in range(REQUESTS_MAX):
            # The request has no headers, so that a URL that the user typed needs no approval.
            response = akshi._fetch(url, as_page=True)
            moved = _moved_to(response)
            if moved is None or not self._is_granted(moved):
                break
            url = checked_url(moved)
        return response

    def _is_granted(self, url: str) -> bool:
        # This only spares a request that would be refused: the node checks every URL itself.
        target = url.partition("?")[0] + "/"
        return any(fnmatchcase(target, f"{prefix}/*") for prefix in self._hosts)


_READ_PAGE = PageReader().tool()  # the template for `page_tools`


def _moved_to(response: Response) -> str | None:
    """Return the absolute address to which `response` redirects, or None."""
    if not (300 <= response.status < 400 and "location" in response.headers):
        return None
    try:
        return sendable(urljoin(response.url, response.headers["location"]))
    except ValueError:  # the server sent a malformed URL
        return None


def _page_text(page_url: str, file: Json, *, after: str = "") -> Document:
    """Like `akshi.files.text`, for a file that was downloaded from `page_url`."""
    body = json.dumps(file | {"page_url": page_url, "after": after})
    return Document.read(akshi._fetch(f"{akshi._READER}/part", method="POST", body=body).json())


def _page_part(text: str, part: int) -> str:
    """Like `text_part`, but a long page's first part ends where its menus start."""
    end = re.search(_END_OF_CONTENT, text)
    is_long = len(text) > PART_CHARS
    if end is None or not (is_long and _CONTENT_CHARS_MIN <= end.start() <= PART_CHARS):
        return text_part(text, part)
    if part == 1:
        return f"{text[: end.start()]}\n(The page's menus and more links are in part 2.)"
    return text_part(text[end.start() :].lstrip(), part, first_part=2)


def _error_of(response: Response) -> str:
    """Describe an HTTP error for the model, with the start of the error page."""
    failure = f"Not read: the server answered with HTTP {response.status}."
    text = _page_text(response.url, file_of(response)).text if response.body else ""
    more = "…" if len(text) > ERROR_CHARS_MAX else ""
    return f"{failure} It said:\n{text[:ERROR_CHARS_MAX]}{more}" if text else failure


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
