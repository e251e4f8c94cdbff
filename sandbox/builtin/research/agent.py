"""Answers one question from the public web, and lists its sources."""

import time

import akshi
from akshi_assistant.tools.pages import PageReader
from akshi_assistant.tools.research import SOURCES_HEADING

from sandbox.builtin.research import search, settings

TURNS_MAX = 16  # enough for a few searches and ten pages
UNREAD_SOURCES_MAX = 3
INSTRUCTIONS = """\
You answer one question from the public web. Search, read the most relevant pages, and answer \
briefly in the language of the question. Give the URL that supports each claim. Say what you could \
not find, and where sources disagree. Nobody can answer questions from you."""


class Searches:
    """The searches of one task. The docstring of `search` is sent to the model."""

    def __init__(self) -> None:
        self.urls: list[str] = []
        self.failure = ""

    def search(self, query: str) -> str:
        """Search the web. Returns titles, URLs and snippets."""
        try:
            hits = search.search(settings.SEARCH_KIND, settings.SEARCH_URL, query)
        except search.SearchFailed as failure:
            if failure.is_lasting:  # only the owner can fix it, so the model must not hide it
                raise akshi.GiveUp(str(failure)) from failure
            self.failure = str(failure)
            return f"The search failed: {failure}"
        self.urls += [hit.url for hit in hits]
        results = [f"{hit.title}\n{hit.url}\n{hit.snippet}" for hit in hits]
        return "\n\n".join(results) or "No results."


def answer(task: akshi.Task) -> str:
    searches = Searches()
    pages = PageReader()
    # The date is in UTC, because the owner's time zone hints at their location.
    today = time.strftime("%Y-%m-%d", time.gmtime(akshi.task.now() // 1_000))
    researcher = akshi.Assistant(
        f"{INSTRUCTIONS} Today is {today}.",
        tools=[searches.search, pages.tool()] if settings.SEARCH_URL else [pages.tool()],
        model=settings.MODEL,
        max_turns=TURNS_MAX,
    )
    text = str(researcher.run(task.text))
    if searches.failure and not searches.urls:
        text += f"\n\nNo search succeeded: {searches.failure}"
    # The list is built here, so that it has only URLs that were really read or found.
    cited = [url for url in searches.urls if url in text]
    sources = dict.fromkeys([*pages.urls, *cited] or searches.urls[:UNREAD_SOURCES_MAX])
    listed = "\n".join(f"- {url}" for url in sources) or "(none)"
    return f"{text}{SOURCES_HEADING}{listed}"
