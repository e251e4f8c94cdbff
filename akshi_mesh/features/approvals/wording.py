"""Describes an approval request for users: a summary sentence, its values, and the risk.

Chats, the terminal, the dashboard and notifications all use this description. Users must see
everything that they approve, so `heading` and `parts` together state every value in the canonical
request. If a request only summarizes a long prompt or a file, the first part says so.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from akshi_mesh.features.approvals.operations import ApprovalInfo, decoded, is_decision
from akshi_mesh.features.approvals.phrases import (
    KINDS,
    WHOLE_CHARS_MAX,
    CallWording,
    Phrase,
    is_research,
    tool_outline,
)
from akshi_mesh.features.approvals.reasons import (
    MAY_REPEAT,
    objection_outline,
    objection_sources,
    objection_warning,
)
from akshi_mesh.presentation.exact import NEWLINE_SIGN, exact, revealed
from akshi_mesh.presentation.human import plural
from sandbox.formats.hints import run_on
from sandbox.hostcall import FUNCTIONS
from sandbox.rules.objections import Objection

PATH_CHARS_MAX: Final = 80  # the longest key path that is repeated before each nested value
ROW_CHARS_MAX: Final = 1_000  # larger requests get only a generic summary in lists
_UNKNOWN: Final = CallWording(("",))
# Explanations of risk fields, by name prefix. The first match wins.
_REASONS: Final = (
    ("mcp.reads", "this tool reads your data"),
    ("mcp.destructive", "this tool may delete or overwrite things"),
    ("mcp.list-tools", "it lists the available tools"),
    ("mcp.", "this tool may change things"),
    ("http_fetch.payment", "it spends money"),
    ("http_fetch.secret", "it uses a secret"),
    ("http_fetch.method.DELETE", "it may delete things"),
    ("http_fetch.headers.", "it sends an unusual header"),
    ("http_fetch.", "it sends data to a web server"),
    ("inference.schedule", "each run of the task counts as your own instruction"),
    ("inference.paid", "it spends money"),
    ("inference.remote", "the prompt leaves this machine"),
    ("spend.charge", "it spends money"),
    ("journal.append", "an entry cannot be removed"),
    ("database.execute", "it changes the agent's database"),
    ("a2a.send", "another agent acts on it"),
    ("filesystem.write-note", "it changes your files"),
    ("filesystem.", "it reads your files"),
)
_ONLY_READS: Final = "this tool only reads, but its server sees what it is asked"
_UNLISTED: Final = "the node rates this kind of call as risky"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wording:
    """An approval request, worded for display.

    Its text is already escaped, by `exact` for the parts. Only values contain newlines.

    Attributes:
        heading: The sentence above `parts`, such as "clerk wants to remember this fact".
        sentence: The sentence without `parts`, for a list. It may quote the start of a value.
        wants: The part of `sentence` after "wants to".
        requester: On whose behalf the agent acts, or empty if that is obvious. `heading` has it.
        parts: Every value in the request that `heading` does not state, with its name.
        reason: Why the action is risky, such as "this tool may change things".
        warning: Why a pending request's task must ask, or empty. It replaces `reason`.
        sources: The task's data sources, which explain `warning`.
        remedy: The command that clears the stored labels behind the warning, or empty.
        restore_warning: Says that a pending request may repeat an action, or is empty.
        is_whole: Whether the sentence alone conveys the entire request.
        button: The label of the answer that approves it, such as "Start watching".
    """

    heading: str
    sentence: str
    wants: str
    requester: str
    parts: tuple[tuple[str, str], ...]
    reason: str
    warning: str
    sources: tuple[str, ...]
    remedy: str
    restore_warning: str
    is_whole: bool
    button: str


def describe_request(info: ApprovalInfo) -> Wording:
    """Return the full human-readable description of a request."""
    function = info["function"]
    kind = KINDS.get(function, _UNKNOWN)
    phrase = _plain(info)
    if info["capability"] == "deploy":  # each line is a name and a value
        lines = (line.partition(": ") for line in info["request"].split("\n"))
        rows = tuple((exact(name), exact(value, lines=True)) for name, _, value in lines)
        return _wording(info, phrase._replace(parts=rows))
    try:
        _, *arguments, checked = json.loads(info["request"])
        types = "sj" if is_decision(info) else FUNCTIONS.get(function, "s" * len(kind.names))
        found = [
            (name, json.loads(value) if letter == "j" else value)
            for name, letter, value in zip(kind.names, types, arguments, strict=True)
        ]
        target = checked["at"]
    except ValueError, TypeError, LookupError, RecursionError:  # truncated, or unknown format
        return _wording(info, phrase._replace(parts=(("", exact(info["request"], lines=True)),)))
    if kind.target and target and target not in _texts(value for _, value in found):
        found.append((kind.target, target))
    if "question" in checked:
        found.append(("in reply to", checked["question"]))
    parts = tuple(
        (exact(name), exact(text, lines=True))
        for argument, value in found
        for name, text in _flat(value, argument)
    )
    phrase = phrase._replace(parts=parts)
    if kind is not _UNKNOWN:
        with suppress(KeyError):  # a peer's request can be malformed
            phrase = kind.phrase(info, parts)
    if omission := omission_of(info):
        phrase = phrase._replace(parts=(("not shown", omission), *_files(info), *phrase.parts))
    is_short = all("\n" not in text and len(text) <= WHOLE_CHARS_MAX for _, text in parts)
    is_whole = function == "journal.append" and info["tier"] != "high" and is_short
    return _wording(info, phrase, is_whole=is_whole)


def omission_of(info: ApprovalInfo) -> str:
    """Say what the request omits of a prompt or of files, and how to read that. May be empty."""
    if not (omitted_bytes := info.get("omitted_bytes")):
        return ""
    if files := info.get("files"):
        omitted = f"the content of {plural(len(files), 'file')}"
        command = f"akshi-node approvals show {info['id']} --file 1 --output PATH"
    else:
        omitted = f"{omitted_bytes:,} bytes of the prompt"
        command = f"akshi-node approvals prompt {info['id']}"
    if info["state"] != "pending":
        return omitted
    where = "" if info["name"] == "self" else f"{run_on(info['name'])} "
    verb = "save one" if files else "read them"
    return revealed(f"{omitted}; to {verb}: {where}{command}")


def _files(info: ApprovalInfo) -> Iterator[tuple[str, str]]:
    """Yield what is known of each file. The node's facts come before the agent's words."""
    for number, file in enumerate(info.get("files", ()), 1):
        yield f"file {number}", f"{file['size_bytes']:,} bytes"
        yield f"file {number}, SHA-256", file["sha256"]
        for fact, value in (("name", file["name"]), ("type", file["media_type"])):
            if value:
                yield f"file {number}, {fact}", exact(value)


def prompt_parts(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and text of every value in a prompt's JSON, escaped for display."""
    return ((exact(name), exact(value, lines=True)) for name, value in _flat(json.loads(text)))


def describe_briefly(info: ApprovalInfo) -> Wording:
    """Describe a request for a list row, omitting the values of a large request.

    A list can have hundreds of rows, and parsing one 32 KB request takes up to 30 ms.
    """
    if len(info["request"]) <= ROW_CHARS_MAX:
        return describe_request(info)
    return _wording(info, _plain(info))


def describe_without_agent_text(info: ApprovalInfo) -> Wording:
    """Describe a request without using any text that the agent chose.

    Only fixed phrases and configured names (agent, node and MCP server) appear, because the name of
    a host, tool, file or source could carry private data.
    """
    wants = KINDS.get(info["function"], _UNKNOWN).outline or f"use {info['capability']}"
    if info["function"] == "mcp.call-tool":
        wants = f"use a tool of {info['target'].partition('/')[0]}"
    words = replace(_wording(info, Phrase(wants, wants, ())), warning="", sources=(), remedy="")
    if objection := info.get("objection"):
        return replace(words, reason=objection_outline(is_private=bool(objection["private"])))
    return words


def _requester(info: ApprovalInfo) -> str:
    """Return on whose behalf the agent acts, or "" if that is simply you or its own node's user."""
    name = info["client"] or info.get("names", {}).get(info["originator"], "an unknown node")
    name = "you" if name == "self" and not info["client"] else name
    if info["claimed_hops"]:
        return f"{name}, according to a peer"
    if info["client"]:
        return name
    if info["chain"]:
        return f"{name}, through other agents"
    is_obvious = name == "you" or info["originator"] == info["node"]
    return info.get("schedule", "" if is_obvious else name)


def _wording(info: ApprovalInfo, phrase: Phrase, *, is_whole: bool = False) -> Wording:
    who = info["agent"] if info["name"] == "self" else f"{info['agent']} on {info['name']}"
    requester = _requester(info)
    behalf = f", for {requester}" if requester else ""
    is_pending = info["state"] == "pending"
    warning, sources, remedy = _warning(info) if is_pending else ("", (), "")
    restore_warning = MAY_REPEAT if is_pending and info["why"] == MAY_REPEAT else ""
    wants = phrase.row.replace("\n", NEWLINE_SIGN)
    return Wording(
        heading=revealed(f"{who} wants to {phrase.heading}{behalf}"),
        sentence=revealed(f"{who} wants to {wants}"),
        wants=revealed(wants),
        requester=revealed(requester),
        parts=phrase.parts,
        reason=_reason(info),
        warning=revealed(warning),
        sources=tuple(map(revealed, sources)),
        remedy=revealed(remedy),
        restore_warning=restore_warning,
        is_whole=is_whole and not warning,
        button=phrase.button or KINDS.get(info["function"], _UNKNOWN).button,
    )


def _warning(info: ApprovalInfo) -> tuple[str, tuple[str, ...], str]:
    """Return a request's warning about untrusted or private data, its sources, and a remedy.

    The remedy is the command that clears the data-flow labels on the agent's stored data, or "" if
    stored data is not involved.
    """
    if not (fields := info.get("objection")):
        return "" if info["why"] == MAY_REPEAT else info["why"], (), ""
    objection = Objection(
        outside=tuple(fields["outside"]),
        private=tuple(fields["private"]),
        is_steered=fields.get("is_steered", False),
        place=fields.get("place", ""),
        stores=tuple(fields.get("stores", ())),
        has_link=fields.get("has_link", False),
    )
    where = "" if info["name"] == "self" else f"{run_on(info['name'])} "
    clear = f"{where}akshi-node agents labels {info['agent']} --clear"
    warning = objection_warning(objection, KINDS.get(info["function"], _UNKNOWN).effect)
    return warning, objection_sources(objection), clear if objection.stores else ""


def _reason(info: ApprovalInfo) -> str:
    """Explain why a call needs approval, based on the fields with the highest risk rating."""
    if info["capability"] == "deploy":
        return "it changes what runs on this node"
    if is_research(info):
        return "the question leaves your devices"
    if effect := KINDS.get(info["function"], _UNKNOWN).effect:
        return effect
    rated = (field.rpartition(": ") for field in info["fields"])
    worst = [name for name, _, rating in rated if rating.startswith(info["tier"])]
    if info["tier"] == "low" or not worst:
        return "this agent's rules require approval for such calls"
    if any(field.startswith("mcp.reads:") for field in info["fields"]) and worst != ["mcp.reads"]:
        return _ONLY_READS
    meanings = (
        next((words for start, words in _REASONS if name.startswith(start)), _UNLISTED)
        for name in worst
    )
    return "; ".join(dict.fromkeys(meanings))


def _plain(info: ApprovalInfo) -> Phrase:
    """Word a request without reading its arguments."""
    if info["capability"] == "deploy":
        wants = f"have your consent to {info['summary']}"
        return Phrase(wants, wants, ())
    if is_decision(info):
        return _plain_decision(info)
    if info["function"] == "mcp.call-tool" and "/" in info["target"]:
        return tool_outline(info)
    about = info["summary"].removeprefix(f"{info['function']} ")
    heading = KINDS.get(info["function"], _UNKNOWN).outline or f"use {info['function']}"
    return Phrase(heading, f"{heading}: {about}", ())


def _plain_decision(info: ApprovalInfo) -> Phrase:
    """Word a decision by its summary alone, which is quick to read however large its data is."""
    summary = ""
    with suppress(ValueError, TypeError, LookupError, RecursionError):  # erased or malformed
        summary = str(json.loads(info["request"])[1])[: 2 * WHOLE_CHARS_MAX]
    return KINDS[info["function"]].phrase(info, (("summary", exact(summary)),))._replace(parts=())


def _texts(values: Iterable[Any]) -> list[str]:
    return [text for value in values for _, text in _flat(value)]


def _flat(value: Any, above: str = "") -> Iterator[tuple[str, str]]:
    """Yield (path, text) for every leaf of `value`. Long paths are abbreviated."""
    if len(above) > PATH_CHARS_MAX and isinstance(value, dict | list) and value:
        yield above, "…"
        above = f"…{above[-PATH_CHARS_MAX // 2 :]}"
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from _flat(inner, f"{above}.{key}" if above else str(key))
    elif isinstance(value, list) and value:
        for number, inner in enumerate(value, 1):
            yield from _flat(inner, f"{above} {number}" if above else str(number))
    else:
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        hidden = decoded(text)
        is_text = hidden and "\N{REPLACEMENT CHARACTER}" not in hidden  # decoding lost nothing
        if not (is_text and above.endswith("body_base64")):  # the usual form of a body
            yield above, text
        if hidden:
            yield f"{above.removesuffix('_base64')}, as text", hidden
