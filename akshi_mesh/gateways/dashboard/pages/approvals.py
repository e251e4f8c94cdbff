"""The pages for listing, reviewing and answering approval requests."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from textwrap import indent
from typing import Any, Final

import trio
from starlette.responses import PlainTextResponse, Response

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.api.errors import BadRequest, ControlError, Denied, NotFound
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.choices import split_identifier
from akshi_mesh.features.approvals.long_prompts import PromptSummary
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo, Decision
from akshi_mesh.features.approvals.phrases import quoted
from akshi_mesh.features.approvals.wording import (
    Wording,
    describe_briefly,
    describe_request,
    prompt_parts,
)
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.deploy import operations as deploy_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.gateways.dashboard.messages import download, number_in
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.gateways.dashboard.wording import read_from
from sandbox.pacing.rate import settle

WORD_CHARS_MAX: Final = 200  # length of a note to the agent
ANSWERED_MAX: Final = 25  # older requests are only in the audit log
RECORDS_MAX: Final = 200  # audit records read for the requesting task
TITLED_MAX: Final = 50  # later rows name their task by its ID, since each title costs a query
SOURCES_MAX: Final = 3  # untrusted sources listed by name
IN_PLACE_BYTES_MAX: Final = 4_000  # the largest request that a chat displays in full
CHAT: Final = re.compile(r"/chat/[!-~]+")  # the path of a conversation
RISKS: Final = {"url": "address", "append": "an entry cannot be removed", "charge": "spends money"}
_DECISIONS: Final[Mapping[str, Decision]] = {"allow": "approve", "deny": "deny"}
_FACT_NOTES: Final = {"public": operations.NOT_PRIVATE, "private": operations.PRIVATE}
# The status badge for each outcome: (style, label, icon).
OUTCOMES: Final = {
    "approved": ("fine", "allowed once", "tick"),
    "used": ("fine", "allowed once", "tick"),
    "always": ("fine", "allowed always", "tick"),
    "denied": ("bad", "denied", "cross"),
    "expired": ("warn", "no answer", "clock"),
    "withdrawn": ("fine", "withdrawn", "cross"),
    "pending": ("you", "waiting for you", "hand"),
}


def asked(info: ApprovalInfo, words: Wording, view: View) -> dict[str, Any]:
    """Return the template variables that display the approval request `info`.

    `words` is the human-readable description of what the agent wants to do.
    """
    risks = [_risk(field, info["capability"]) for field in info["fields"]]
    node = "self" if info["name"] == "self" else info["node"]
    is_plain = bool(info.get("objection")) and info["function"] == "mcp.call-tool"
    summary = dict(words.parts[:1]).get("summary") if operations.is_decision(info) else None
    return {
        **info,
        "quoted_summary": summary and quoted(summary),
        "path": f"/approvals/{node}/{info['id']}",
        "where": "" if node == "self" else info["name"],
        "heading": words.heading,
        "wants": words.wants,
        "button": words.button,
        "parts": [(_plain(name), text) for name, text in words.parts] if is_plain else words.parts,
        "has_risk": not words.warning,
        "sources": words.sources,
        "remedy": words.remedy,
        "is_whole": words.is_whole,
        "is_private_fact": operations.is_private_fact(info),
        "fact_kinds": operations.FACT_KINDS if operations.is_fact(info) else "",
        "risks": risks,
        "reason": words.reason,
        "warning": words.warning,
        "restore_warning": words.restore_warning,
        "for_you": info["originator"] == view.node["did"] and not info["client"],
        "whom": info["client"]
        or view.past_names.get(info["originator"])
        or info.get("names", {}).get(info["originator"], "an unknown node"),
        "outcome": OUTCOMES["always" if operations.is_always(info) else info["state"]],
    }


def _plain(name: str) -> str:
    """Return a readable label for a tool argument path such as `edits 1.oldText`."""
    return ", ".join(map(split_identifier, name.split(".")))


def _risk(field: str, capability: str) -> tuple[str, str, str]:
    """Parse a call's risk rating into (display name, risk level, points).

    `field` has the form `NAME: LEVEL POINTS`, such as `http_fetch.method.POST: medium 10`. The
    prefix `capability` is omitted from the display name.
    """
    name, _, rated = field.rpartition(": ")
    tier, _, points = rated.partition(" ")
    name = name.removeprefix(f"{capability}.")
    return RISKS.get(name, name.replace(".", " ", 1)), tier, points


async def waiting(view: View) -> list[dict[str, Any]]:
    """Return the pending approval requests, soonest to expire first."""
    return await _open(view, await view.call(operations.list_))


async def _open(view: View, infos: Iterable[ApprovalInfo]) -> list[dict[str, Any]]:
    found = await _rows(filter(_waits, infos), view)
    for number, row in enumerate(found):
        if number < TITLED_MAX and row["name"] == "self" and row["capability"] != "deploy":
            with suppress(ControlError):  # the task is no longer stored
                row["task_title"] = (await view.call(task_operations.get, row["task_id"]))["title"]
        # A list row has no space for the warning about untrusted input, so such requests must be
        # opened before they can be approved.
        if row["is_whole"]:
            row["is_whole"] = not (await _context(view, row))[1]
    return found


async def _rows(infos: Iterable[ApprovalInfo], view: View) -> list[dict[str, Any]]:
    """Build a table row per approval request, yielding to the event loop between rows."""
    found = []
    for info in infos:
        found.append(asked(info, describe_briefly(info), view))
        await settle()
    return found


def _waits(info: ApprovalInfo) -> bool:
    return info["state"] == "pending" and info["answer"] is None


async def approvals(view: View) -> Response:
    infos = await view.call(operations.list_, state="all")
    waits = [info for info in infos if _waits(info)]
    closed = [info for info in infos if not _waits(info)]
    closed.sort(key=lambda info: info["changed_ms"], reverse=True)
    asks = await _open(view, waits)
    answered = await _rows(closed[:ANSWERED_MAX], view)
    page = partial(view.page, "approvals.j2", asks=asks, answered=answered)
    return await trio.to_thread.run_sync(page)  # hundreds of rows take 50 ms


async def approval(view: View) -> Response:
    info = await view.call(operations.show, _id(view))
    asks = await waiting(view)
    places = [number for number, request in enumerate(asks) if request["id"] == info["id"]]
    at = places[0] if places else -1
    before = await view.call(
        operations.list_, state="all", agent=info["agent"], capability=info["capability"]
    )
    states = [request["state"] for request in before if request["node"] == info["node"]]
    title, outside = await _context(view, info)
    is_open = _waits(info)
    rules, no_rule = await _rules(view) if is_open else ([], "")
    page = partial(
        view.page,
        "approval.j2",
        code=await _code(view) if operations.has_code(info) else None,
        title=title,
        outside=outside,
        asks=asks,
        is_open=is_open,
        rules=rules,
        no_rule=no_rule,
        previous=asks[at - 1]["path"] if at > 0 else "",
        following=asks[at + 1]["path"] if 0 <= at < len(asks) - 1 else "",
        allowed=sum(state in {"approved", "used"} for state in states),
        denied=states.count("denied"),
        word_chars_max=WORD_CHARS_MAX,
    )
    # An agent can put thousands of values into one request, and the page has a row for each.
    return await trio.to_thread.run_sync(lambda: page(r=asked(info, describe_request(info), view)))


async def _code(view: View) -> CodeReview:
    try:
        return await view.call(deploy_operations.review, _id(view))
    except ControlError as failure:  # the owner must still be able to deny the request
        return CodeReview((f"Could not show the code: {failure}.",), ())


async def whole_file(view: View) -> Response:
    file = view.query.get("file")
    offset = number_in(view, "offset") if "offset" in view.query else 0
    code = await view.call(deploy_operations.review, _id(view), file=file, offset=offset)
    page = partial(view.page, "approval_code.j2", code=code, path=f"/approvals/{_id(view)}")
    return await trio.to_thread.run_sync(page)


async def in_full(view: View, info: ApprovalInfo) -> dict[str, Any]:
    """Return the template variables for an approval request that is shown inside a chat.

    The variable `fits` is true if the request is short enough to be shown in full and approved
    there.
    """
    fits = not info["is_cut"] and len(info["request"]) <= IN_PLACE_BYTES_MAX
    found = asked(info, describe_request(info) if fits else describe_briefly(info), view)
    return found | {"fits": fits, "outside": (await _context(view, info))[1]}


def steps_of(requests: Iterable[Any]) -> list[list[Any]]:
    """Group a chat's requests, as `in_full` returns them, into those that share one answer."""
    steps: list[list[Any]] = []
    for request in requests:
        for step in steps:
            if (
                request["fits"]
                and step[0]["fits"]
                and operations.may_share_answer(step[0], request)
            ):
                step.append(request)
                break
        else:
            steps.append([request])
    return steps


async def _context(view: View, info: Mapping[str, Any]) -> tuple[str, list[str]]:
    """Return the title of the task behind an approval request, and the untrusted sources it read.

    At most SOURCES_MAX sources are listed. Both values are empty for a task on another node.
    """
    if info["name"] != "self":
        return "", []
    try:
        task = await view.call(task_operations.get, info["task_id"])
    except ControlError:  # the task is no longer stored
        return "", []
    lines = await view.call(
        audit_operations.of_tasks,
        [info["task_id"]],
        since_ms=task["created_ms"],
        until_ms=info["asked_ms"],
        limit=RECORDS_MAX,
    )
    found = dict.fromkeys(source for line in lines if (source := read_from(line)))
    return task["title"], list(found)[:SOURCES_MAX]


async def _rules(view: View) -> tuple[list[AlwaysRule], str]:
    """Return the rules that the "Allow always" button can create for this approval request.

    The result is (rules, ""), or ([], reason) if the request cannot be allowed permanently.
    """
    try:
        return await view.call(operations.choices, _id(view)), ""
    except ControlError as refusal:
        return [], str(refusal)


async def answer(view: View) -> Response:
    """Handle the form that approves or denies a request, and redirect to the next page."""
    try:
        shown = bytes.fromhex(view.form.get("hash", ""))
    except ValueError:
        shown = b""
    chosen = view.form.get("answer")
    if not shown or chosen not in {"allow", "public", "private", "always", "deny"}:
        raise BadRequest("this answer is incomplete; reload the page")
    try:
        flash = await (_always(view, shown) if chosen == "always" else _once(view, shown))
    except ControlError:
        if not await _is_repeat(view, _id(view), shown):
            await _refuse_if_late(view)
            raise
        flash = f"That request was already {'denied' if chosen == 'deny' else 'allowed'}."
    if CHAT.fullmatch(back := view.form.get("from", "")):
        return view.go(back)
    asks = await waiting(view)
    if asks and view.form.get("from") is None:
        return view.go(asks[0]["path"], flash=f"{flash} This is the next request.")
    return view.go("/" if view.form.get("from") == "home" else "/approvals", flash=flash)


async def answer_step(view: View) -> Response:
    """Handle the form that answers several requests. It lists the ID and the hash of each."""
    words = view.form.get("shown", "").split()
    try:
        hashes = [bytes.fromhex(word) for word in words[1::2]]
        decision = _DECISIONS[view.form.get("answer", "")]
    except (ValueError, KeyError) as malformed:
        raise BadRequest("this answer is incomplete; reload the page") from malformed
    results = await view.call(operations.answer, words[::2], hashes=hashes, decision=decision)
    reasons = [
        result["why"]
        for result, shown in zip(results, hashes, strict=True)
        if not (result["ok"] or await _is_repeat(view, result["id"], shown))
    ]
    if reasons:
        raise Denied(f"{len(reasons)} of {len(results)} answers were not accepted: {reasons[0]}")
    back = view.form.get("from", "")
    return view.go(back if CHAT.fullmatch(back) else "/approvals")


async def _is_repeat(view: View, request_id: str, shown: bytes) -> bool:
    """Return whether a request already has the form's answer, as from another tab or device."""
    try:
        info = await view.call(operations.show, request_id)
    except ControlError:
        return False
    chosen = view.form["answer"]
    if info["hash"] != shown.hex():
        return False
    if chosen == "deny":
        return info["state"] == "denied"
    if chosen == "always":
        return operations.is_always(info)
    # The vote's note decides whether a fact is stored as private.
    notes = {vote["note"] for vote in info["votes"]} & set(_FACT_NOTES.values())
    wanted_notes = {_FACT_NOTES[chosen]} if chosen in _FACT_NOTES else set()
    return info["state"] in {"approved", "used"} and notes == wanted_notes


async def _refuse_if_late(view: View) -> None:
    """Raise Denied with a plain message if the request has ended without an answer."""
    try:
        info = await view.call(operations.show, _id(view))
    except ControlError:
        return
    if ending := {"withdrawn": "was withdrawn", "expired": "expired"}.get(info["state"]):
        raise Denied(f"your answer had no effect, because the request {ending} first")


async def _once(view: View, shown: bytes) -> str:
    decision: Decision = "deny" if view.form["answer"] == "deny" else "approve"
    note = view.form.get("word", "")[:WORD_CHARS_MAX] or None
    (result,) = await view.call(
        operations.answer,
        [_id(view)],
        hashes=[shown],
        decision=decision,
        note=_FACT_NOTES.get(view.form["answer"], note),
    )
    if not result["ok"]:
        raise Denied(result["why"])
    flash = "Allowed once." if decision == "approve" else "Denied."
    if result["state"] == "on its way":
        flash += " The answer is on its way to the other node."
    return flash


async def _always(view: View, shown: bytes) -> str:
    """Approve a request with "Allow always", and return the confirmation to display.

    `shown` is the hash of the request that the user saw. For a local agent, the configuration is
    reloaded to activate the new rule.
    """
    after = view.form.get("rule", "")
    rule = await view.call(operations.always, _id(view), hash=shown, after=after)
    if view.path.get("node") not in {"self", view.node["did"]}:
        return f"Allowed always. The answer is on its way to the node of {rule.agent}."
    try:
        await view.call(node_operations.reload)
    except ControlError as refusal:
        return f"Allowed. The rule was saved, but is not active yet: {refusal}."
    return f"Allowed. {rule.agent} will not ask for this again."


async def whole_prompt(view: View) -> Response:
    """Show all of a long prompt as plain text, after checking it against the request's hash."""
    info = await view.call(operations.show, _id(view))
    summary = PromptSummary.of(info["request"])
    if summary is None:
        raise BadRequest("this request has no long prompt; its page shows everything")
    data = bytearray()
    while piece := await view.call(operations.read_prompt, _id(view), offset=len(data)):
        data += piece
        if len(data) >= summary.size_bytes:
            break

    def render() -> str:
        parts = prompt_parts(summary.verified(bytes(data)))
        return "".join(f"{name}:\n{indent(text, '    ')}\n" for name, text in parts)

    try:
        return PlainTextResponse(await trio.to_thread.run_sync(render))
    except CommandFailed as mismatch:
        raise BadRequest(str(mismatch), hint=mismatch.hint) from mismatch


async def sent_file(view: View) -> Response:
    """Download a file that a request would send."""
    info = await view.call(operations.show, _id(view))
    files = {str(place): file for place, file in enumerate(info.get("files", ()), 1)}
    if (number := view.path["number"]) not in files:
        raise NotFound("this request has no such file")
    return await download(
        lambda at: view.call(operations.read_file, _id(view), int(number), offset=at),
        files[number]["size_bytes"],
        files[number]["name"] or "file",
    )


def _id(view: View) -> str:
    node = view.path.get("node")
    return f"{node}/{view.path['id']}" if node else view.path["id"]


ROUTES = (
    Get("/approvals", approvals),
    Get("/approvals/{id}", approval),
    Get("/approvals/{node}/{id}", approval),
    Get("/approvals/{node}/{id}/prompt", whole_prompt),
    Get("/approvals/{node}/{id}/files/{number}", sent_file),
    Get("/approvals/{node}/{id}/code", whole_file),
    Post("/approvals/{node}/{id}", answer),
    Post("/approvals/~step", answer_step),
)
