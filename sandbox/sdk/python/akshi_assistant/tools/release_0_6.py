"""The tools and prompts of release 0.6, which an assistant without an edition keeps.

This module is frozen: change it only to correct a wrong result or to close a leak. The tools of
later editions import the parts that they share with it. To improve such a part, give the newer tool
its own version.

The docstrings of the tool functions are sent to the model.
"""

import json
import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Literal
from urllib.parse import quote, unquote, urlsplit

import akshi
from akshi_assistant.files.names import absolute
from akshi_assistant.node import call_node
from akshi_assistant.tools.base import AGENT_TIMEOUT_MS, NotCalled, Result, Tool, tool_of
from akshi_schema import object_schema, problem_in
from akshi_values import Document, Json, Response

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

PART_CHARS = 12_000  # about 3,000 tokens, so that several parts fit into a local model's window
LISTED_MAX = 200  # directory entries per call
_NOTES_MAX = 5  # the reader's warnings that follow one part of a document
# A research agent answers in plain text, and may run another release. Its answer ends with this
# heading and one `- URL` per line, which `_cited_urls` parses.
SOURCES_HEADING = "\n\nSources:\n"
HOSTS_SHOWN_MAX = 12  # in the tool's description
_RESEARCH = (
    "Research a question on the web. Prefer this to read_page. Any website may see the question: "
    "make it short and self-contained, without private details. Cite the sources in your answer."
)
_HTML = ("text/html", "application/xhtml+xml")
# The node answers requests for these hosts itself, and some of them change what it has stored.
_RESERVED_URL = r"\w+://([^/?]*[.@])?akshi\.internal\.?(:\d*)?([/?]|$)"
_BYTE_ORDER_MARKS = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")
_NODE_FUNCTION_OF_KIND = {"remind": "add-reminder", "run": "add-run", "watch": "add-watcher"}


# --- files ----------------------------------------------------------------------------------------


def file_tools(grants: "Grants") -> list[Tool]:
    """Return `list_files` and `read_file`, if the task may read a folder."""
    return [listing_tool(grants), _READ_FILE] if grants.folders else []


def listing_tool(grants: "Grants") -> Tool:
    """Return `list_files`, with the task's folders in its description."""
    description = f"{_LIST_FILES.description} Yours: {', '.join(grants.folders)}"
    return replace(_LIST_FILES, description=description)


def list_files(path: str, after: str = "") -> str:
    """List a folder."""
    entries, cursor = akshi.filesystem.list_files(absolute(path), after=after, limit=LISTED_MAX)
    lines = [
        f"{entry.name}/" if entry.kind == "directory" else f"{entry.name} ({entry.bytes} bytes)"
        for entry in entries
    ]
    if cursor is not None:
        lines.append(f"(There are more. Continue with after={cursor!r}.)")
    return "\n".join(lines) or "(The folder is empty.)"


def read_file(path: str, part: int = 1) -> str:
    """Read a text, PDF or office file."""
    return document_part(absolute(path), part)


_LIST_FILES = tool_of(list_files, title=lambda arguments: f"listed {arguments['path']}")
_READ_FILE = tool_of(read_file, title=lambda arguments: f"read {arguments['path']}")


def document_part(
    file: str | Json,
    part: int,
    read: Callable[..., Document] | None = None,
    cut: Callable[[str, int], str] | None = None,
) -> str:
    """Extract one part of a document's text, with notes on anything that could not be read.

    `file` is a path or a file part. Only as much of the document is parsed as the part needs.
    `read` replaces `akshi.files.text`, and `cut` replaces `text_part`.
    """
    whole = Document([], [], "", "")
    notes: dict[str, None] = {}  # an ordered set
    after: str | None = ""
    chars = 0
    while after is not None and chars <= part * PART_CHARS:
        batch = (read or akshi.files.text)(file, after=after)
        whole.sections.extend(batch.sections)
        notes |= dict.fromkeys(f"(Not read: {note})" for note in batch.notes)
        chars += sum(len(section.text) for section in batch.sections)
        after = batch.next
    text = (cut or text_part)(whole.text, part) or "(It has no text.)"
    return "\n".join([text, *list(notes)[:_NOTES_MAX]])


def text_part(text: str, part: int, part_chars: int = PART_CHARS, *, first_part: int = 1) -> str:
    """Return part number `part` of `text`, and tell the model if another part follows.

    `first_part` is the number of the part with which `text` starts. Raises NotCalled if `part` is
    out of range.
    """
    start = (part - first_part) * part_chars
    if part < first_part or (part > 1 and start >= len(text)):
        raise NotCalled(f"there is no part {part}; the parts start at 1 and end where one says so")
    shown = text[start : start + part_chars]
    if len(text) > start + part_chars:
        return f"{shown}\n(The text continues in part {part + 1}.)"
    return shown if part == 1 else f"{shown}\n(This is the last part.)"


# --- the web --------------------------------------------------------------------------------------


def web_tools(grants: "Grants") -> list[Tool]:
    """Return `read_page` and `research`, if the task may use them."""
    offered = page_tools(grants, _READ_PAGE, PageReader())
    if grants.research:
        offered.append(research_tool(grants, _RESEARCH))
    return offered


def page_tools(grants: "Grants", template: Tool, reader: "PageReader") -> list[Tool]:
    """Return a copy of the tool `template` that reads with `reader`, if the task may read pages."""
    tool = replace(template, call=lambda arguments: reader.tool().call(arguments))
    if grants.has_web:
        return [tool]
    if not grants.hosts:
        return []
    more = ", …" if len(grants.hosts) > HOSTS_SHOWN_MAX else ""
    hosts = ", ".join(grants.hosts[:HOSTS_SHOWN_MAX]) + more
    return [replace(tool, description=f"{tool.description} Only from: {hosts}")]


def research_tool(grants: "Grants", description: str) -> Tool:
    """Return `research`, which sends a question to the task's research agent."""
    schema = object_schema({"question": str}, ["question"])
    call = partial(_research, grants, schema)
    return Tool("research", description, schema, call, title=_research_title)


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


# Deriving a tool from a signature is slow, so a task only does that if its model reads a page.
_READ_PAGE = PageReader().tool()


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


def _research_title(arguments: Json) -> str:
    return f"researched “{arguments['question']}”"


def _research(grants: "Grants", schema: Json, arguments: Json) -> Result:
    """Send the question, and return a function that waits for the answer and records its URLs."""
    if problem := problem_in(arguments, schema, "research"):
        raise NotCalled(problem)
    task_id = akshi.a2a.send(grants.research, " ".join(arguments["question"].split()))

    def result() -> str:
        while (ended := akshi.a2a.wait([task_id], AGENT_TIMEOUT_MS)) is None:
            if not akshi.a2a.is_at_work(task_id):
                akshi.a2a.cancel(task_id)
                return "The research did not start in time."
        if not ended.completed:
            return f"The research failed. Tell the user why: {ended.why}"
        grants.sources.extend(_cited_urls(ended.text))
        return ended.text

    return result


def _cited_urls(answer: str) -> list[str]:
    _, heading, sources = answer.rpartition(SOURCES_HEADING)
    return re.findall(r"^- (\S+)$", sources, re.MULTILINE) if heading else []


# --- schedules ------------------------------------------------------------------------------------


def schedule(
    text: str, when: str, kind: Literal["remind", "run", "watch"] = "remind", timezone: str = ""
) -> str:
    """Later, send `text` (remind), do it and report (run), or report only news (watch).
    when: in 20m | friday 9:00 | 2027-03-01 18:30 | every 2h | cron 0 7 * * *
    """
    body = json.dumps({"text": text, "when": when, "timezone": timezone})
    return str(call_node(_NODE_FUNCTION_OF_KIND[kind], body))


def list_schedules() -> str:
    """Get the time and the schedules."""
    return str(call_node("list-schedules", ""))


def cancel_schedule(id: str) -> str:
    """Cancel a schedule."""
    return str(call_node("cancel-schedule", id))


def _schedule_title(arguments: Json) -> str:
    what = "set a reminder" if arguments.get("kind", "remind") == "remind" else "scheduled a task"
    return f"{what} ({arguments['when']})"


SCHEDULE_TOOLS = (
    tool_of(schedule, title=_schedule_title, is_atomic=True),
    tool_of(list_schedules, title=lambda _: "listed the schedules"),
    tool_of(
        cancel_schedule,
        title=lambda arguments: f"canceled schedule {arguments['id']}",
        is_atomic=True,
    ),
)


# --- the built-in assistant's date and memory -----------------------------------------------------


def date() -> str:
    """Return the system prompt's paragraph about today's date and the time zone."""
    return str(call_node("date", ""))


def facts() -> str:
    """Return the system prompt's paragraph with the facts that are stored for this sender."""
    lines = [f"- {fact}" for fact in call_node("recall", "")] or ["(none yet)"]
    return "\n".join(["Facts that you remember from conversations with this user:", *lines])


def memory_tools() -> list[Tool]:
    """Return `remember` and `forget`."""
    return [
        tool_of(remember, title=lambda _: "remembered a fact", is_atomic=True),
        tool_of(forget, title=lambda _: "forgot a fact", is_atomic=True),
    ]


def remember(fact: str) -> None:
    """Store one short, self-contained fact for later conversations with this user.

    Use it when the user asks you to remember something, or states a lasting preference.
    """
    call_node("remember", fact)


def forget(fact: str) -> None:
    """Delete a remembered fact that is wrong, outdated or unwanted. Pass its exact text."""
    call_node("forget", fact)
