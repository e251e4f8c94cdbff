"""Clients for the JSON APIs of SearXNG and Brave Search."""

import html
import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import akshi

RESULTS_MAX = 8  # per search; they stay in every later prompt
SNIPPET_CHARS_MAX = 300
RETRIES = 2
RETRY_MS = 1_100  # Brave's smallest plan allows one query per second
_URL = re.compile(r"https?://\S{1,1000}")
_TAG = re.compile(r"</?[a-z]+>")  # Brave highlights matches with <strong>
_JSON_IS_OFF = (
    "SearXNG does that until its JSON format is enabled. Add json to search.formats in its "
    "settings.yml, and restart it"
)
_LIMITER_IS_ON = (
    "SearXNG's limiter blocks programs. Add this machine's IP address, as SearXNG sees it, to "
    "pass_ip under [botdetection.ip_lists] in its limiter.toml, and restart it"
)
_TOO_FAST = "the API key's plan allows no more searches per second; try again later"
_NO_QUOTA = (
    "the API key's monthly quota or credit is probably used up. Wait until it resets, or raise "
    "it at https://api-dashboard.search.brave.com"
)
_WRONG_KEY = "check the API key, and store it with: akshi-node secrets set brave-search"


class SearchFailed(Exception):
    """A search failed. If `is_lasting`, another query would fail the same way."""

    def __init__(self, why: str, *, is_lasting: bool = False) -> None:
        super().__init__(why)
        self.is_lasting = is_lasting


@dataclass(frozen=True)
class Hit:
    """One search result."""

    url: str
    title: str
    snippet: str


def search(kind: str, url: str, query: str) -> list[Hit]:
    """Return the best results of the search service at `url`.

    Raises:
        SearchFailed: The service is unreachable, or refused the query.
        Fault: The task was cancelled.
    """
    options = "format=json" if kind == "searxng" else f"count={RESULTS_MAX}"
    response = _fetch(url, f"q={quote(query, safe='', errors='replace')}&{options}")
    failed = f"the search service at {url} answered with HTTP {response.status}"
    if kind == "searxng" and response.status == 403:
        raise SearchFailed(f"{failed}; {_JSON_IS_OFF}", is_lasting=True)
    # A limit can be reached in the middle of a task, which can still answer from earlier results.
    if kind == "searxng" and response.status == 429:
        raise SearchFailed(f"{failed}; {_LIMITER_IS_ON}")
    if kind == "brave" and response.status in (402, 429):
        is_too_fast = '"RATE_LIMITED"' in response.text[:2_000]
        raise SearchFailed(f"{failed}; {_TOO_FAST if is_too_fast else _NO_QUOTA}")
    # Brave reports both a wrong key and an unacceptable query with 422.
    has_wrong_key = response.status in (401, 403) or "token" in response.text[:2_000].lower()
    if kind == "brave" and 400 < response.status < 429 and has_wrong_key:
        raise SearchFailed(f"{failed}; {_WRONG_KEY}", is_lasting=True)
    if 300 <= response.status < 400 or response.status == 404:
        raise SearchFailed(f"{failed}; check its URL", is_lasting=True)
    if response.status != 200:
        raise SearchFailed(failed)
    try:
        answer = response.json()
    except ValueError, RecursionError:
        why = f"the search service at {url} did not answer with JSON; check its URL"
        raise SearchFailed(why, is_lasting=True) from None
    return hits_in(kind, answer)


def _fetch(url: str, query: str) -> Any:
    for retries_left in reversed(range(RETRIES + 1)):
        try:
            response = akshi.http.fetch(f"{url}?{query}", headers={"Accept": "application/json"})
        except akshi.Fault as fault:
            if fault.code == "cancelled":
                raise
            why = f"could not use the search service at {url}: {fault.why}"
            raise SearchFailed(why, is_lasting=fault.code not in ("invalid", "unknown")) from fault
        if response.status != 429 or not retries_left:
            break
        akshi.task.wait(RETRY_MS)
    return response


def hits_in(kind: str, answer: Any) -> list[Hit]:
    """Return the usable results in a service's JSON answer.

    Raises:
        SearchFailed: There are none because SearXNG could not reach its search engines.
    """
    table = _member(answer, "web") if kind == "brave" else answer
    results = _member(table, "results")
    hits = []
    for result in results if isinstance(results, list) else ():
        url = _member(result, "url")
        if isinstance(url, str) and _URL.fullmatch(url):
            snippet = _member(result, "description" if kind == "brave" else "content")
            hits.append(Hit(url, _plain(_member(result, "title")), _plain(snippet)))
    if not hits and (down := _member(answer, "unresponsive_engines")):
        raise SearchFailed(f"SearXNG got no answer from its search engines: {_plain(str(down))}")
    return hits[:RESULTS_MAX]


def _member(table: Any, key: str) -> Any:
    return table.get(key) if isinstance(table, dict) else None


def _plain(text: Any) -> str:
    if not isinstance(text, str):
        return ""
    start = text[: 4 * SNIPPET_CHARS_MAX]
    return " ".join(html.unescape(_TAG.sub("", start)).split())[:SNIPPET_CHARS_MAX]
