"""Describe the call in an approval request. To describe a new kind, add an entry to `KINDS`.

A phrase completes "AGENT wants to", and has two forms. The heading ("remember this fact") is shown
above the call's values, so it repeats none of them and has no free text from the agent. The row
("remember “I live in Oslo”") is for lists, which show no values, so it may quote the main value.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from akshi_mesh.features.approvals.choices import joined, split_identifier
from akshi_mesh.features.approvals.operations import ALLOW_ONCE, ApprovalInfo
from akshi_mesh.presentation.exact import SPACE_SIGN, numeric_escape
from sandbox.errors import MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_target import parse_target
from sandbox.formats.schedule_words import describe_rule
from sandbox.rules.approvals import DECISION
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import ObjectUrl, Url
from sandbox.rules.labels import THE_WEB
from sandbox.rules.s3_grants import SCHEME as S3_SCHEME
from sandbox.rules.s3_requests import S3Refusal, scope_of_target
from sandbox.rules.tool_lines import plain_name

Parts = tuple[tuple[str, str], ...]  # (name, value) pairs, escaped by `exact`

METHOD_CHARS_MAX: Final = 16  # a peer's request may have any text as its method
WHOLE_CHARS_MAX: Final = 120  # the longest string that a list row shows in full
RECIPIENTS_MAX: Final = 3  # recipients named in a row
# These requests show a private fact, or stored text that the task's label does not cover yet.
WITH_PRIVATE_VALUES: Final = frozenset(
    {
        "filesystem.edit-note",
        "memory.remember-privately",
        "schedule.cancel-match",
        "schedule.move-match",
    }
)
# An amount that is directly followed by its currency, such as "0.40EUR".
_AMOUNT: Final = re.compile(r"(?<![\w.])(\d{1,15}(?:\.\d{1,6})?)([A-Z]{3,8})\b")
# A tool name that starts with one of these verbs can be used directly in the sentence.
_VERBS: Final = (
    "add append book cancel copy create delete download edit fetch find forward get invite list "
    "move open post publish read remove rename run save schedule search send set share update "
    "upload write"
)
_RECIPIENTS: Final = frozenset(
    {"attendees", "bcc", "cc", "channel", "participants", "recipient", "recipients", "to"}
)
_S3_VERBS: Final = {"GET": "read from", "PUT": "write to", "DELETE": "delete from"}
_EVERY_RUN: Final = "each run follows this text as if you wrote it, and websites may see it"


class Phrase(NamedTuple):
    """A call in words. `parts` has every value that `heading` does not state.

    `button` labels the answer that approves the call, if `CallWording.button` is too general.
    """

    heading: str
    row: str
    parts: Parts
    button: str = ""


class CallWording(NamedTuple):
    """How to describe the calls of one host function.

    Attributes:
        names: The labels of its arguments. One that is named `when` is put into words. An
            argument with an empty label is a JSON object whose keys label its values.
        outline: A phrase that reveals no argument, for notifications.
        build: A function that builds the whole phrase, for calls that `wants` cannot describe.
        wants: The heading, if it is not `outline`. `{fact}` stands for the argument of that name:
            the heading says "this fact", and a row quotes it.
        effect: Why the owner should care, if the risk fields and the label do not say it.
        target: The label of what the node resolved the arguments to. Empty leaves that out, which
            is only right if the owner configured it, as with the directory behind a folder's name.
        button: The label of the answer that approves the call. It has no text from the agent.
    """

    names: tuple[str, ...]
    outline: str = ""
    build: Callable[[ApprovalInfo, Parts], Phrase] | None = None
    wants: str = ""
    effect: str = ""
    target: str = "target"
    button: str = ALLOW_ONCE

    def phrase(self, info: ApprovalInfo, parts: Parts) -> Phrase:
        """Describe a call. Raises KeyError if it lacks a value that the phrase needs."""
        if self.build is not None:
            return self.build(info, parts)
        parts = tuple(
            (name, describe_rule(text) if name == "when" else text) for name, text in parts
        )
        template = self.wants or self.outline
        heading = template.format_map({name: f"this {name}" for name in self.names})
        row = template.format_map({name: quoted(text) for name, text in parts})
        return Phrase(heading, row, parts)


def quoted(text: str, chars_max: int = WHOLE_CHARS_MAX) -> str:
    """Quote the start of an agent's text, which cannot close the quotation itself."""
    return f"“{truncate(text, chars_max).replace('”', numeric_escape('”'))}”"


def _decide(_info: ApprovalInfo, parts: Parts) -> Phrase:
    """Word a decision. The agent's text comes last, so nothing after it seems to be the node's."""
    heading = "get your decision on its own text, which the node has not checked"
    row = f"get your decision on its unchecked text {quoted(dict(parts[:1])['summary'])}"
    return Phrase(heading, row, tuple(part for part in parts if part != ("data", "null")))


def money(text: str) -> str:
    """Insert a space between each amount in `text` and its currency, as in `0.40 EUR`."""
    return _AMOUNT.sub(r"\1 \2", text)


def is_research(info: ApprovalInfo) -> bool:
    """Return whether the call sends a question to an agent that searches the web."""
    objection = info.get("objection")
    is_to_web = objection is not None and objection.get("place") == THE_WEB
    return is_to_web and info["function"] == "a2a.send"


def _display_name(text: str) -> str:
    """Return a name for a sentence, in quotes if it could be read as more of the sentence."""
    return quoted(text, len(text)) if " " in text else text


def _without(parts: Parts, *stated: tuple[str, str]) -> Parts:
    """Drop the values that the phrase already states. A value that differs is kept."""
    return tuple(part for part in parts if part not in stated)


def _fetch(info: ApprovalInfo, parts: Parts) -> Phrase:
    values = dict(parts)
    if info["target"].startswith(S3_SCHEME):
        with suppress(MalformedInput, S3Refusal):
            return _use_bucket(info, parts)
    method = values.get("method", "GET")
    row = _request_row(method, info["target"])
    with suppress(MalformedInput):  # if the URL is invalid, the target stays visible
        parts = _without(parts, ("target", str(Url.parse(values["url"]))))
    if method != "GET":
        return Phrase("send this request to a web server", row, parts)
    if values.get("as_page") == "true":
        row = f"read the page {_address(info['target'])}"
    parts = _without(parts, ("method", "GET"), ("as_page", "true"))
    return Phrase("open this web page", row, parts, "Open the page")


def _request_row(method: str, url: str) -> str:
    """Word an HTTP request for a list, in which several may go to the same host."""
    return f"send a {_display_name(truncate(method, METHOD_CHARS_MAX))} request to {_address(url)}"


def _address(url: str) -> str:
    """Return the whole host of `url`, and the start of its path.

    The query is left out, because it may be sensitive and notifications use this text.
    """
    host, slash, path = url.partition("?")[0].partition("//")[2].partition("/")
    return _display_name(host + (slash + truncate(path, WHOLE_CHARS_MAX) if path else ""))


def _use_bucket(info: ApprovalInfo, parts: Parts) -> Phrase:
    """Word a request to S3 by its effect. A batch delete is a POST, and an abort is a DELETE."""
    values = dict(parts)
    target = info["target"]
    scope = scope_of_target(target, ObjectUrl.parse(values["url"]), values.get("method", "GET"))
    verb, _, bucket = scope.partition(" ")
    wants = f"{_S3_VERBS[verb]} the bucket {_display_name(bucket.removeprefix(S3_SCHEME))}"
    key = target.removeprefix(bucket).removeprefix("/")
    row = f"{wants}{', under' if key.endswith('/') else ':'} {quoted(key)}" if key else wants
    if "batch.keys not listed" in values:
        return Phrase(f"{wants}, with more keys than can be listed here", row, parts)
    return Phrase(wants, row, parts)


def _send(info: ApprovalInfo, parts: Parts) -> Phrase:
    requested = dict(parts)["agent"]
    node, slash, agent = info["target"].partition("/")
    is_to_named_agent = slash == "/"  # otherwise the message answers a question
    # Only the target decides where the message goes, so the phrase names the target.
    if is_to_named_agent and requested.endswith(f"/{agent}"):
        parts = _without(parts, ("agent", requested), ("target", info["target"]))
    text_name = "question" if is_research(info) else "message"
    parts = tuple(
        (text_name if name == "message 1.text" else _part_name(name), text) for name, text in parts
    )
    if is_research(info):
        row = f"research {quoted(dict(parts)[text_name])} on the web"
        return Phrase("research this question on the web", row, parts, "Search the web")
    recipient = "an agent that asked it a question"
    if is_to_named_agent:
        address = f"{info.get('names', {}).get(node, node)}/{agent}"
        if info["name"] == "self":
            address = address.removeprefix("self/")
        recipient = f"the agent {_display_name(address)}"
    return Phrase(f"send this message to {recipient}", f"send a message to {recipient}", parts)


def _part_name(path: str) -> str:
    """Turn a label such as "message 2.text" into "part 2, text"."""
    return re.sub(r"^message (\d+)\.", r"part \1, ", path)


def _use_tool(info: ApprovalInfo, parts: Parts) -> Phrase:
    """Describe a tool call, such as "use the tool X of SERVER".

    If untrusted or private data caused the request and the tool's name starts with a known verb,
    the phrase names the action instead, and a row also its recipients.
    """
    server = dict(parts)["server"]
    tool = dict(parts)["tool"]
    stated = [("server", server), ("tool", tool), ("target", f"{server}/{tool}")]
    parts = tuple(
        # Without the prefix, a space at the start of the name would not show.
        (re.sub("^ ", SPACE_SIGN, name.removeprefix("arguments.")), text)
        for name, text in _without(parts, *stated)
    )
    verb, *nouns = split_identifier(tool).split(" ")
    # A request has an `objection` if untrusted or private data caused it.
    if not info.get("objection") or verb not in _VERBS.split():
        wants = f"use the tool {_display_name(tool)} of {_display_name(server)}"
        return Phrase(wants, wants, parts)
    return _tool_action(verb, nouns, server, parts)


def _tool_action(verb: str, nouns: list[str], server: str, parts: Parts) -> Phrase:
    """Describe a tool call as an action, such as "send an email to ann, using mail"."""
    # The items of a list are named "to 1", "to 2" and so on.
    short_values = [
        (plain_name(name.partition(" ")[0]), text)
        for name, text in parts
        if 0 < len(text) <= WHOLE_CHARS_MAX
    ]
    values = dict(short_values)
    file_name = values.get("path", "").rpartition("/")[2]
    url_without_query = values.get("url", "").partition("?")[0]
    subject = file_name or url_without_query
    action = _action(verb, nouns, is_definite=bool(subject))
    row = " ".join(filter(None, (action, _display_name(subject), _recipients(verb, short_values))))
    using = f", using {_display_name(server)}"
    return Phrase(action + using, row + using, parts)


def _action(verb: str, nouns: list[str], *, is_definite: bool) -> str:
    """Join a tool name's words, adding an article before a single singular noun."""
    if len(nouns) != 1 or not nouns[0].isalpha() or nouns[0].endswith("s"):
        return " ".join((verb, *nouns))
    indefinite = "an" if nouns[0][0] in "aeio" else "a"  # "u" is left out, as in "a user"
    return f"{verb} {'the' if is_definite else indefinite} {nouns[0]}"


def _recipients(verb: str, values: list[tuple[str, str]]) -> str:
    """Name a tool call's recipients, as in "to ann and bob", or return "" if it has none."""
    names = [
        _display_name(text)
        for name, text in values
        if name in _RECIPIENTS and text not in ("null", "[]")
    ]
    if not names:
        return ""
    if len(names) > RECIPIENTS_MAX:
        names = [*names[:RECIPIENTS_MAX], f"{len(names) - RECIPIENTS_MAX} more"]
    return f"{'to' if verb in ('forward', 'post', 'send') else 'for'} {joined(names)}"


def tool_outline(info: ApprovalInfo) -> Phrase:
    """Describe a tool call from its target alone."""
    server, _, tool = info["target"].partition("/")
    return _use_tool(info, (("server", server), ("tool", tool)))


def _append_to_journal(_: ApprovalInfo, parts: Parts) -> Phrase:
    values = dict(parts)
    tag = f" with the tag {quoted(values['tag'])}" if values["tag"] else ""
    row = f"write {quoted(values['text'])}{tag} into its journal"
    return Phrase("write this into its journal", row, _without(parts, ("tag", "")))


def _edit_note(_: ApprovalInfo, parts: Parts) -> Phrase:
    values = dict(parts)
    note = quoted(values["note"])
    if values["after"]:
        return Phrase("change this note", f"change {note}", parts)
    parts = (("note", values["note"]), ("remove", values["before"]))
    return Phrase("remove this from a note", f"remove text from {note}", parts)


def _change_schedule(_: ApprovalInfo, parts: Parts) -> Phrase:
    """Name the schedule that matched. The words that found it go nowhere, so they are left out."""
    values = dict(parts)
    verb = "move" if "when" in values else "cancel"
    if not (found := parse_target(values.get("schedule", ""))):
        return Phrase(f"{verb} a schedule", f"{verb} a schedule", parts)
    noun, text = found
    when = (("new time", describe_rule(values["when"])),) if "when" in values else ()
    row = f"{verb} the {noun} {quoted(text)}"
    return Phrase(f"{verb} this {noun}", row, ((noun, text), *when), f"{verb.title()} the {noun}")


def _pay(info: ApprovalInfo, parts: Parts) -> Phrase:
    values = dict(parts)
    price = money(info["price"])
    with suppress(MalformedInput, LookupError, ValueError):  # a peer's request can be malformed
        amount = Money(int(values["amount_micros"]), values["currency"])
        merged = [("amount_micros", str(amount.micro)), ("currency", amount.currency)]
        parts = (("amount", money(str(amount))), *_without(parts, *merged))
    wants = f"pay {price} to {_display_name(info['payee'])}"
    return Phrase(wants, wants, _without(parts, ("amount", price), ("payee", info["payee"])))


def _prompt(info: ApprovalInfo, parts: Parts) -> Phrase:
    wants = f"ask the model {_display_name(info['target'])}"
    return Phrase(wants, wants, _without(parts, ("target", info["target"])))


KINDS: Final[Mapping[str, CallWording]] = {
    "http-fetch.fetch": CallWording(("",), "send a request to a web server", _fetch),
    "inference.prompt": CallWording(("",), "ask a model", _prompt),
    "spend.charge": CallWording(("",), "make a payment", _pay),
    "mcp.list-tools": CallWording(("server",), "list a server's tools"),
    "mcp.call-tool": CallWording(("server", "tool", "arguments"), "use a tool", _use_tool),
    "a2a.send": CallWording(("agent", "message"), "send a message to another agent", _send),
    "a2a.wait": CallWording(("tasks", "limit"), "wait for other agents"),
    "a2a.cancel": CallWording(("task",), "cancel another agent's task"),
    "journal.append": CallWording(("tag", "text"), "write into its journal", _append_to_journal),
    "journal.read": CallWording(("cursor", "limit"), "read its journal"),
    "journal.search": CallWording(("words", "limit"), "search its journal"),
    "journal.append-to": CallWording(
        ("journal", "tag", "text"), "write into a journal", wants="write into {journal}"
    ),
    "journal.append-files": CallWording(
        ("journal", "tag", "text", "files"), "write into a journal", wants="write into {journal}"
    ),
    "journal.update-records": CallWording(
        ("journal", "changes"), "change records", wants="change records in {journal}"
    ),
    "journal.read-records": CallWording(("journal",), "read records"),
    "journal.open-file": CallWording(("journal",), "open a file in a journal"),
    "journal.read-from": CallWording(("journal",), "read a journal"),
    "journal.find-in": CallWording(("journal",), "search a journal"),
    "database.query": CallWording(("statement", "values"), "read its database"),
    "database.execute": CallWording(("statement", "values"), "change its database"),
    "postgres.use": CallWording(
        ("database",),
        "send SQL to a PostgreSQL database",
        wants="send SQL to {database}",
        effect="any statement may change the database",
        target="",
    ),
    "filesystem.read-file": CallWording(("file",), "read a file", wants="read {file}"),
    "filesystem.read-piece": CallWording(
        ("file", "offset", "length"), "read part of a file", wants="read part of {file}"
    ),
    "filesystem.list-files": CallWording(("folder", "after", "limit"), "list a folder"),
    "filesystem.append-note": CallWording(
        ("note", "text"),
        "add to a note",
        wants="add to {note}",
        target="",
        button="Add to the note",
    ),
    "filesystem.edit-note": CallWording(
        ("note", "before", "after"),
        "change a note",
        _edit_note,
        target="",
        button="Change the note",
    ),
    "filesystem.keep-file": CallWording(
        ("save as", "attachment"),
        "save an attachment",
        wants="save {attachment}",
        target="",
        button="Save the file",
    ),
    DECISION: CallWording(
        ("summary", "data"),
        "get your decision",
        _decide,
        effect="approving permits no call; your note goes to the agent, which may pass it on",
        target="",
        button="Approve",
    ),
    "memory.remember": CallWording(
        ("fact",),
        "remember a fact",
        wants="remember {fact}",
        effect="it would keep this for later conversations",
        button="Remember",
    ),
    "memory.remember-privately": CallWording(
        ("fact",),
        "remember a private fact",
        wants="remember {fact} privately",
        button="Remember privately",
    ),
    "memory.forget": CallWording(
        ("fact",), "forget a fact", wants="forget {fact}", button="Forget the fact"
    ),
    "schedule.add-reminder": CallWording(
        ("when", "reminder"), "set a reminder", button="Set the reminder"
    ),
    "schedule.add-run": CallWording(
        ("when", "task"), "schedule a task", effect=_EVERY_RUN, button="Schedule the task"
    ),
    "schedule.add-watcher": CallWording(
        ("when", "task"),
        "watch for something, and tell you if there is news",
        effect=_EVERY_RUN,
        button="Start watching",
    ),
    "schedule.cancel-match": CallWording(
        ("searched for",), "cancel a schedule", _change_schedule, target="schedule"
    ),
    "schedule.move-match": CallWording(
        ("searched for", "when"),
        "move a schedule to a new time",
        _change_schedule,
        target="schedule",
    ),
    "schedule.set-time-zone": CallWording(
        ("zone",), "change your time zone", button="Change the time zone"
    ),
    "schedule.cancel-schedule": CallWording(
        ("schedule",), "cancel a schedule", wants="cancel {schedule}", button="Cancel the schedule"
    ),
}
