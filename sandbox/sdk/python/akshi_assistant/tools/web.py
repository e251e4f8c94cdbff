"""The tools for web grants: `read_page` and `research`.

After a task has read private data, any URL could exfiltrate that data, so each `read_page` needs
approval. `research` sends one question to a separate agent instead, which needs a single approval
for any number of pages.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from akshi_assistant.tools.base import Tool
from akshi_assistant.tools.offers import Offers
from akshi_assistant.tools.pages import PageReader, page_tools, sendable
from akshi_assistant.tools.research import research_tool
from akshi_values import Json

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants


def tools(grants: Grants) -> list[Tool]:
    """Return the web tools that the task may use."""
    # With a grant for the whole web, the node itself follows redirects between public hosts.
    reader = PageReader(() if grants.has_web else grants.hosts)
    offered = page_tools(grants, reader)
    if not grants.research:
        return offered
    research = research_tool(grants)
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
