"""The tools for folders and documents agents: list, read, find and send files, and total tables.

A documents agent indexes the user's files, often on another device.
The docstrings of the tool functions are sent to the model.
"""

import inspect
import re
from annotationlib import Format
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated

import akshi
from akshi_assistant.files import lookup, remote, search, tables
from akshi_assistant.files.names import part_of
from akshi_assistant.messages import blob_size_bytes
from akshi_assistant.tools.base import NotCalled, Tool, tool_of
from akshi_assistant.tools.listing import listing_tool
from akshi_schema import object_schema, problem_in
from akshi_values import Json

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

ATTACHED_MAX = 32  # half of the parts that a message may have
ATTACHED_BYTES_MAX = 128 << 20  # the node's limit for one message
_DRAFT_NAME_CHARS_MAX = 60
_FORBIDDEN_ON_WINDOWS = re.compile(r'[\x00-\x1f:*?"<>|]')  # in a file name
# The start of an HTML tag, but not of an email address such as <ann@example.org>.
_TAG = re.compile(r"<(?=[A-Za-z/!?])(?![\w.+-]+@[\w.-]+>)")
_OTHER_FORMAT = re.compile(r"(?i)\.(pdf|docx?|xlsx?|pptx?|od[tsp]|rtf|csv|html?|ics|png|jpe?g)$")


def tools(grants: Grants) -> list[Tool]:
    """Return the file tools that the task's folders and documents agents allow."""
    offered = []
    if grants.folders:
        offered += [listing_tool(grants), _READ_ANY_FILE(grants)]
    if grants.folders or grants.documents:
        offered += [build(grants) for build in _SEARCHING_TOOLS]
    if offered or grants.is_owner:
        offered.append(_SEND_DRAFT)
    return offered


def _read_file(grants: Grants, path: str, part: int = 1) -> str:
    """Read a text, PDF or office file."""
    return lookup.read(grants, path, part)


def _find_files(grants: Grants, query: str) -> str:
    """Search the user's notes and files by keywords, and show what matches."""
    # If the query names a list, stop there. Reading other files or asking an agent would add to the
    # task's data flow label, and ticking off an item of the list would then need approval.
    if grants.has_documents_rules and (note := search.list_named(grants.writable, query)):
        path, text = note
        return (
            f"{lookup.quoted([path, text])}\nThis list has that name, so nothing else was searched."
        )
    # Ask the agents first. After reading the private folders, asking could need approval.
    requests = [remote.Request(address, "find", query) for address in grants.documents]
    found, notes = search.find(grants.folders, query)
    for request in requests:
        answer = request.answer()
        found |= answer.found
        notes += answer.notes
        if answer.found:
            notes.append("A documents agent shows one match per file. Read the file for the rest.")
    lines = [f"{path}\n  {excerpt}".rstrip() for path, excerpt in found.items()]
    return "\n".join([lookup.quoted(lines) if lines else "No file was found.", *notes])


def _send_file(grants: Grants, path: str) -> str:
    """Send the user one of their files, by its name or path."""
    found, file = lookup.locate(grants, path)
    # Hidden files, such as .env and .git/config, often hold credentials.
    if any("/." in found[len(folder) :] for folder in grants.folders if found.startswith(folder)):
        raise NotCalled("hidden files and the files in hidden folders cannot be sent")
    try:
        _attach(part_of(file) if isinstance(file, str) else file)
    except ValueError as unsendable:
        raise NotCalled(str(unsendable)) from None
    return f"The user gets this file with your answer:\n{lookup.quoted([found])}"


def send_draft(name: str, text: str) -> str:
    """Send the user a text that you wrote, as a file."""
    if not text.strip():
        raise NotCalled("text is empty")
    filename = _draft_filename(name.strip())
    # Viewers load images automatically, so an image URL could exfiltrate data. Disable HTML tags
    # and Markdown images, all forms of which start with `![`.
    inert = _TAG.sub("&lt;", text.replace("![", "! ["))
    media_type = "text/plain" if filename.endswith(".txt") else "text/markdown"
    _attach(akshi.files.part(inert.encode(errors="replace"), filename, media_type))
    return f"The user gets it with your answer, as a {filename.rpartition('.')[2]} file."


def _draft_filename(name: str) -> str:
    """Return a safe file name that ends in .txt or .md. Raises NotCalled for another format."""
    if _OTHER_FORMAT.search(name):
        raise NotCalled("a draft can only be a .txt or .md file; use .txt, and tell the user")
    basename = re.split(r"[/\\]", name)[-1]
    stem = re.sub(r"(?i)\.(md|txt)$", "", basename)
    stem = _FORBIDDEN_ON_WINDOWS.sub("_", stem)[:_DRAFT_NAME_CHARS_MAX].strip(". ") or "draft"
    return f"{stem}.txt" if name.lower().endswith(".txt") else f"{stem}.md"


def _total_table(
    grants: Grants,
    path: str,
    column: str,
    *,
    match: str = "",
    period: Annotated[str, "2026, 2026-03, Q4 2026, or 2026-03-02 to 2026-04-15"] = "",
    group_by: str = "",
) -> str:
    """Sum a CSV or Excel column exactly, over the rows with `match`. An empty column lists them."""
    found, file = lookup.locate(grants, path)
    question = tables.Question(column, match, period, group_by)
    return lookup.quoted([found, tables.total(file, question)])


def _attach(file: Json) -> None:
    """Attach a file to the answer, unless the node would then refuse the whole answer."""
    urls = [part.get("url", "") for part in (*akshi._host.runtime.state().attached, file)]
    size_bytes = sum(blob_size_bytes(url) for url in urls if url.startswith("akshi-blob:"))
    if len(urls) > ATTACHED_MAX or size_bytes > ATTACHED_BYTES_MAX:
        raise NotCalled("this answer cannot carry more files; the user must ask again for the rest")
    akshi.task.attach(file)


def _with_grants(
    function: Callable[..., str], verb: str, *, is_trusted: bool = True
) -> Callable[[Grants], Tool]:
    """Like `tool_of`, for a function whose first parameter is the grants of a task.

    The signature is read once, and the result builds the tool for a task. A call's title is `verb`
    and its first argument. `is_trusted` means that `function` marks untrusted text itself.

    Unlike `tool_of`, the tool treats a null argument as omitted, and accepts an integer for a
    string. Its name is the function's name without the leading underscore.
    """
    name = function.__name__.lstrip("_")
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
    parameters = list(signature.parameters.values())[1:]
    required = [parameter.name for parameter in parameters if parameter.default is parameter.empty]
    schema = object_schema({item.name: item.annotation for item in parameters}, required)
    strings = {key for key, kind in schema["properties"].items() if kind.get("type") == "string"}

    def call(grants: Grants, arguments: Json) -> str:
        given = {key: value for key, value in arguments.items() if value is not None}
        # Models write a year or an invoice number as a number.
        for key in strings & given.keys():
            if type(given[key]) is int:  # `isinstance` would also accept a boolean
                given[key] = str(given[key])
        if problem := problem_in(given, schema, name):
            raise NotCalled(problem)
        return function(grants, **given)

    def title(arguments: Json) -> str:
        return f"{verb} {arguments[required[0]]}"

    about = str(function.__doc__)
    return lambda grants: Tool(
        name, about, schema, partial(call, grants), title, is_trusted=is_trusted
    )


_READ_ANY_FILE = _with_grants(_read_file, "read", is_trusted=False)
_SEND_DRAFT = replace(tool_of(send_draft, title=lambda _: "attached a draft"), is_trusted=True)
_SEARCHING_TOOLS = (
    _with_grants(_find_files, "searched files for"),
    _with_grants(_send_file, "attached"),
    _with_grants(_total_table, "totaled"),
)
