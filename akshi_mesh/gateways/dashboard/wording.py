"""Human-readable descriptions of audit events and permissions."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final
from urllib.parse import urlsplit

from akshi_mesh.features.approvals.choices import split_identifier
from akshi_mesh.features.approvals.phrases import money
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from akshi_mesh.gateways.dashboard.host_calls import CAPABILITY_NAMES, act
from akshi_mesh.gateways.dashboard.sentences import SENTENCES, name_of, sentence, server_of
from akshi_mesh.presentation.escape import TRACEBACK
from akshi_mesh.storage.reason_texts import is_missing_model
from sandbox.errors import MalformedInput
from sandbox.rules.budget import INFERENCE
from sandbox.rules.endpoint import METHODS, EndpointRule

# The deployment steps shown as recent activity. The audit page shows all steps.
_DEPLOYED: Final = {
    "deploy-waiting": "is waiting for approval",
    "deploy-running": "is running",
    "deploy-removed": "was removed",
    "deploy-failed": "did not start",
    "deploy-refused": "was refused",
}
# Codes omitted from recent activity, because they are routine or duplicate another record.
_ROUTINE_CODES: Final = frozenset({"invitation-used", "grant-shown", "card", "cancel"})
_PROBLEM_CODES: Final = frozenset({"forked", "database", "workspace-refused"})
# The verbs that start the titles of an assistant's steps. "Read" and "set" need no entry.
_INFINITIVES: Final = {
    **{f"{verb}ed": verb for verb in ("add", "ask", "attach", "cancel", "edit", "list")},
    **{f"{verb}ed": verb for verb in ("remember", "research", "search", "total")},
    **{f"{verb}d": verb for verb in ("move", "pause", "schedule", "use")},
    "forgot": "forget",
    "kept": "keep",
}
_TARGET_NOUNS: Final = {
    "a2a": "agent",
    "filesystem": "folder",
    "inference": "model",
    "journal": "journal",
    "mcp": "tool",
}
_WHOLE_CAPABILITIES: Final = {
    "a2a": "other agents",
    "database": "the agent's database",
    "inference": "models",
    "journal": "the agent's journal",
}
_FIRST_VERB: Final = re.compile(r"\A(\S+: )?(\w+)")  # a subtask's step starts with its agent


def infinitive(title: str) -> str:
    """Reword the title of a step that has not happened, so that it does not claim otherwise."""
    return _FIRST_VERB.sub(
        lambda found: (found[1] or "") + _INFINITIVES.get(found[2], found[2]), title
    )


def read_from(line: AuditLine) -> str:
    """Return the untrusted source that an audited call read from, or an empty string."""
    if line["event"] not in {"allowed", "done"}:
        return ""
    match line["function"]:
        case "http-fetch.fetch":
            return urlsplit(line["detail"].rpartition(" ")[2]).hostname or "the web"
        case "mcp.call-tool":
            return f"the tool {line['detail']}" if line["detail"] else "a tool"
        case "a2a.wait":
            return "other agents"
        case _:
            return ""


def right(text: str) -> str:
    """Describe a peer's permission.

    >>> right("a2a:clerk"), right("a2a:*"), right("journal:notes")
    ('send tasks to clerk', 'send tasks to any agent', 'read and write the journal notes')
    """
    act, _, glob = text.partition(":")
    journal = "any journal" if glob == "*" else f"the journal {glob}"
    match act:
        case "a2a":
            return f"send tasks to {'any agent' if glob == '*' else glob}"
        case "journal":
            return f"read and write {journal}"
        case "reader":
            return f"only read {journal}"
        case "writers":
            return f"pass on anyone's entries of {journal}"
        case "keeper":
            return f"store {journal} for this node, and pass it on"
        case "eraser":
            return f"erase anyone's records in the journal {glob}"
        case "destroyer":
            return f"destroy this node's entries in the journal {glob}, after the undo time"
        case "upstream":
            return f"erase records and remove writers in the journal {glob}"
        case "downstream":
            return f"share {journal} with the machines that it invites"
        case "inference":
            return "use any model" if glob == "*" else f"use the model {glob}"
        case _:
            return text


def capability(text: str) -> str:
    """Return a capability's display name.

    >>> capability("a2a"), capability("mcp:files/read")
    ('other agents', 'the tool files/read')
    """
    name, _, target = text.partition(":")
    if name == "http_fetch":
        return _web_access(target)
    if target and name in _TARGET_NOUNS:
        return f"the {_TARGET_NOUNS[name]}{'s' if '*' in target else ''} {target}"
    if name in _WHOLE_CAPABILITIES:
        return _WHOLE_CAPABILITIES[name]
    if name == "s3":
        return f"the bucket {text}"
    if name == "postgres":
        return f"the PostgreSQL database {target}"
    return f"{CAPABILITY_NAMES.get(name, name).lower()} {target}".rstrip()


def _web_access(target: str) -> str:
    """Describe an entry of the HTTP allowlist.

    >>> _web_access("private GET,POST http://localhost:81")
    'web access to the private address http://localhost:81 for GET and POST requests'
    """
    try:
        rule = EndpointRule.parse(target)
    except MalformedInput:
        return f"web access to {target}" if target else "the web"
    if rule.is_web:
        return "the public web"
    place = ("the private address " if rule.is_private else "") + target.rpartition(" ")[2]
    methods = " and ".join(filter(None, (", ".join(rule.methods[:-1]), rule.methods[-1])))
    requests = "" if rule.methods == METHODS else f" for {methods} requests"
    return f"web access to {place}{requests}{', with redirects' if rule.follows else ''}"


def writer(name: str) -> str:
    """Return the display name of a journal entry's author.

    >>> writer("self"), writer("self/clerk"), writer("bob/clerk")
    ('you', 'clerk', 'bob/clerk')
    """
    return "you" if name == "self" else name.removeprefix("self/")


def reason(why: str) -> str:
    """Summarize why a task failed, keeping only the last line of a traceback.

    >>> reason("approval-denied: approval_denied: not now")
    'the request was denied: not now'
    """
    before, _, trace = why.partition(TRACEBACK)  # `before` names the peer that says it
    last = before + trace.strip().rpartition("\n")[2]
    return without_codes(last)


@dataclass(frozen=True, slots=True)
class ActivityLine:
    """One sentence in the dashboard's list of recent activity.

    It reads "{agent} {did} {rest}: {why}", where `did` is a verb phrase, not an identifier.
    """

    at_ms: int
    agent: str
    did: str
    rest: str = ""
    why: str = ""
    is_bad: bool = False


# Display labels for events on the audit page.
EVENTS: Final = {
    "unknown": "outcome unknown",
    "violation": "jail violation",
    "killed": "stopped",
    "admitted": "may start",
    "asked": "asked you",
    "approved": "you allowed",
    "denied": "you denied",
    "expired": "nobody answered",
    "withdrawn": "withdrawn",
    "consumed": "answer used",
    "reserved": "reserved",
    "spent": "paid",
    "released": "not paid",
    "spend-unknown": "possibly paid",
    "kill-switch": "payments",
    "trust": "permissions",
    "config": "settings",
    "pruned": "log pruned",
    "receipt": "signed by both",
    "uncountersigned": "signed by one",
    "contradicted": "conflicting versions",
}


def describe_admin_record(line: AuditLine, names: Mapping[str, str]) -> str:
    """Describe an administrative audit record, such as trusting a peer, for the audit page."""
    if line["event"] == "admitted":
        # Signed records of every release have the capabilities only at the end of this text.
        return f"and use {line['detail'].rpartition(' may use ')[2] or 'nothing'}"
    if line["event"] not in SENTENCES:
        return line["code"].replace("-", " ")
    rights = ", ".join(map(right, line["facts"].get("rights", "").split()))
    return sentence(line, names) + (f". Permissions: {rights}." if rights else "")


def _deployed(line: AuditLine, names: Mapping[str, str]) -> ActivityLine | None:
    """Describe an audit record about deploying an agent. Return None for an intermediate step."""
    code = line["code"]
    facts = line["facts"]
    if code not in _DEPLOYED:
        return None
    node = facts.get("to") or facts.get("from", "")
    name = name_of(node, names)
    where = f"on {name}" if "to" in facts else f"here; {name} sent it"
    is_bad = code in ("deploy-failed", "deploy-refused")
    why = line["detail"] if is_bad else ""
    return ActivityLine(line["at_ms"], line["agent"], _DEPLOYED[code], where, why, is_bad)


def activity_lines(lines: Sequence[AuditLine], names: Mapping[str, str]) -> list[ActivityLine]:
    """Convert audit records into the dashboard's recent activity list, newest first.

    Consecutive records about the tools of one MCP server are merged into a single entry.
    """
    found = []
    for (_, server, _), same in groupby(reversed(lines), key=_about_tools):
        run = list(same)
        first_use = [line for line in run if line["code"] == "pinned"]
        told = (first_use or run)[:1] if server else run
        found += [one for line in told if (one := activity_line(line, names)) is not None]
    return found


def _about_tools(line: AuditLine) -> tuple[str, str, str]:
    """Return a key for grouping the audit records of one change to an MCP server's tools."""
    is_adding = line["code"] in ("pinned", "reads", "writes")
    return line["agent"], server_of(line), "" if is_adding else line["code"]


def activity_line(line: AuditLine, names: Mapping[str, str]) -> ActivityLine | None:
    """Describe an audit record for the recent activity list, or return None to omit it.

    `names` maps DIDs to node names.
    """
    event = line["event"]
    agent = line["agent"]
    code = line["code"]
    at_ms = line["at_ms"]
    facts = line["facts"]
    detail = line["detail"]
    does = act(line["function"])
    wanted = _wanted(line)
    match event:
        case "asked":
            return ActivityLine(at_ms, agent, "asks", wanted)
        case "approved":
            return ActivityLine(at_ms, agent, "was allowed", wanted)
        case "denied":
            return ActivityLine(at_ms, agent, "was not allowed", wanted, is_bad=True)
        case "expired":
            return ActivityLine(at_ms, agent, "asked", f"{wanted}. Nobody answered.")
        case "refused" if code == "cancelled" or code.startswith("approval-"):
            return None
        case "refused" if is_missing_model(detail):
            why = "this node has no model"
            return ActivityLine(at_ms, agent, "failed", f"to {does}", why, is_bad=True)
        case "refused" | "failed" | "unknown":
            did = {"refused": "was not allowed", "failed": "failed"}.get(event, "was interrupted")
            return ActivityLine(at_ms, agent, did, f"to {does}", without_codes(detail), is_bad=True)
        case "violation" | "killed":
            did = "broke a rule of its jail" if event == "violation" else "was stopped by the node"
            return ActivityLine(at_ms, agent, did, why=detail, is_bad=True)
        case "spent" if facts.get("rail") == INFERENCE:
            return None  # each model call is a payment, and the page shows their total
        case "spent":
            amount = money(facts.get("amount", ""))
            return ActivityLine(at_ms, agent, "paid", f"{amount} to {facts.get('payee', '')}")
        case "agent" if code.startswith("deploy-"):
            return _deployed(line, names)
        case "agent" if code == "approved":
            return None  # recorded when any agent first starts
        case _ if code in _ROUTINE_CODES:
            return None
        case _:
            is_bad = code in _PROBLEM_CODES
            why = detail if is_bad else ""
            return ActivityLine(at_ms, "", sentence(line, names), why=why, is_bad=is_bad)


def _wanted(line: AuditLine) -> str:
    """Describe what an agent asked approval for, given the request's audit record.

    The result is a phrase such as "to use the tool “search” of files".
    """
    function = line["function"]
    detail = line["detail"]
    about = detail.removeprefix(function).strip()
    server, _, tool = about.partition("/")
    if detail.startswith("mcp.call-tool ") and tool:
        return f"to use the tool “{split_identifier(tool)}” of {server}"
    return money(f"to {act(function)}" + (f": {about}" if about else ""))
