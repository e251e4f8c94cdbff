"""The agent pages: permissions, activity, logs, resource use, and start and stop controls."""

from typing import Any, Final
from urllib.parse import unquote

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, LabelsUndecided, NotFound
from akshi_mesh.api.readiness import describe_readiness, lacks_of, readiness
from akshi_mesh.api.shapes import AgentInfo
from akshi_mesh.features.agents import operations
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.inference import operations as inference_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.gateways.dashboard import assistant
from akshi_mesh.gateways.dashboard.host_calls import CAPABILITY_NAMES, ShownCall, host_calls
from akshi_mesh.gateways.dashboard.pages.workspaces import workspaces_of
from akshi_mesh.gateways.dashboard.refusals import BLANKS, LABEL_CHOICES, offers_of
from akshi_mesh.gateways.dashboard.view import Get, Post, View, pasted_path
from akshi_mesh.gateways.dashboard.wording import capability

RECORDS: Final = 80  # audit records to display; each call has one to four
SEARCH_DEPTH: Final = 10_000  # how many of the latest audit records are searched
LOG_LINES: Final = 100
EVENTS: Final = [
    *("allowed", "done", "failed", "unknown", "refused"),
    *("asked", "approved", "denied", "expired", "withdrawn"),
]
_S3: Final = "s3://"
_CONDITIONS: Final = {
    "ready": ("fine", "ready", ""),
    "starting": ("fine", "starting", "clock"),
    "backing-off": ("warn", "failed; restarting soon", ""),
    "stopped": ("warn", "stopped", "stop"),
}


def _state(view: View, agent: AgentInfo, questions: dict[str, str]) -> tuple[str, str, str]:
    """Return the style, label and icon of an agent's status badge."""
    if agent["name"] in questions and agent["state"] != "stopped":
        return "you", "waiting for you", ""
    if agent["name"] in view.agents_on_hold and agent["state"] != "stopped":
        return "warn", "on hold", "clock"
    if (state := readiness(agent)) != agent["state"]:
        return "warn", describe_readiness(state), ""
    if agent["state"] == "ready" and agent["tasks_running"]:
        return "fine", "working", "clock"
    if agent["state"] == "ready" and (parked := agent.get("tasks_parked")):
        return "fine", f"ready, {parked:,} waiting", "clock"
    return _CONDITIONS.get(agent["state"], ("warn", agent["state"], ""))


async def _questions(view: View) -> dict[str, str]:
    """Map each local agent to the ID of its next pending approval request."""
    if not view.node["approvals_waiting"]:
        return {}
    found = await view.call(approvals_operations.list_, state="pending")
    own = [request for request in found if request["name"] == "self" and request["answer"] is None]
    return {request["agent"]: request["id"] for request in reversed(own)}


async def agents(view: View) -> Response:
    questions = await _questions(view)
    today = {totals.agent: totals for totals in await view.call(task_operations.today)}
    rows = []
    for agent in view.node["agents"]:
        rights = await view.call(operations.caps, agent["name"])
        ended = today.get(agent["name"])
        rows.append(
            {
                "name": agent["name"],
                "state": _state(view, agent, questions),
                "marks": {key: _mark(rights.approval.get(key)) for key in CAPABILITY_NAMES},
                "repository": rights.workspace,
                "tasks": ended.completed + ended.failed if ended else 0,
                "refused": sum(agent["calls_refused"].values()),
            }
        )
    changed = await view.call(operations.changed)
    return view.page("agents.j2", agents=rows, capabilities=CAPABILITY_NAMES, changed=changed)


def _mark(approval: str | None) -> str:
    """Classify an agent's capability for display, given the capability's approval rule.

    Return "" if it is not granted (`approval` is None), "asks" if the rule is to always request
    approval, and "may" otherwise.
    """
    if approval is None:
        return ""
    return "asks" if approval.startswith("always") else "may"


async def agent(view: View) -> Response:
    name = view.path["name"]
    info = next((entry for entry in view.node["agents"] if entry["name"] == name), None)
    if info is None:
        raise NotFound(f"agent {name[:64]} not found", hint="akshi-node agents list")
    questions = await _questions(view)
    records = await view.call(
        audit_operations.tail, limit=RECORDS, agent=name, events=EVENTS, depth=SEARCH_DEPTH
    )
    calls = host_calls(records)
    log = await view.call(operations.logs, name, limit=LOG_LINES)
    ended = next(
        (totals for totals in await view.call(task_operations.today) if totals.agent == name), None
    )
    spent = await view.call(spend_operations.show)
    caps = await view.call(operations.caps, name)
    settings = await view.call(operations.settings, name)
    return view.page(
        "agent.j2",
        asks_labels=isinstance(view.problem, LabelsUndecided),
        agent=info,
        state=_state(view, info, questions),
        question=questions.get(name, ""),
        why=info["why"],
        lacks=lacks_of(info),
        today=ended,
        calls=sum(info["calls"].values()),
        refused=sum(info["calls_refused"].values()),
        budget=next((budget for budget in spent.agents if budget.name == name), None),
        done=calls[::-1],
        picture=_picture(calls),
        rights=_rights(caps, info),
        always=caps.always,
        repository=caps.workspace,
        workspaces=await workspaces_of(view, name) if caps.workspace else [],
        log=[(line.at_ms, _text_of(line)) for line in log if line.kind != "called"],
        offers=[offer for offer in await offers_of(view, reversed(records)) if not offer.is_held],
        capabilities={key: name for key, name in CAPABILITY_NAMES.items() if key != "mcp"},
        build=await view.call(operations.build, name),
        settings=settings,
        tools=await assistant.tools_of(view, name) if settings else None,
        models=[route.name for route in await view.call(inference_operations.routes)],
    )


def _text_of(line: operations.LogLine) -> str:
    text = line.text
    return f"{text}; to allow it: {line.command or line.remedy}" if line.remedy else text


def _rights(rights: operations.AgentCaps, info: AgentInfo) -> list[dict[str, Any]]:
    """Return a table row per capability, with the agent's access and its number of calls."""
    used = _by_capability(info["calls"])
    refused = _by_capability(info["calls_refused"])
    names = CAPABILITY_NAMES | ({"postgres": "PostgreSQL"} if "databases" in info else {})
    return [
        {
            "name": name,
            "grants": _grants(key, rights.capabilities.get(key, []), info),
            "asks": rights.approval.get(key, ""),
            "rate": rights.rates.get(key, ""),
            "is_allowed": key in rights.capabilities,
            "used": used.get(key, 0),
            "refused": refused.get(key, 0),
        }
        for key, name in names.items()
    ]


def _grants(name: str, covers: list[str], info: AgentInfo) -> list[tuple[str, str]]:
    """Split an agent's capability into the entries that the user can revoke separately.

    `covers` lists the targets of the capability `name`, such as URLs or directories. Each entry is
    a label to display and the permission string to revoke.
    """
    if name == "postgres":
        return [
            (f"{database['permission']}, at {database['url']}", database["permission"])
            for database in info["databases"]
        ]
    if name == "journal":
        return [
            (label, name if label.startswith("the journal ") else f"{name}:{label.split()[0]}")
            for label in covers
        ]
    if name == "http_fetch" and any(label.startswith(_S3) for label in covers):
        return [
            (label, label.removesuffix(" (read and write)"))
            if label.startswith(_S3)
            else (label, f"{name}:{label}")
            for label in covers
        ]
    if name in BLANKS and len(covers) > 1:
        # The label of a writable folder is more than its path.
        targets = info.get("folders", covers) if name == "filesystem" else covers
        return [(label, f"{name}:{target}") for label, target in zip(covers, targets, strict=False)]
    return [(", ".join(covers), name)]


def _by_capability(calls: dict[str, int]) -> dict[str, int]:
    found: dict[str, int] = {}
    for function, count in calls.items():
        key = function.partition(".")[0].replace("-", "_")
        found[key] = found.get(key, 0) + count
    return found


def _picture(calls: list[ShownCall]) -> dict[str, Any] | None:
    """Return the template data for a timeline chart of an agent's calls, or None without calls.

    The chart has one row per capability. Horizontal positions are percentages.
    """
    if not calls:
        return None
    began = calls[0].at_ms
    ended = max(call.at_ms for call in calls)
    scale = 97 / max(ended - began, 1)
    lanes: dict[str, list[tuple[float, str]]] = {}
    for call in calls:
        place = round(1.5 + max(0, call.at_ms - began) * scale, 2)
        lanes.setdefault(call.capability or "Itself", []).append((place, call.mark))
    return {"lanes": lanes, "began_ms": began, "ended_ms": ended}


# --- changes --------------------------------------------------------------------------------------


async def change(view: View) -> Response:
    """Start, stop or restart an agent."""
    name = view.path["name"]
    to = view.path["to"]
    changes = {
        "start": (operations.start, "Started."),
        "stop": (operations.stop, "Stopped. Its tasks wait until you start it."),
        "restart": (operations.restart, "Restarted."),
    }
    if to not in changes:
        raise BadRequest("unknown action; expected start, stop or restart")
    operation, flash = changes[to]
    await view.call(operation, name)
    return view.go(f"/agents/{name}", flash=flash)


async def approve(view: View) -> Response:
    """Approve an agent's changed code. The form's content hash (CID) names the reviewed build."""
    name = view.path["name"]
    cid = view.form.get("cid", "")
    if not cid:
        raise BadRequest("this form is incomplete; reload the page")
    await view.call(operations.reload, name, cid=cid)
    return view.go(f"/agents/{name}", flash="Approved. New tasks run with the new build.")


async def configure(view: View) -> Response:
    name = view.path["name"]
    await view.call(
        operations.configure,
        name,
        instructions=view.typed("instructions"),
        model=view.typed("model"),
        python="python" in view.form,
        timezone=assistant.typed_zone(view),
    )
    return view.go(f"/agents/{name}", flash="Saved. The settings apply from the next message.")


async def allow(view: View) -> Response:
    """Grant an agent a permission or a budget."""
    name = view.path["name"]
    wanted = view.typed("capability")
    target = view.typed("target")
    target = pasted_path(target) if wanted == "filesystem" else target
    if wanted in BLANKS and not target:
        label, example = BLANKS[wanted]
        raise BadRequest(f"enter the {label.lower()} that the agent may use, such as {example}")
    rights = [f"{wanted}:{target}" if target else wanted] if wanted else []
    write = wanted == "journal" and bool(view.typed("write"))
    given = await view.call(
        operations.allow,
        name,
        rights,
        budget=view.typed("budget") or None,
        write=write,
        labels=LABEL_CHOICES.get(view.typed("labels")),
    )
    does = f"use {capability(given.allow[0])}" if given.allow else f"spend {given.daily} a day"
    labeled = " Labels are now on." if given.has_new_labels else ""
    flash = assistant.with_warnings(f"{name} may {does}.{labeled}", given)
    return view.go(view.back(f"/agents/{name}"), flash=flash)


async def deny(view: View) -> Response:
    name = view.path["name"]
    rights = view.form.getlist("right")
    if rights and rights[0].startswith(_S3):
        taken = await view.call(operations.deny_bucket, name, rights[0])
    else:
        has_budget = "money" in view.form
        taken = await view.call(operations.deny, name, rights, budget=has_budget, exact=True)
    does = f"use {capability(rights[0])}" if rights else "spend money"
    flash = f"{name} may no longer {does}."
    if others := ", ".join(map(capability, taken.overlapping)):
        flash = f"Revoked, but {name} may still use {others}."
    if taken.rules:
        rules = "this standing rule" if len(taken.rules) == 1 else "these standing rules"
        flash += f" That also deleted {rules}: {'; '.join(taken.rules)}."
    return view.go(f"/agents/{name}", flash=flash)


async def remove_rule(view: View) -> Response:
    """Remove an "always" rule. It is URL-encoded, since a page escapes invisible characters."""
    name = view.path["name"]
    await view.call(approvals_operations.remove_rule, name, unquote(view.typed("rule")))
    flash = f"Removed. {name} will ask for approval again."
    return view.go(view.back(f"/agents/{name}"), flash=flash)


ROUTES = (
    Get("/agents", agents),
    Get("/agents/{name}", agent),
    Post("/agents/{name}/approve", approve, is_slow=True),
    Post("/agents/{name}/settings", configure, again=agent, is_slow=True),
    Post("/agents/{name}/allow", allow, again=agent, is_slow=True),
    Post("/agents/{name}/deny", deny, again=agent, is_slow=True),
    Post("/agents/{name}/rule", remove_rule, again=agent, is_slow=True),
    Post("/agents/{name}/assistant/web", assistant.set_web, again=agent, is_slow=True),
    Post("/agents/{name}/assistant/folder", assistant.add_folder, again=agent, is_slow=True),
    Post("/agents/{name}/assistant/read-only", assistant.make_read_only, is_slow=True),
    Post("/agents/{name}/assistant/agent", assistant.add_agent, again=agent, is_slow=True),
    Post("/agents/{name}/assistant/memory", assistant.set_memory, is_slow=True),
    Post("/agents/{name}/{to}", change),
)
