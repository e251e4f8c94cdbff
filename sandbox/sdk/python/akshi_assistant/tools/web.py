"""The tools for web grants: `read_page` and `research`.

After a task has read private data, any URL could exfiltrate that data, so each `read_page` needs
approval. `research` sends one question to a separate agent instead, which needs a single approval
for any number of pages. The docstrings of the tool functions are sent to the model.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import urljoin

import akshi
from akshi_assistant.files.pagination import PART_CHARS, document_part, text_part
from akshi_assistant.tools import release_0_6
from akshi_assistant.tools.base import Tool
from akshi_assistant.tools.offers import Offers
from akshi_assistant.tools.pages import PageReader, checked_url, file_of, page_tools, sendable
from akshi_assistant.tools.research import research_tool
from akshi_values import Document, Json, Response

# isort: split
# These names are unused here, but agents written for earlier releases may import them.
from urllib.parse import urlsplit  # noqa: F401

from akshi_assistant.tools.base import AGENT_TIMEOUT_MS, NotCalled, Result, tool_of  # noqa: F401
from akshi_assistant.tools.pages import HOSTS_SHOWN_MAX  # noqa: F401
from akshi_assistant.tools.research import SOURCES_HEADING  # noqa: F401
from akshi_schema import object_schema, problem_in  # noqa: F401

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

ERROR_CHARS_MAX = 600  # an error page's text is cut here; it usually starts with the cause
REQUESTS_MAX = 4  # per page, for the redirects that the node leaves to the agent
_CONTENT_CHARS_MIN = 1_000  # with less content than this, the model probably needs the menus
# The reader returns a page as Markdown. docs/spec/reader.md specifies these headings, which follow
# the page's main content.
_END_OF_CONTENT = r"\n\n# (Menus and other parts of the page|More links)\b"
_RESEARCH = (
    "Search the web, only for current information that you cannot know. Any website may see the "
    "question, so leave out private details. Cite the sources."
)


def tools(grants: "Grants") -> list[Tool]:
    """Return the web tools that the task may use."""
    if grants.profile.has_legacy_tools:
        return release_0_6.web_tools(grants)
    # With a grant for the whole web, the node itself follows redirects between public hosts.
    reader = LinkedPageReader(() if grants.has_web else grants.hosts)
    offered = page_tools(grants, _READ_PAGE, reader)
    if not grants.research:
        return offered
    research = replace(research_tool(grants, _RESEARCH), starts_first=True)
    if not grants.has_offers:
        return [*offered, research]
    offers = Offers("research")

    def offer_for_page(arguments: Json, reply: int) -> str:
        url = sendable(arguments["url"])
        return "" if reader.has_read(url) else offers.instead_of({"url": url}, reply)

    def offer_for_question(arguments: Json, reply: int) -> str:
        normalized = {"question": " ".join(arguments["question"].split())}
        return offers.instead_of({"agent": grants.research} | normalized, reply, normalized)

    pages = [replace(tool, intercept=offer_for_page) for tool in offered]
    return [*pages, replace(research, intercept=offer_for_question)]


class NoPage(str):
    """A result of `read_page` that reports a redirect or an HTTP error instead of a page's text."""

    __slots__ = ()


class LinkedPageReader(PageReader):
    """Reads web pages with their content first, and with their links.

    `hosts` are the granted URL prefixes. A redirect to one of them is followed with a new request.
    """

    def __init__(self, hosts: Sequence[str] = ()) -> None:
        super().__init__()
        self._hosts = hosts
        self._final_urls: dict[str, str] = {}  # each page's URL after redirects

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


_READ_PAGE = LinkedPageReader().tool()  # the template for `page_tools`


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
