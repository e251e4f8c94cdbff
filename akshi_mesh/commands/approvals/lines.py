"""Formats approval requests for a terminal, so that untrusted text cannot spoof the node's output.

    id        apr-3f0c9a1e5b7d2468 on server
    asks    | assistant on server wants to use the tool write_file of files
    with    | path: /home/ada/notes.txt
    with    | content:
    with    |   > buy milk
    with    |   > buy eggs
    reason  | high risk: this tool may change things

Text from an agent or peer always follows a bar, and each line of a long value has an extra marker.
Lines are wrapped here, because a line wrapped by the terminal would have no bar. Nothing is
truncated, since the user must see everything that they approve.
"""

import json
import time
from collections.abc import Iterator, Sequence

from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
from akshi_mesh.features.approvals.wording import (
    Wording,
    describe_briefly,
    describe_request,
    prompt_parts,
)
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import COLUMNS_MIN, cut, escape_text
from akshi_mesh.presentation.exact import revealed


def brief(info: ApprovalInfo, width: int) -> Iterator[str]:
    """Yield the lines that show an approval request in a list: its state and a short summary."""
    words = describe_briefly(info)
    where = "" if info["name"] == "self" else f" on {info['name']}"
    risk = f"{info['tier']} risk"
    yield escape_text("  ".join((info["id"] + where, info["capability"], risk, _state(info))))
    if words.requester and operations.is_decision(info):  # a summary can claim any customer
        yield from _prose("for", words.requester, width)
    yield from _prose("asks", words.sentence, width)
    yield from _warning_lines(words, width)
    yield from _answered(info, width)


def request_lines(info: ApprovalInfo, width: int) -> Iterator[str]:
    """Yield the lines that show an approval request's summary, values and reason."""
    words = describe_request(info)
    yield _trusted_line("id", f"{info['id']} on {info['name']}")
    yield from _prose("asks", words.heading, width)
    for name, value in words.parts:
        yield from _value_lines(name or "request", value, width)
    if info["is_cut"] and not info["request"]:
        yield _trusted_line("", "the content of this request was erased")
    elif info["is_cut"]:
        yield _trusted_line("", "the request is too long to be shown, so it can only be denied")
    if (info["price"] or info["payee"]) and not words.wants.startswith("pay "):
        yield from _untrusted_lines("price", f"{info['price']} to {info['payee']}", width)
    if info["secrets"]:
        yield from _untrusted_lines("secrets", ", ".join(info["secrets"]), width)
    yield from _warning_lines(words, width)
    if words.remedy:
        yield from _prose("to clear", words.remedy, width)
    if not words.warning:
        yield from _prose("reason", f"{info['tier']} risk: {words.reason}", width)
    if info["quorum"] > 1:
        yield _trusted_line("needs", f"{info['quorum']} approvals")
    yield _trusted_line("state", _state(info))
    yield from _answered(info, width)


def _warning_lines(words: Wording, width: int) -> Iterator[str]:
    for warning in filter(None, (words.restore_warning, words.warning)):
        yield from _prose("warning", warning, width)
    for clause in words.sources:
        yield from _prose("sources", clause, width)


def prompt_lines(text: str, width: int) -> Iterator[str]:
    """Yield the lines that show the whole JSON `text` of a prompt."""
    for name, value in prompt_parts(text):
        yield from _untrusted_lines("part", f"{name}:", width)
        yield from _quoted_lines("", value, width)


def rule_lines(rules: Sequence[AlwaysRule], width: int) -> Iterator[str]:
    """Yield terminal lines that describe each "always allow" rule and its risk.

    If there are several rules, they are numbered so that the user can pick one.
    """
    for number, rule in enumerate(rules, 1):
        if not rule.lines:
            yield revealed(f"new rule in {rule.file}: {rule.after}")
            yield revealed(f"{rule.agent} will no longer need approval for {rule.scope!r}")
            continue
        yield from _prose(f"choice {number}" if len(rules) > 1 else "always", rule.title, width)
        if rule.free:
            yield from _prose("", f"Any value is allowed for: {', '.join(rule.free)}.", width)
        yield from _prose("", rule.gives_up, width)
        yield from _prose("", f"new rule in {rule.file}: {rule.scope}", width)


def choice_prompt(rules: Sequence[AlwaysRule]) -> str:
    """Return the prompt that asks the user to accept one of the "always allow" `rules`."""
    return "write it? [y/N] " if len(rules) == 1 else f"write which? [1 to {len(rules)}, or none] "


def chosen(rules: Sequence[AlwaysRule], typed: str) -> AlwaysRule | None:
    """Return the "always allow" rule that the user's input `typed` selects, or None.

    The input is a rule's number. "yes" selects the first rule, provided that it is the only rule or
    is limited to one destination.
    """
    answers = {str(number): rule for number, rule in enumerate(rules, 1)}
    if len(rules) == 1 or rules[0].kind == "destination":
        answers |= dict.fromkeys(("y", "yes"), rules[0])
    return answers.get(typed.strip().lower())


def _value_lines(name: str, value: str, width: int) -> Iterator[str]:
    """Yield the display lines for one named value in an approval request.

    A long or multiline value is quoted below its name, so that it cannot imitate another field.
    """
    if "\n" not in value and len(beside := _prose("with", f"{name}: {value}", width)) == 1:
        yield from beside
        return
    yield from _untrusted_lines("with", f"{name}:", width)
    yield from _quoted_lines("with", value, width)


def _quoted_lines(label: str, value: str, width: int) -> Iterator[str]:
    """Yield `value` with a marker before each of its lines, but not where a line was wrapped."""
    for line in value.split("\n"):
        first, *more = _prose(label, line, width, indent="  > ")
        yield first
        yield from (wrapped.replace(">", " ", 1) for wrapped in more)  # continuation lines


def page(info: ApprovalInfo, width: int) -> Iterator[str]:
    """Yield the lines of an approval request's full view, including origin, hashes and votes."""
    yield from request_lines(info, width)
    yield from _untrusted_lines("agent", f"{info['agent']}, {info['agent_did']}", width)
    yield from _untrusted_lines("does", f"{info['function']} ({info['capability']})", width)
    yield from _untrusted_lines("target", info["target"] or info["summary"], width)
    yield _trusted_line("risk", f"{info['tier']}, score {info['score']}")
    for field in info["fields"]:
        yield from _untrusted_lines("risk", field, width)
    yield from _untrusted_lines("origin", info["originator"], width)
    for number, hop in enumerate(info["chain"]):
        label = "claimed" if number < info["claimed_hops"] else "through"
        yield from _untrusted_lines(label, hop, width)
    if not operations.is_decision(info):  # it outlasts changes of the code
        yield from _untrusted_lines("module", info["module_cid"], width)
    yield _trusted_line("task", f"{info['task_id']}, call {info['number']}")
    yield _trusted_line(
        "request", f"{info['request_bytes']} bytes, sha256 {info['request_sha256']}"
    )
    is_list = info["capability"] == "deploy"  # written by this node, one item per line
    for line in info["request"].split("\n") if is_list else [info["request"]]:
        yield from _untrusted_lines("request", line, width)
    for text in filter(None, map(operations.decoded, _texts(info["request"]))):
        yield from _untrusted_lines("decoded", escape_text(text), width)
    if info["body_sha256"]:
        yield _trusted_line("body", f"sha256 {info['body_sha256']}")
    yield _trusted_line("hash", f"{info['hash']} (what an answer binds to)")
    for vote in info["votes"]:
        note = f": {vote['note']}" if vote["note"] else ""
        yield from _untrusted_lines("vote", f"{vote['decision']} by {vote['name']}{note}", width)
    if info["why"] and info["state"] != "pending":
        yield from _untrusted_lines("why", info["why"], width)


def _texts(request: str) -> Iterator[str]:
    """Yield every string value in a request's JSON."""
    try:
        waiting = [json.loads(request)]
    except ValueError, RecursionError:
        return
    while waiting:
        match waiting.pop():
            case dict() as table:
                waiting += reversed(table.values())
            case list() as items:
                waiting += reversed(items)
            case str() as text:
                yield text


def _answered(info: ApprovalInfo, width: int) -> list[str]:
    """Return the lines that show this node's vote on a peer's approval request, if it voted."""
    if not info["answer_state"] or info["name"] == "self":
        return []
    answer = info["answer"] or "did not count"
    return _untrusted_lines("answer", f"{answer}, {info['answer_state']}", width)


def _trusted_line(label: str, text: str) -> str:
    return f"{label:<9} {escape_text(text)}"


def _untrusted_lines(label: str, text: str, width: int) -> list[str]:
    """Return untrusted `text` in lines of at most `width` columns, each after `label` and a bar."""
    mark = f"{label:<8}| "
    return [mark + line for line in cut(revealed(text), width - len(mark))]


def _prose(label: str, text: str, width: int, *, indent: str = "") -> list[str]:
    """Word-wrap untrusted `text` to `width` columns, prefixing each line with `label` and `|`.

    All spaces are preserved.
    """
    mark = f"{label:<8}| {indent}"
    lines: list[str] = []
    text = revealed(text)
    start = 0
    while True:
        # Every character counts as a column or more, so this slice is longer than any line.
        line = next(cut(text[start : start + width + COLUMNS_MIN], width - len(mark)))
        if start + len(line) == len(text):
            return [*lines, mark + line]
        line = line[: line.rfind(" ") + 1] if " " in line[len(line) // 2 :] else line
        lines.append(mark + line)
        start += len(line)


def _state(info: ApprovalInfo) -> str:
    state: str = info["state"]
    if state == "pending":
        left_s = max(0.0, info["expires_ms"] / 1000 - time.time())
        state = f"pending, {human.duration(left_s)} left"
    return f"{state}, always" if operations.is_always(info) else state
