"""The pages for filtering, verifying and exporting the audit log."""

import json
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlencode

from starlette.responses import Response, StreamingResponse

from akshi_mesh.features.approvals.phrases import money
from akshi_mesh.features.audit import operations
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from akshi_mesh.gateways.dashboard.host_calls import describe_call, has_happened
from akshi_mesh.gateways.dashboard.refusals import offers_of
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.gateways.dashboard.wording import (
    EVENTS,
    describe_admin_record,
)
from sandbox.rules import budget

PAGE: Final = 50
SEARCHED: Final = 10_000  # records searched per page; 50 ms of CPU time
EXPORTED: Final = 200  # records per batch, so that an export does not block the event loop
# Filter options, as name: (label, events).
VERDICTS: Final[Mapping[str, tuple[str, Sequence[str]]]] = {
    "refused": ("refused and denied", ("refused", "denied", "violation", "killed")),
    "unpaid": ("refused payments", ("refused", "denied")),
    "failed": ("failed", ("failed", "unknown", "spend-unknown", "contradicted", "uncountersigned")),
    "answers": (
        "asked and answered",
        ("asked", "approved", "denied", "expired", "withdrawn", "consumed"),
    ),
    "rights": (
        "trust, secrets and agents",
        ("trust", "secret", "agent", "admitted", "config", "node", "pruned"),
    ),
    "money": ("money", ("reserved", "spent", "released", "spend-unknown", "kill-switch")),
}
_KINDS: Final = {
    **dict.fromkeys(("refused", "denied", "violation", "contradicted"), "bad"),
    **dict.fromkeys(("failed", "unknown", "killed", "spend-unknown", "uncountersigned"), "warn"),
    "asked": "you",
}
# A refused payment is a call to `spend`, or any call that was refused for one of these reasons.
_UNPAID: Final = ("spend.", *budget.REASONS)
_BY_OWNER: Final = frozenset({"trust", "secret", "agent", "config", "kill-switch"})
HASH_CHARS_MIN: Final = 40  # longer hashes are abbreviated on the page, but not in exports


async def audit(view: View) -> Response:
    """Show the newest audit records that match the page's filters, with a link to older ones."""
    filters = _filters(view)
    extent = await view.call(operations.extent)
    given = re.fullmatch(r"[0-9]{1,15}", view.query.get("before", ""))
    before = min(int(given[0]) if given else extent["last"] + 1, extent["last"] + 1)
    lines = await view.call(
        operations.tail, limit=PAGE, before=before, depth=SEARCHED, **_arguments(filters)
    )
    is_full = len(lines) == PAGE
    rest = lines[0]["seq"] if is_full else before - SEARCHED
    names = view.past_names
    return view.page(
        "audit.j2",
        rows=[_row(line, names) for line in reversed(lines)],
        offers=[offer for offer in await offers_of(view, reversed(lines)) if not offer.is_held],
        check=await view.call(operations.last_check),
        verdicts=VERDICTS,
        filters=filters,
        before=before if given else None,
        older=urlencode({**filters, "before": rest}) if rest > extent["first"] else "",
        searched="" if is_full else f"{rest} to {before - 1}",
        export=urlencode(filters),
    )


def _filters(view: View) -> dict[str, str]:
    names = ("verdict", "agent", "text")
    return {name: value for name in names if (value := view.query.get(name, "").strip())}


def _arguments(filters: Mapping[str, str]) -> dict[str, Any]:
    events = list(VERDICTS.get(filters.get("verdict", ""), ("", ()))[1])
    return {
        "agent": filters.get("agent"),
        "events": events or None,
        "text": filters.get("text"),
        "any_of": _UNPAID if filters.get("verdict") == "unpaid" else (),
    }


def _row(line: AuditLine, names: Mapping[str, str]) -> dict[str, object]:
    facts = line["facts"]
    event = line["event"]
    detail = money(line["detail"].removeprefix(line["function"]).strip())
    by = facts.get("by", "")
    why = ""
    if "amount" in facts:
        what = f"{money(facts['amount'])} to {facts.get('payee', '?')} by {facts.get('rail', '?')}"
    elif line["function"] and event != "trust":
        what = describe_call(line["function"], has_happened=has_happened(line))
        why = line["code"].replace("-", " ")
    else:
        what = describe_admin_record(line, names)
        detail = "" if event == "admitted" else detail  # `what` already includes it
    if _KINDS.get(event) in {"bad", "warn"}:
        why = without_codes(detail) or why
        detail = ""
    risk = f"{facts['tier']} risk" if "tier" in facts else ""
    times = f"{line['count']} times" if line["count"] > 1 else ""
    who = names.get(by, by) or ("you" if event in _BY_OWNER else line["agent"] or "node")
    return {
        "seq": line["seq"],
        "at_ms": line["at_ms"],
        "who": who,
        "event": EVENTS.get(event, event),
        "kind": _KINDS.get(event, "fine"),
        "what": _without_hashes(f"{what} {detail}" if detail else what),
        "why": ", ".join(filter(None, (why, risk, times))),
        "task_id": line["task_id"],
    }


def _without_hashes(text: str) -> str:
    return " ".join(
        f"{word[:12]}…" if len(word) >= HASH_CHARS_MIN and word.isalnum() else word
        for word in text.split(" ")
    )


async def verify(view: View) -> Response:
    await view.call(operations.verify)
    return view.go("/audit")


async def export(view: View) -> Response:
    """Stream all matching records as JSON Lines, newest first."""
    clean = view.templates.finalize
    assert clean is not None, "the finalizer is needed to redact secrets"

    async def lines() -> AsyncIterator[str]:
        wanted = _arguments(_filters(view))
        before = None
        while True:
            found = await view.call(operations.tail, limit=EXPORTED, before=before, **wanted)
            yield "".join(f"{clean(json.dumps(line))}\n" for line in reversed(found))
            if len(found) < EXPORTED:
                return
            before = found[0]["seq"]

    disposition = {"content-disposition": 'attachment; filename="audit.jsonl"'}
    return StreamingResponse(lines(), headers=disposition, media_type="application/jsonl")


ROUTES = (Get("/audit", audit), Get("/audit/export", export), Post("/audit/verify", verify))
