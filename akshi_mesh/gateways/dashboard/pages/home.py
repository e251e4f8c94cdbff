"""The home page: a message box, what is waiting, the journals, reminders, and the node's health."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

import trio
from starlette.responses import Response

from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.api.shapes import JournalInfo, PeerInfo, PeerRemoval
from akshi_mesh.config.model import NO_MODEL_NOTE
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.audit.operations import AuditCheck
from akshi_mesh.features.devices import operations as devices_operations
from akshi_mesh.features.inference import operations as inference_operations
from akshi_mesh.features.records import operations as records_operations
from akshi_mesh.features.records.operations import JournalSummary
from akshi_mesh.features.schedule import operations as schedule_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.spend.operations import SpendInfo
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.gateways.dashboard.menu import used_journals
from akshi_mesh.gateways.dashboard.pages.approvals import waiting
from akshi_mesh.gateways.dashboard.pages.peers import WITHHELD, read_only_offers, row, short
from akshi_mesh.gateways.dashboard.pages.tasks import paused
from akshi_mesh.gateways.dashboard.view import Get, View
from akshi_mesh.gateways.dashboard.wording import activity_lines
from akshi_mesh.presentation.human import plural
from sandbox.builtin import ASSISTANT
from sandbox.rules.budget import MICRO, Money

HAPPENED_MAX: Final = 8
READ_MAX: Final = 256  # audit records read; an MCP server adds one or two per tool
SEARCH_DEPTH: Final = 5_000  # how many of the latest audit records are searched
CONVERSATIONS_MAX: Final = 10  # searched for the assistant that the owner uses
REMINDERS_MAX: Final = 5
CHANGES_MAX: Final = 5
JOURNALS_MAX: Final = 20
COUNTED_MAX: Final = 256  # journals searched for conflicts; the node caches this many counts
INDEX_S: Final = 0.5  # per request, for all journals; indexing continues with the next refresh
NAMED_MAX: Final = 3  # down or unknown peers listed; the Peers page has the rest
# The audit events that appear under recent activity.
_EVENTS: Final = (
    *("asked", "approved", "denied", "expired", "refused", "failed", "unknown", "violation"),
    *("killed", "spent", "kill-switch", "trust", "agent"),
)


# Skip warnings that mention these commands or notes; the page has its own rows for them. The API
# returns warnings as plain strings, so this relies on command names and a shared constant.
_LISTED: Final = (" task resume ", " peers pending", " trust confirm", NO_MODEL_NOTE)


@dataclass(frozen=True, slots=True)
class Health:
    """One item in the home page's health summary."""

    kind: str  # fine, warn or bad
    path: str  # the page with details
    text: str
    rest: str = ""


@dataclass(frozen=True, slots=True)
class JournalRow:
    """A journal on the home page, with its open gaps and the number of acknowledged ones.

    `may_have_gap` stands for a gap that names no journal. `gaps_path` is the page with the peers'
    gaps, or empty if they report none.
    """

    info: JournalInfo
    summary: JournalSummary
    gaps: Sequence[Mapping[str, object]]
    acknowledged: int
    may_have_gap: bool
    gaps_path: str


async def home(view: View) -> Response:
    node = view.node
    lines = await view.call(
        audit_operations.tail, limit=READ_MAX, events=list(_EVENTS), depth=SEARCH_DEPTH
    )
    names = {peer["did"]: peer["name"] for peer in node["peers"] if peer["name"]}
    names = node.get("former_peers", {}) | names | {node["did"]: "this node"}
    happened = activity_lines(lines, names)
    spent = await view.call(spend_operations.show)
    check = await view.call(audit_operations.last_check)
    asks = await waiting(view)
    peers = [row(peer) for peer in node["peers"]]
    removals = [removal for peer in node["peers"] if (removal := peer.get("removal"))]
    reminders = await _reminders(view)
    journals = used_journals(node)
    journal_rows = await _journal_rows(view, journals[:COUNTED_MAX])
    is_new = not (node["agents"] or node["peers"] or journals or node.get("hold"))
    lacking = {
        agent["name"]: lacks[0]
        for agent in node["agents"]
        if (lacks := lacks_of(agent)) and not agent["hint"]
    }
    page = partial(
        view.page,
        "home.j2",
        is_new=is_new,
        models=await view.call(inference_operations.routes) if is_new or lacking else [],
        lacking=lacking,
        target=await _chat_target(view),
        asks=asks,
        faults=[agent for agent in node["agents"] if agent["hint"]],
        health=[*_peers(node["peers"]), *_rest(view, spent, check)],
        count=sum(view.waiting.values()),
        knocks=view.knocks[:NAMED_MAX],
        knocks_left_out=max(0, len(view.knocks) - NAMED_MAX),
        offers=[(peer, journal) for peer in peers for journal in peer["offers"]],
        read_only_offers=await read_only_offers(view),
        removals=removals,
        warnings=_other_warnings(node["warnings"], removals),
        journals=journal_rows[:JOURNALS_MAX],
        conflicted=[item for item in journal_rows if item.info["name"] in view.session.conflicted],
        journals_left_out=len(journals[JOURNALS_MAX:]),
        reminders=reminders,
        changes=await _changes(view, reminders),
        paused=await paused(view),
        happened=happened[:HAPPENED_MAX],
    )
    return await trio.to_thread.run_sync(page)  # there may be hundreds of rows


def _other_warnings(warnings: list[str], removals: list[PeerRemoval]) -> list[str]:
    listed = (*_LISTED, *(removal["hint"] for removal in removals))
    return [warning for warning in warnings if not any(known in warning for known in listed)]


async def _journal_rows(view: View, journals: list[JournalInfo]) -> list[JournalRow]:
    deadline = trio.current_time() + INDEX_S
    peer_gaps = [(peer, gap) for peer in view.node["peers"] for gap in peer.get("gaps", ())]
    peer_gaps.sort(
        key=lambda item: (item[1].get("is_acknowledged", False), "journal" not in item[1])
    )
    rows = []
    for info in journals:
        name = info["name"]
        wait_s = max(0.0, deadline - trio.current_time())
        summary = await view.call(records_operations.summary, name, wait_s=wait_s)
        related = [
            (peer, gap)
            for peer, gap in peer_gaps
            if gap.get("journal") == name or ("journal" not in gap and _is_shared(info))
        ]
        own = [gap for _, gap in related if "journal" in gap]
        # This node's gaps are in both lists, but the peers' gaps are only in the peers' list.
        still_open = [gap for gap in own if not gap.get("is_acknowledged")]
        rows.append(
            JournalRow(
                info,
                summary,
                gaps=summary["gaps"] or still_open,
                acknowledged=len(own) - len(still_open),
                may_have_gap=len(own) < len(related),
                gaps_path=_gaps_path(related[0][0]) if related else "",
            )
        )
    view.session.conflicted.clear()
    for journal in rows:
        view.note_conflicts(journal.info["name"], journal.summary)
    return rows


def _is_shared(info: JournalInfo) -> bool:
    return info["scope"] == "mesh" or bool(info["shares"])


def _gaps_path(peer: PeerInfo) -> str:
    return "/devices" if peer.get("device_role") else "/peers#gaps"


def _unnamed_gaps(peers: list[PeerInfo]) -> Iterator[Health]:
    """Yield a warning for each gap that names no journal, and so has no row of its own."""
    for peer in peers:
        name = peer["name"] or short(peer["did"])
        for gap in peer.get("gaps", ()):
            if "journal" not in gap:
                yield Health("warn", _gaps_path(peer), f"Gap with {name}", f": {gap['text']}")


async def _chat_target(view: View) -> str:
    """Return the agent that Home's message box writes to, or "" if there is none.

    The owner's assistant comes first, so that a private message does not go to someone else's by
    habit. Then comes any other assistant. Among equals, the latest conversation's agent wins.
    """
    peers = view.node["peers"]
    own = [f"self/{agent['name']}" for agent in view.node["agents"]]
    trusted = {peer["did"] for peer in peers}
    devices = [peer["did"] for peer in peers if peer.get("device_role")]
    assistants = {view.address_of(f"{did}/{ASSISTANT}") for did in (view.node["did"], *devices)}
    targets = []
    for info in await view.call(task_operations.conversations, limit=CONVERSATIONS_MAX):
        address = view.address_of(info["target"])
        is_known = address in own or info["target"].partition("/")[0] in trusted
        if is_known and not info.get("is_delegated"):
            targets.append(address)
    targets += own
    if devices and assistants.isdisjoint(targets):
        listed = await view.call(devices_operations.list_)
        targets += (
            view.address_of(f"{device.did}/{agent}") for device in listed for agent in device.agents
        )
    return max(targets, key=lambda to: (to in assistants, _is_assistant(to)), default="")


def _is_assistant(address: str) -> bool:
    return address.endswith(f"/{ASSISTANT}")


async def _changes(
    view: View, reminders: list[schedule_operations.ScheduleInfo]
) -> list[task_operations.ConfirmedChange]:
    """Return the latest changes, except those about a reminder that Home already shows."""
    texts = [reminder.text for reminder in reminders]
    texts += (post.text.removeprefix("Reminder: ") for post in view.posts)

    def is_shown(quote: str) -> bool:
        if quote.endswith("…"):
            return any(text.startswith(quote.removesuffix("…")) for text in texts)
        return bool(quote) and quote in texts

    changes = await view.call(task_operations.recent_changes, limit=CHANGES_MAX)
    return [change for change in changes if not is_shown(change.quote)]


async def _reminders(view: View) -> list[schedule_operations.ScheduleInfo]:
    if not view.node.get("schedules"):
        return []
    return await view.call(schedule_operations.next_reminders, limit=REMINDERS_MAX)


def _is_switched_off(peer: PeerInfo) -> bool:
    """Return whether `peer` is one of the owner's devices, is offline, and has no queued tasks.

    Such a device is probably just switched off, unless something hangs up at its address.
    """
    is_missed = peer["tasks"]["queued"] > 0 or peer.get("cause") in ("unanswered", "address")
    return bool(peer.get("device_role")) and peer["state"] != "linked" and not is_missed


def _is_blocked(peer: PeerInfo) -> bool:
    return peer.get("condition") == "blocked"


def _peers(peers: list[PeerInfo]) -> Iterator[Health]:
    """Yield a health warning for peers that are down, or one summary if all are connected."""
    wanted = [peer for peer in peers if peer["state"] != "idle" and not _is_switched_off(peer)]
    withheld = [peer for peer in peers if peer.get("cause") in WITHHELD]
    # Such a peer is not down: this node refuses to link with it, as a waiting item explains.
    wanted = [peer for peer in wanted if peer.get("cause") not in WITHHELD]
    down = [peer for peer in wanted if peer["state"] != "linked" or _is_blocked(peer)]
    for peer in down[:NAMED_MAX]:
        queued = peer["tasks"]["queued"]
        tasks = "1 task is waiting" if queued == 1 else f"{queued} tasks are waiting"
        name = peer["name"] or short(peer["did"])
        path = "/devices" if peer.get("device_role") else "/peers"
        if _is_blocked(peer) and peer.get("cause") == "clock":
            yield Health("warn", path, f"Tasks are delayed to and from {name}", f": {peer['why']}")
        elif _is_blocked(peer):
            yield Health("warn", path, f"Nothing gets through to {name}", f": {peer['why']}")
        else:
            yield Health("warn", path, f"{name} is down", f", {tasks} for it" if queued else "")
    yield from islice(_unnamed_gaps(peers), NAMED_MAX)
    if len(down) > NAMED_MAX:
        yield Health("warn", "/peers", f"{len(down) - NAMED_MAX} more peers", " are down")
    if withheld:
        count = plural(len(withheld), "peer")
        yield Health("warn", "/peers", count, " cannot link until you decide")
    elif wanted and not down and all(peer.get("device_role") for peer in wanted):
        count = "1 other device" if len(wanted) == 1 else f"{len(wanted)} other devices"
        yield Health("fine", "/devices", count, " online")
    elif wanted and not down:
        yield Health("fine", "/peers", f"{len(wanted)} of {len(wanted)} peers", " linked")


def _rounded(amount: Money) -> str:
    """Format an amount to two decimal places. Model calls cost fractions of a cent."""
    if 0 < amount.micro < MICRO // 100:
        return f"less than 0.01 {amount.currency}"
    return f"{amount.micro / MICRO:.2f} {amount.currency}"


def _rest(view: View, spent: SpendInfo, check: AuditCheck | None) -> Iterator[Health]:
    agents = view.node["agents"]
    sandbox = view.node["sandbox"]
    free = [agent for agent in agents if agent["name"] not in view.agents_on_hold]
    ready = sum(agent["state"] in {"ready", "starting"} and not lacks_of(agent) for agent in free)
    if agents:
        is_fine = ready == len(agents)
        text = (
            f"{ready} {'agent' if ready == 1 else 'agents'}"
            if is_fine
            else f"{ready} of {len(agents)} agents"
        )
        yield Health("fine" if is_fine else "warn", "/agents", text, " ready")
    if sandbox["level"] == "jail":
        yield Health("fine", "/machine", "Agents run in a jail")
    else:
        yield Health("warn", "/machine", "No jail", f": {sandbox['why']}")
    if last := view.node.get("last_copy"):
        yield Health("fine", "/devices", "Backed up", f" on {', '.join(last['holders'])}")
    if spent.halted:
        yield Health("bad", "/spending", "Payments are stopped")
    elif spent.agents:
        sums = ", ".join(map(_rounded, spent.node_spent)) or "Nothing"
        yield Health("fine", "/spending", sums, " spent today")
    if check is not None and check["problems"]:
        yield Health("bad", "/audit", "The audit log was changed")
    elif check is not None:
        yield Health("fine", "/audit", "Audit log", " verified")


ROUTES = (Get("/", home),)
