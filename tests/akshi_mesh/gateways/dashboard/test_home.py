"""The home page lists what needs the user first, and gives a hint for each problem."""

import html
import re
from dataclasses import replace
from typing import Any

import pytest

from akshi_mesh.config.model import NO_MODEL_NOTE
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.mcp import operations as mcp_operations
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers import operations as peers_operations
from akshi_mesh.features.peers.operations import PendingPeer
from akshi_mesh.features.schedule import operations as schedule_operations
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.task.operations import ConfirmedChange
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.gateways.dashboard.wording import activity_line
from sandbox.audit import AuditEvent
from sandbox.rules.budget import Money
from tests.akshi_mesh.gateways.dashboard.approval_requests import HOSTILE, question
from tests.akshi_mesh.gateways.dashboard.audit_records import line
from tests.akshi_mesh.gateways.dashboard.pages.world import TASK_INFO, peer
from tests.akshi_mesh.gateways.dashboard.serving import NOTHING_SPENT, STATUS, FakeApi, serving

AGENT = {"name": "clerk", "state": "ready", "why": "", "hint": "", "lacks": []}
PEER = {
    "did": "did:key:z6MkPeer",
    "name": "studio",
    "state": "linked",
    "why": "",
    "hint": "",
    "via": "",
    "next_try_s": None,
    "round_trip_ms": 0.4,
    "tasks": {"queued": 0},
    "offers": [],
    "release": "0.2.0",
    "lacks": [],
    "upgrade": "",
}


async def page(changed: dict[Any, Any], path: str = "/") -> str:
    async with serving(FakeApi(changed)) as browser:
        await browser.log_in()
        reply = await browser.ask(path)
        assert reply.status == 200
        return reply.text


async def test_a_new_node_shows_the_first_steps() -> None:
    text = await page({})
    assert "Add an agent" in text
    assert text.index('href="/models/new"') < text.index('href="/agents/~new"')


async def test_home_lists_and_counts_waiting_items_first() -> None:
    waits = question("journal.append", "", "milk")
    answered = question("journal.append", "", "bread", answer="approve")
    status = STATUS | {"agents": [AGENT], "approvals_waiting": 1}
    text = await page(
        {node_operations.status: status, approvals_operations.list_: [waits, answered]}
    )
    assert "1 item is waiting for you" in text
    assert "“milk”" in text
    assert "“bread”" not in text


async def test_task_list_names_the_sender_and_state() -> None:
    working = TASK_INFO | {"title": "milk", "why": "", "created_ms": 1_000}
    failed = working | {"id": "ef" * 32, "title": HOSTILE, "state": "TASK_STATE_FAILED"}
    failed["final"] = True
    status = STATUS | {"agents": [AGENT], "peers": [PEER | {"did": TASK_INFO["peer"]}]}
    text = await page(
        {node_operations.status: status, task_operations.list_: [failed, working]}, "/tasks"
    )
    assert "in progress" in text
    assert "for studio" in text
    assert "<script>alert" not in text


async def test_paused_task_is_listed_as_waiting_with_its_error() -> None:
    held = TASK_INFO | {"title": "milk", "is_held": True, "direction": "received", "expires_ms": 1}
    warning = "task abab is paused: akshi-node task resume abab"
    status = STATUS | {"agents": [AGENT], "tasks_held": 1, "warnings": [warning]}
    whole = held | {"error": "Traceback\nKeyError: <iban>"}
    text = await page(
        {node_operations.status: status, task_operations.list_: [held], task_operations.get: whole}
    )
    assert "1 item is waiting for you" in text
    assert "is paused at “milk”" in text
    assert "<code>KeyError: &lt;iban&gt;</code>" in text
    assert all(f'action="/tasks/{held["id"]}/{verb}"' in text for verb in ("resume", "cancel"))
    assert warning not in text, "once is enough"


@pytest.mark.parametrize(
    ("path", "operation", "result"),
    [
        (f"/tasks/{TASK_INFO['id']}/resume", task_operations.resume, TASK_INFO),
        (f"/tasks/{TASK_INFO['id']}/cancel", task_operations.cancel, TASK_INFO),
        ("/tasks/~resume", task_operations.resume_all, [TASK_INFO["id"]]),
    ],
)
async def test_button_of_a_paused_task_acts_and_returns_home(path, operation, result) -> None:
    api = FakeApi({operation: result})
    async with serving(api) as browser:
        await browser.log_in()
        reply = await browser.ask(path, form={"csrf": await browser.csrf("/tasks"), "from": "home"})
    assert reply.headers["location"] == "/"
    assert operation.name in dict(api.calls)


async def test_menu_shows_waiting_count_for_each_page() -> None:
    """The items are a journal that a peer offers, an unknown machine and a changed agent."""
    changed = AGENT | {"hint": "akshi-node agents reload clerk"}
    status = STATUS | {"agents": [changed], "peers": [PEER | {"offers": ["recipes"]}]}
    knock = PendingPeer("did:key:z6MkStranger", "192.0.2.1", 0, 0, 1, "pending")
    text = await page({node_operations.status: status, peers_operations.pending: [knock]})
    assert "<title>(3) Home" in text
    assert "3 items are waiting for you" in text
    for name, count in (("Agents", 1), ("Devices", 2)):
        assert f'{name}<span class="count"><span class="hidden">, waiting: </span>{count}<' in text
    assert "<b>studio</b> offers you its journal “recipes”" in text


async def test_request_from_peer_task_names_peer() -> None:
    asks = [question("journal.append", "", "milk", originator=PEER["did"])]
    status = STATUS | {"agents": [AGENT], "peers": [PEER], "approvals_waiting": 1}
    assert "For studio, in the task" in await page(
        {node_operations.status: status, approvals_operations.list_: asks}
    )


async def test_request_from_api_client_names_client() -> None:
    asks = [question("journal.append", "", "milk", client="editor")]
    status = STATUS | {"agents": [AGENT], "approvals_waiting": 1}
    assert "For editor, in the task" in await page(
        {node_operations.status: status, approvals_operations.list_: asks}
    )


async def test_problem_is_shown_with_its_hint() -> None:
    broken = AGENT | {"state": "stopped", "why": "its source has changed", "hint": "akshi-node x"}
    down = PEER | {"state": "down", "tasks": {"queued": 2}}
    text = await page({node_operations.status: STATUS | {"agents": [broken], "peers": [down]}})
    assert "its source has changed" in text
    assert '<pre class="small">akshi-node x</pre>' in text
    assert "studio is down" in text
    assert "2 tasks are waiting for it" in text
    assert "0 of 1 agents" in text


async def test_agent_without_model_is_shown_as_not_ready() -> None:
    lack = {"state": "no-model", "why": "this node has no model", "hint": "akshi-node models add"}
    note = f"runtime.toml:3: {NO_MODEL_NOTE}"
    status = STATUS | {"agents": [AGENT | {"lacks": [lack]}], "warnings": [note]}
    text = await page({node_operations.status: status})
    assert "1 item is waiting for you" in text
    assert "This node has no model" in text
    assert 'href="/models/new"' in text
    assert "0 of 1 agents" in text
    assert "runtime.toml:3" not in text


@pytest.mark.parametrize("event", ["asked", "approved", "denied", "expired"])
def test_tool_call_event_names_tool_and_server(event: str) -> None:
    call = {"function": "mcp.call-tool", "detail": "mcp.call-tool mail/send_email"}
    found = activity_line(line(event, **call), {})
    assert found is not None
    assert found.rest.startswith("to use the tool “send email” of mail")
    assert not found.why


def test_approval_note_is_not_parsed_as_tool_name() -> None:
    found = activity_line(line("approved", function="mcp.call-tool", detail="yes/no"), {})
    assert found is not None
    assert found.rest == "to use a tool: yes/no"


def test_prompt_without_model_is_shown_as_failed_not_denied() -> None:
    why = "no [router] is configured on this node"
    refusal = line("refused", function="inference.prompt", code="unavailable", detail=why)
    found = activity_line(refusal, {})
    assert found is not None
    assert (found.did, found.why) == ("failed", "this node has no model")


async def test_pending_peers_are_counted_and_list_is_capped() -> None:
    knocks = [
        PendingPeer(f"did:key:z6MkStranger{n}", HOSTILE, 0, 0, 1, "pending") for n in range(9)
    ]
    ignored = PendingPeer("did:key:z6MkIgnored", "192.0.2.1", 0, 0, 1, "ignored")
    status = STATUS | {"peers": [PEER]}
    text = await page(
        {node_operations.status: status, peers_operations.pending: [*knocks, ignored]}
    )
    assert "9 items are waiting for you" in text
    assert text.count("An unknown machine</b>") == 3
    assert "6 more want to connect" in text
    assert "<script>alert" not in text


@pytest.mark.parametrize("event", AuditEvent)
def test_each_audit_event_has_description(event: AuditEvent) -> None:
    found = activity_line(line(event.value), {})
    assert found is not None
    assert found.did


def test_deployment_events_are_described_without_intermediate_steps() -> None:
    def told(code, **facts):
        found = activity_line(line("agent", code=code, detail="why", facts=facts), {"did:b": "bob"})
        return found and (found.agent, found.did, found.rest, found.why)

    assert told("deploy-running", to="did:b") == ("clerk", "is running", "on bob", "")
    failed = told("deploy-failed", **{"from": "did:b"})
    assert failed == ("clerk", "did not start", "here; bob sent it", "why")
    assert told("deploy-fetching", to="did:b") is None


async def test_hostile_audit_text_is_escaped() -> None:
    status = STATUS | {
        "agents": [AGENT | {"name": HOSTILE, "why": HOSTILE, "hint": HOSTILE}],
        "peers": [PEER | {"name": HOSTILE, "state": "down"}],
        "warnings": [HOSTILE],
    }
    lines = [
        line(
            event.value, agent=HOSTILE, detail=HOSTILE, function=HOSTILE, facts={"subject": HOSTILE}
        )
        for event in AuditEvent
    ]
    text = await page({node_operations.status: status, audit_operations.tail: lines})
    assert "<script>alert" not in text
    assert "<b onclick" not in text


def menu(text: str) -> list[str]:
    return re.findall(r'<li><a href="([^"]*)"', text.partition("<nav")[2].partition("</nav>")[0])


async def test_menu_shows_only_features_in_use() -> None:
    always = ["/", "/chat", "/approvals", "/devices", "/agents", "/models", "/tasks"]
    always += ["/audit", "/machine"]
    async with serving(FakeApi({mcp_operations.list_: []})) as browser:
        await browser.log_in()
        home, tools = (await browser.ask("/")).text, (await browser.ask("/tools")).text
    assert menu(home) == always
    assert '<a href="/tools">give an agent tools</a>' in home
    assert set(menu(tools)) == {*always, "/tools"}
    status = STATUS | {
        "agents": [AGENT | {"mcp_servers": ["mail"], "version": "1.0"}],
        "peers": [PEER, PEER | {"name": "attic"}],
        "journals": [{"name": "notes", "entries": 1, "scope": "local"}],
    }
    halted = replace(NOTHING_SPENT, halted=True)
    used = menu(await page({node_operations.status: status, spend_operations.show: halted}))
    more = {"/tools", "/packages", "/journals", "/spending"}
    assert set(used) == {*always, *more}


async def test_home_links_to_every_page_that_the_menu_leaves_out():
    async with serving() as browser:
        await browser.log_in()
        linked = set(re.findall(r'<a href="([^"]*)"', (await browser.ask("/")).text))
        linked |= set(re.findall(r'<a href="([^"]*)"', (await browser.ask("/devices")).text))
        assert {path for path in browser.dashboard._pages if path.count("/") == 1} <= linked


async def test_home_shows_reminders_and_confirmed_changes_as_text():
    reminder = ScheduleInfo("clerk", "once", HOSTILE + "x" * 9_000, 82_800_000, None, "", "", "")
    change = ConfirmedChange("ab" * 32, "clerk", 1_000, "Fact stored:", f"tea {HOSTILE}")
    text = await page(
        {
            node_operations.status: STATUS | {"agents": [AGENT], "schedules": 1},
            schedule_operations.next_reminders: [replace(reminder, timezone="Asia/Tokyo")],
            task_operations.recent_changes: [change],
        }
    )
    assert "Fri 2 Jan 1970, 08:00 (Asia/Tokyo)" in text
    assert 'Fact stored:<br><code class="typed">tea &' in text
    assert f'href="/tasks/{change.task_id}"' in text
    assert "<script>alert" not in text
    assert "x" * 200 not in text


@pytest.mark.parametrize(("micro", "total"), [(3_117, "less than 0.01 USD"), (330_750, "0.33 USD")])
async def test_home_lists_purchases_but_only_sums_up_model_calls(micro, total):
    model = {"amount": "0.003117USD", "rail": "inference", "payee": "http://127.0.0.1:8099"}
    purchase = {"amount": "0.30EUR", "rail": "ledger", "payee": "map store"}
    spent = replace(NOTHING_SPENT, agents=("clerk",), node_spent=(Money(micro, "USD"),))
    text = await page(
        {
            node_operations.status: STATUS | {"agents": [AGENT]},
            audit_operations.tail: [line("spent", facts=facts) for facts in (model, purchase)],
            spend_operations.show: spent,
        }
    )
    assert "0.30 EUR to map store" in text
    assert f">{total}</a> spent today" in text
    assert "127.0.0.1:8099" not in text


@pytest.mark.parametrize(
    ("function", "words"),
    [("append-note", "write notes"), ("keep-file", "write notes"), ("read-file", "read files")],
)
def test_activity_tells_writing_from_reading(function, words):
    assert activity_line(line("asked", function=f"filesystem.{function}"), {}).rest == f"to {words}"


@pytest.mark.parametrize(
    ("cause", "title"),
    [("disk", "Nothing gets through to"), ("clock", "Tasks are delayed to and from")],
)
async def test_home_says_what_a_blocked_link_holds_back(cause: str, title: str) -> None:
    why = f"its {cause} has a problem"
    peers = [PEER | {"condition": "blocked", "cause": cause, "why": why}]
    text = await page({node_operations.status: STATUS | {"agents": [AGENT], "peers": peers}})
    assert f"{title} studio" in text
    assert why in text
    assert "1 of 1 peers" not in text


@pytest.mark.parametrize(
    ("more", "shown"), [({}, "1 gap"), ({"is_acknowledged": True}, "1 acknowledged gap")]
)
async def test_gap_with_a_peer_is_shown_with_its_journal_and_on_the_peers_page(more, shown):
    gap = {"text": "studio lacks 2 entries", "hint": "on studio", "journal": "stock", **more}
    status = STATUS | {
        "peers": [peer("studio", gaps=[gap])],
        "journals": [{"name": name, "entries": 1, "scope": "mesh"} for name in ("log", "stock")],
    }
    home = await page({node_operations.status: status})
    assert re.search(f">log<.*no known gaps.*>stock<.*{shown}", home, re.S)
    assert home.count("no known gaps") == 1
    answers = {node_operations.status: status, trust.list_: [], invite.list_: []}
    peers = await page(answers, "/peers")
    assert peers.count("studio lacks 2 entries") == 1
    assert bool(re.search('class="note warn".*studio lacks', peers)) != bool(more)


@pytest.mark.parametrize(("role", "path"), [("", "/peers#gaps"), ("member", "/devices")])
async def test_gap_that_names_no_journal_is_linked_from_home(role, path):
    gap = {"text": "this node has used up its quota on studio", "hint": ""}
    share = {"kind": "node", "name": "studio", "read_only": False}
    status = STATUS | {
        "peers": [peer("studio", gaps=[gap], device_role=role)],
        "journals": [
            {"name": "stock", "entries": 1, "scope": "mesh", "shares": []},
            # `journal share` and invitations leave the scope as it is.
            {"name": "notes", "entries": 1, "scope": "local", "shares": [share]},
            {"name": "diary", "entries": 1, "scope": "local", "shares": []},
        ],
    }
    home = await page({node_operations.status: status})
    states = re.findall("may have a gap|no known gaps", home)
    assert states == ["may have a gap", "may have a gap", "no known gaps"]
    assert f'<a href="{path}">Gap with studio</a>: {gap["text"]}' in home


async def test_each_command_of_a_gap_stands_alone_and_names_this_nodes_home(monkeypatch):
    monkeypatch.setattr("akshi_mesh.presentation.diagnostics._anywhere", ["--home", "'/srv/a, b'"])
    hint = (
        "if they are wanted, on studio, run: akshi-node journal share stock --with 'x; y'; "
        "otherwise, run here: akshi-node journal erase stock --refused --output stock.tar.gz"
    )
    status = STATUS | {"peers": [peer("studio", gaps=[{"text": "differs", "hint": hint}])]}
    answers = {node_operations.status: status, trust.list_: [], invite.list_: []}
    peers = html.unescape(await page(answers, "/peers"))
    assert re.findall('<code class="command">(.*?)</code>', peers) == [
        "akshi-node journal share stock --with 'x; y'",
        "akshi-node --home '/srv/a, b' journal erase stock --refused --output stock.tar.gz",
    ]
