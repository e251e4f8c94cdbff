"""What an owner sees every day: Home, due reminders, facts, conversations and the sidebar."""

import re
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.devices import operations as devices
from akshi_mesh.features.devices.operations import GroupDeviceInfo
from akshi_mesh.features.directory import operations as directory
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.memory.operations import StoredFact
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.task import operations as task
from akshi_mesh.features.task.conversations import info_of
from akshi_mesh.features.task.operations import AgentStep, ConfirmedChange
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.gateways.dashboard import tool_calls
from akshi_mesh.gateways.dashboard.host_calls import host_calls
from sync.tasks.conversations import sent_conversation
from tests.akshi_mesh.gateways.dashboard.audit_records import line
from tests.akshi_mesh.gateways.dashboard.pages.world import AGENT, EVIL, PEER, TASK, TASK_INFO, peer
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, FakeApi, compiled_templates, serving

ASSISTANT = AGENT | {"name": "assistant", "state": "ready", "why": "", "hint": ""}
RESEARCH = ASSISTANT | {"name": "research"}
SERVER = peer("server", state="linked", why="", offers=[], device_role="full")
HERE = f"{STATUS['did']}/assistant"
POST = {
    "number": 1,
    "id": TASK,
    "target": HERE,
    "context_id": "monday",
    "text": f"Call the dentist {EVIL}",
    "at_ms": 1_000,
    "is_read": False,
    "reason": "reminder",
}


def api_with(changed=None, **status):
    return FakeApi({node.status: STATUS | {"agents": [ASSISTANT]} | status, **(changed or {})})


async def shown(api, path="/"):
    async with serving(api) as browser:
        await browser.log_in()
        reply = await browser.ask(path)
    assert reply.status == 200
    assert "<script>alert" not in reply.text
    return reply.text


def conversation(target, name="monday"):
    return {"context_id": name, "target": target, "title": f"about {name}", "updated_ms": 1_000}


@pytest.mark.parametrize(
    ("own", "talked_to", "on_server", "expected"),
    [
        ([RESEARCH, ASSISTANT], [], (), "self/assistant"),
        ([ASSISTANT], [f"{PEER}/assistant"], (), "server/assistant"),
        ([RESEARCH], [], ("assistant",), "server/assistant"),
        ([RESEARCH], [HERE, "did:key:z6MkGone/assistant"], (), "self/research"),
    ],
)
async def test_home_opens_on_a_message_box_for_the_assistant(own, talked_to, on_server, expected):
    changed = {
        task.conversations: list(map(conversation, talked_to)),
        devices.list_: [GroupDeviceInfo(PEER, "server", "full", "online", agents=on_server)],
    }
    text = await shown(api_with(changed, agents=own, peers=[SERVER]))
    assert (
        re.search(r'<main.*?<form [^>]*action="([^"]*)"', text, re.DOTALL)[1] == f"/chat/{expected}"
    )


@pytest.mark.parametrize(("own", "expected"), [([ASSISTANT], "self"), ([], "bob")])
async def test_message_box_writes_to_someone_elses_assistant_only_without_an_own(own, expected):
    bob = peer("bob", state="linked", why="", offers=[])
    changed = {task.conversations: [conversation(f"{PEER}/assistant")]}
    text = await shown(api_with(changed, agents=own, peers=[bob]))
    assert f'<form class="reply" method="post" action="/chat/{expected}/assistant"' in text


@pytest.mark.parametrize("path", ["/", "/approvals", "/tasks"])
async def test_due_reminder_shows_its_text_once_on_each_page(path):
    changed = {task.unread: [POST], task.last_post: 1}
    assert (await shown(api_with(changed, unread_posts=1), path)).count("Call the dentist") == 1


@pytest.mark.parametrize(("back", "to"), [("/tasks", "/tasks"), ("//example.com", "/")])
async def test_marking_a_reminder_as_read_stays_on_the_page(back, to):
    api = api_with({task.mark_read: None})
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf(), "c": "monday", "post": TASK, "back": back}
        reply = await browser.ask("/chat/self/assistant/read", form=form)
    assert reply.headers["location"] == to
    assert dict(api.calls)[task.mark_read.name]["post_id"] == TASK


async def test_shortened_post_cannot_be_marked_as_read():
    changed = {task.unread: [POST | {"text": "x" * 9_000, "reason": "changes"}], task.last_post: 1}
    text = await shown(api_with(changed, unread_posts=1))
    assert "Read all" in text
    assert "Mark as read" not in text


async def test_home_shows_an_upcoming_reminder_once():
    changed = {
        schedule.next_reminders: [
            ScheduleInfo("assistant", "once", "Pay rent", 1, None, "", "", "")
        ],
        task.recent_changes: [ConfirmedChange(TASK, "assistant", 1, "Reminder set:", "Pay rent")],
        task.list_: [TASK_INFO | {"title": "Remind me: Pay rent"}],
    }
    assert (await shown(api_with(changed, schedules=1))).count("Pay rent") == 1


async def test_home_keeps_a_change_whose_words_are_part_of_a_reminder():
    changed = {
        schedule.next_reminders: [
            ScheduleInfo("assistant", "once", "buy milk", 1, None, "", "", "")
        ],
        task.recent_changes: [ConfirmedChange(TASK, "assistant", 1, "Added to shopping:", "milk")],
    }
    assert "Added to shopping" in await shown(api_with(changed, schedules=1))


async def test_newer_posts_do_not_hide_a_due_reminder():
    others = [POST | {"id": f"{n:064x}", "text": "News", "reason": "scheduled"} for n in range(9)]
    changed = {task.unread: [POST | {"reason": "reminder"}, *others], task.last_post: 10}
    assert "Call the dentist" in await shown(api_with(changed, unread_posts=10), "/tasks")


async def test_home_does_not_report_the_first_start_of_an_agent_as_an_approval():
    started = line("agent", code="approved", agent="research")
    assert "research" not in await shown(api_with({audit.tail: [started]}))


async def test_facts_have_a_page_in_the_menu():
    api = api_with({memory.list_: [StoredFact(1, "assistant", "self", f"tea {EVIL}", 1, False)]})
    assert '<li><a href="/memory"' in await shown(api)
    assert "tea &lt;" in await shown(api, "/memory")


async def test_conversations_that_an_agent_started_are_folded():
    found = [
        conversation(HERE),
        conversation(HERE, "assistant-0123456789ab") | {"is_delegated": True},
    ]
    text = await shown(api_with({task.conversations: found, directory.agents: []}), "/chat")
    own, _, delegated = text.partition("Started by your agents")
    assert "about monday" in own
    assert "about assistant-" in delegated
    assert "about assistant-" not in own


@pytest.mark.parametrize(
    ("name", "client", "expected"),
    [
        ("assistant-0123456789ab", None, True),
        ("0123456789ab", None, False),
        ("assistant-0123456789ab", "editor", False),
    ],
)
def test_conversation_is_marked_if_an_agent_started_it_for_the_owner(name, client, expected):
    table = SimpleNamespace(expires_ms=lambda _: None)
    info = info_of(sent_conversation(bytes(32), "research", name, client), table)
    assert info.get("is_delegated", False) == expected


async def test_own_device_that_is_down_links_to_the_page_that_lists_it():
    api = api_with(peers=[SERVER | {"state": "down"}])
    assert '<a href="/devices">server is down' in await shown(api)
    assert f'href="/peers/{PEER}"' not in await shown(
        api_with({trust.list_: [], invite.list_: []}, peers=[SERVER], agents=[]), "/peers"
    )


@pytest.mark.parametrize("function", ["memory.recall", "memory.ordinary-facts"])
def test_reading_the_memory_is_not_listed_as_a_tool(function):
    (call,) = host_calls(
        [line("allowed", function=function) | {"task_id": TASK, "number": 1, "count": 1}]
    )
    assert not tool_calls._is_tool(call)


@pytest.mark.parametrize(
    ("title", "status", "expected"),
    [
        ("researched “rent”", "completed", "researched “rent”"),
        ("researched “rent”", "running", "research “rent”"),
        ("added to Shopping", "failed", "add to Shopping"),
        ("server/helper: forgot a fact", "unfinished", "server/helper: forget a fact"),
        ("frobnicated it", "running", "frobnicated it"),
    ],
)
def test_step_is_in_the_past_tense_only_once_it_has_happened(title, status, expected):
    work = compiled_templates(str).get_template("work.j2").module
    assert f">{expected}<" in work.step(AgentStep(1, "tool", title, status, None, ""))


async def test_sidebar_names_the_device_instead_of_its_key_and_port():
    text = await shown(api_with({devices.own_name: "laptop"}, listen="0.0.0.0:4820"))
    sidebar = text.partition("<nav")[2].partition("</nav>")[0]
    assert "<b>laptop</b>" in sidebar
    assert not re.search("z6Mk|4820", sidebar)


@pytest.mark.parametrize(("typed", "zone"), [("Berlin", "Europe/Berlin"), ("local", "local")])
async def test_time_zone_may_be_a_city(typed, zone):
    api = api_with({agents.configure: None})
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf(), "timezone": typed}
        await browser.ask("/agents/assistant/settings", form=form)
    assert dict(api.calls)[agents.configure.name]["timezone"] == zone


async def test_invitation_sends_an_own_device_to_the_command_that_adds_it_to_the_group():
    text = await shown(api_with(), "/peers/invite")
    assert 'name="own_device"' not in text
    assert " devices add" in text


async def test_menu_has_one_entry_for_all_machines():
    api = api_with(peers=[SERVER, peer("bob", offers=[]), peer("eve", offers=[])])
    menu = (await shown(api)).partition("<nav")[2].partition("</nav>")[0]
    assert re.findall(r'href="(/devices|/peers|/machines)"', menu) == ["/devices"]
