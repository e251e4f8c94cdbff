"""Forms: CSRF protection, the input kept after an error, and the rules that they offer."""

import json
import random
import re
import time
from contextlib import suppress

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, WouldInherit
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.agents.operations import AgentWishes, PackagePreview
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.directory import operations as directory
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.inference.operations import ProposedRoute
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.mcp import operations as mcp
from akshi_mesh.features.mcp.operations import McpServerInfo, McpToolInfo
from akshi_mesh.features.task import operations as task
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.features.trust.operations import TrustedInfo
from akshi_mesh.gateways.dashboard.keys import with_keys, without_keys
from akshi_mesh.gateways.dashboard.server import ROUTES
from tests.akshi_mesh.gateways.dashboard.pages.world import (
    EVIL,
    PEER,
    RECORD,
    TASK,
    TASK_INFO,
    hostile_node,
)
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, serving

KEY = "s3cr3t/Value+"
PREVIEW = PackagePreview(
    name="clerk",
    version="1",
    description="",
    signer=PEER,
    signer_name="bob",
    digest="ab",
    wishes=AgentWishes(),
    has_libraries=[],
    source="",
    is_installed=False,
    old_version="",
    old_signer="",
    old_wishes=AgentWishes(),
    has=AgentWishes(),
    deployer="",
    left=[],
    wants_more=[],
    missing=[],
    unused=[],
    files=[],
    libraries=[],
    denied=AgentWishes(),
)


def node(changed):
    api = hostile_node()
    api.changed = {**api.changed, **changed}
    return api


def calls(api, operation):
    return [asked for name, asked in api.calls if name == operation.name]


@pytest.mark.job("long")
async def test_every_form_requires_csrf_token_and_same_origin():
    api = hostile_node()
    paths = [re.sub(r"\{\w+\}", "x", route.path) for route, _ in ROUTES if "POST" in route.methods]
    async with serving(api, DashboardConfig(port=0, rate_limit_burst=1_000)) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks")}
        api.calls.clear()
        for path in paths:
            assert (await browser.ask(path, form={"csrf": "old"})).status == 403, path
            assert (await browser.ask(path, form=form, origin="http://a.org")).status == 403, path
    for_the_menu = {"status", "peers_pending", "spend_show", "channels_list", "devices_own_name"}
    assert {name for name, _ in api.calls} == for_the_menu


@pytest.mark.parametrize(
    "recipe",
    [
        f"npx x --api-key {KEY} /tmp",
        f'{{"command": "x", "env": {{"A_TOKEN": "{KEY}"}}}}',
        f'{{"url": "https://a.org", "headers": {{"Authorization": "Bearer {KEY}"}}}}',
        f'{{"command": "x", "args": ["--token", "{KEY}"]}}',
        f"https://a.org/mcp?apiKey={KEY}&b=1",
        "npx x postgres://me:s3cr3t@db/x",
        "https://a.org/s3cr3t0123456789abcdefgh/mcp",
    ],
)
async def test_rejected_server_form_keeps_input_and_hides_keys(recipe):
    api = node({mcp.add: BadRequest(f"it says {KEY}")})
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "agent": "clerk", "name": EVIL}
        typed = {"recipe": recipe, "settings": f"LEVEL={KEY}"}
        for _ in range(3):
            reply = await browser.ask("/tools/new", form=form | typed)
            assert (reply.status, "s3cr3t" in reply.text) == (400, False)
            assert 'value="&lt;script&gt;' in reply.text
            for name in typed:
                shown = re.search(rf'name="{name}"[^>]*>([^<]*)', reply.text)[1]
                typed[name] = shown.replace("&#34;", '"').replace("&amp;", "&")
    assert [(call["recipe"], call["env"]) for call in calls(api, mcp.add)] == [
        (recipe, [f"LEVEL={KEY}"])
    ] * 3


def test_key_placeholders_round_trip_any_text():
    dice = random.Random(26)
    pieces = ["--token", "A_KEY", " ", "=", ":", '"', "'", "\n", "a1" * 12, "x://u:p@", "1", ","]
    for _ in range(2_000):
        text, keys = "".join(dice.choices(pieces, k=12)), {}
        assert with_keys(without_keys(text, keys), keys) == text


@pytest.mark.parametrize(
    ("price", "added"),
    [("0.00USD", {}), ("3", {"price_in": "3USD", "price_out": "3USD", "local": False})],
)
@pytest.mark.parametrize("key", [KEY, ""])
async def test_form_asks_for_the_prices_of_a_local_server(price, added, key):
    route = {"name": "m", "base_url": "http://127.0.0.1:4000/v1"}
    proposed = ProposedRoute(route, False, takes_key=True, has_price=False, is_taken=False)
    result = inference.AddedRoute(route, "runtime.toml", None, "", {})
    api = node({inference.propose: proposed, inference.add: result})
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "url": route["base_url"], "model": "fast"}
        assert "price_in" in (await browser.ask("/models/new", form=form | {"key": key})).text
        assert calls(api, inference.add) == []
        form |= {"has_key": "1", "seen": f"fast at {route['base_url']}"}
        await browser.ask("/models/new", form=form | {"price_in": price, "price_out": price})
    assert [call["route"] for call in calls(api, inference.add)] == [route | added]


async def test_remembered_key_is_sent_only_to_its_original_url():
    def proposed(url):
        route = {"name": "m", "base_url": url}
        return ProposedRoute(
            route, needs_key=False, takes_key=True, has_price=False, is_taken=False
        )

    api = node({inference.offered: ["a", "b"]})
    async with serving(api) as browser:
        await browser.log_in()
        for url, key in (("https://a.org", KEY), ("https://a.org", ""), ("https://b.org", "")):
            form = {"csrf": await browser.csrf("/tasks"), "provider": "xai", "has_key": "1"}
            api.changed[inference.propose] = proposed(url)
            assert KEY not in (await browser.ask("/models/new", form=form | {"key": key})).text
    assert [call["key"] for call in calls(api, inference.offered)] == [KEY, KEY, None]


@pytest.mark.parametrize(
    ("detail", "command", "field"),
    [
        ("agent clerk has no capability database", "allow clerk database", '"database"'),
        ("agent clerk has no capability http_fetch", "clerk http_fetch:HOST", "example.org"),
        (
            "agent clerk has no capability http_fetch (for GET https://a.org)",
            "http_fetch:GET a.org",
            'name="target" value="GET a.org"',
        ),
        ("agent clerk has no capability mcp", "mcp add NAME", "/tools/new?agent=clerk"),
        (
            "GET https://a.org is not in [agents.endpoints] allowed of agent clerk",
            "http_fetch:GET a.org",
            'name="target" value="GET a.org"',
        ),
        ("no_budget_configured: the agent has no [agents.spend]", "--budget", 'name="budget"'),
        (
            f"it may not use mcp here; akshi-node trust add {PEER} --cap mcp --cap journal"
            " --spend AMOUNT/day (for this call alone: --cap mcp:files/read)",
            f"{PEER} --cap mcp:files/read<",
            'name="caps" value="mcp:files/read"',
        ),
    ],
)
async def test_each_page_with_denial_offers_narrowest_rule(detail, command, field):
    records = [{**RECORD, "detail": detail, "originator": PEER}]
    extent = {"first": 1, "last": 7}
    api = node({audit.tail: records, audit.of_tasks: records, audit.extent: extent})
    async with serving(api) as browser:
        await browser.log_in()
        for path in (f"/tasks/{TASK}", "/agents/clerk", "/audit"):
            offer = (await browser.ask(path)).text.partition('data-fragment="offers"')[2]
            offer = offer.partition("</section>")[0]
            assert (command in offer, field in offer, "this machine" in offer) == (True,) * 3, offer


@pytest.mark.parametrize(("direction", "sender"), [("sent", STATUS["did"]), ("received", PEER)])
async def test_refused_sender_is_offered_agent_access_regardless_of_hint(direction, sender):
    refused = {"direction": direction, "final": True, "hint": "ask the owner"}
    api = node({task.get: {**TASK_INFO, **refused, "refused_sender": sender}})
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask(f"/tasks/{TASK}")).text
    assert f"akshi-node trust add {sender} --allow a2a:clerk" in text


@pytest.mark.parametrize(
    ("path", "form", "operation"),
    [
        ("/agents/~file", {"source": "/a.py"}, agents.add_file),
        ("/agents/~builtin", {"builtin": "assistant"}, agents.add_builtin),
        ("/packages/add", {"upload": "ab"}, agents.add),
    ],
)
@pytest.mark.parametrize(
    ("error", "is_offered"),
    [(WouldInherit("the name has data"), True), (BadRequest("no file /a--inherit.py"), False)],
)
async def test_inherit_option_depends_on_error_class(path, form, operation, error, is_offered):
    async with serving(node({operation: error, agents.preview: PREVIEW})) as browser:
        await browser.log_in()
        reply = await browser.ask(path, form={"csrf": await browser.csrf("/tasks"), **form})
    assert (reply.status, 'name="inherit"' in reply.text) == (400, is_offered)


async def test_agent_supplied_text_creates_no_allow_button():
    why, hint = "agent clerk has no capability spend", "akshi-node agents allow clerk spend"
    api = node({task.get: {**TASK_INFO, "why": why, "hint": hint}})
    async with serving(api) as browser:
        await browser.log_in()
        assert "Allow it" not in (await browser.ask(f"/tasks/{TASK}")).text


@pytest.mark.parametrize(
    ("back", "to"),
    [("/audit?agent=a", "/audit?agent=a"), ("//a.org", "/agents/clerk"), ("/\\a", "/agents/clerk")],
)
async def test_allow_form_redirects_only_to_local_path(back, to):
    api = node({agents.allow: agents.RightsGiven("clerk", ("journal",), None, "")})
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "capability": "journal", "back": back}
        assert (await browser.ask("/agents/clerk/allow", form=form)).headers["location"] == to
    assert calls(api, agents.allow) == [
        {"agent": "clerk", "rights": ["journal"], "budget": None, "write": False, "labels": None}
    ]


@pytest.mark.parametrize(
    ("path", "form"),
    [
        ("allow", {"capability": "http_fetch", "target": "a.example"}),
        ("assistant/folder", {"folder": "/"}),
        ("assistant/agent", {"address": "bob/coder"}),
    ],
)
async def test_grant_shows_its_warning_and_the_remedy(path, form):
    warning = agents.GrantWarning("it has no labels", "akshi-node agents labels clerk --on")
    given = agents.RightsGiven("clerk", (), None, "", warnings=(warning,))
    async with serving(node({agents.allow: given, agents.configure: None})) as browser:
        await browser.log_in()
        form = {**form, "csrf": await browser.csrf("/tasks")}
        await browser.ask(f"/agents/clerk/{path}", form=form)
        page = (await browser.ask("/tasks")).text
    assert warning.why in page
    assert warning.hint in page


async def test_tag_rule_is_offered_only_for_known_fleet():
    detail = f"it may not use mcp here; akshi-node trust add {PEER} --tag ci --cap mcp"
    api = node({audit.tail: [{**RECORD, "detail": detail}]})
    async with serving(api) as browser:
        await browser.log_in()
        assert "Allow it" not in (await browser.ask("/agents/clerk")).text
        line = TrustedInfo(PEER, "acme", None, (), (), None, None, "trusted", ("ci",), "fleet")
        api.changed[trust.list_] = [line]
        assert 'name="tag" value="ci"' in (await browser.ask("/agents/clerk")).text


@pytest.mark.parametrize(
    ("hint", "is_shown"),
    [
        ("akshi-node join --accept", True),
        ("if they are all yours: akshi-node join --accept", True),
        ("add --accept", False),  # a form has no flags
    ],
)
async def test_a_hint_with_a_flag_is_shown_only_with_its_command(hint, is_shown):
    async with serving(node({mcp.add: BadRequest("not today", hint=hint)})) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "agent": "clerk", "name": "web"}
        reply = await browser.ask("/tools/new", form=form | {"recipe": "https://a.org/mcp"})
    assert ("--accept" in reply.text) is is_shown


async def test_upload_stops_at_first_refusal():
    api = node({agents.upload: BadRequest("the file is larger than 34 MiB")})
    async with serving(api) as browser:
        await browser.log_in()
        headers = {"content_type": "application/octet-stream", "x_akshi_csrf": "old"}
        assert (await browser.ask("/packages/upload", form={"a": "b"}, **headers)).status == 403
        headers["x_akshi_csrf"] = await browser.csrf("/tasks")
        with suppress(trio.BrokenResourceError):  # the node does not read the rest
            await browser.ask("/packages/upload", form={"a": "b" * (3 << 20)}, **headers)
    (first,) = calls(api, agents.upload)
    assert len(first["data"]) < 2 << 20


async def test_mark_read_only_button_keeps_existing_marks():
    says = json.dumps({"annotations": {"readOnlyHint": True}})
    tools = [
        McpToolInfo("clerk", "files", name, "approved", text, None, b"\1", 0, reads=name == "own")
        for name, text in {"find": says, "list": says, "own": "{}", "write": "{}"}.items()
    ]
    server = McpServerInfo("clerk", "files", "x", "up", "", 4, 0)
    async with serving(node({mcp.list_: [server], mcp.tools: tools})) as browser:
        await browser.log_in()
        text = (await browser.ask("/tools/clerk/files")).text
    assert "only read: find, list." in text
    assert re.findall(r'"hidden" name="reads" value="01 (\w+)"', text) == ["find", "list", "own"]


async def test_changed_tool_is_escaped_and_approved_by_displayed_pin():
    pin, new = bytes(range(32)), json.dumps({"description": EVIL})
    tool = McpToolInfo("clerk", "files", "read", "changed", "{}", new, pin, 0)
    server = McpServerInfo("clerk", "files", "x", "failed", EVIL, 0, 1)
    api = node({mcp.list_: [server], mcp.tools: [tool], mcp.approve: tool})
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/tools/clerk/files")).text
        assert "<script>alert" not in text + (await browser.ask("/tools")).text
        form = dict(re.findall(r'name="(csrf|tool)" value="([^"]*)"', text))
        assert (await browser.ask("/tools/clerk/files/approve", form=form)).status == 303
    assert calls(api, mcp.approve) == [
        {"agent": "clerk", "server": "files", "tool": "read", "pin": pin}
    ]


@pytest.mark.parametrize(
    ("path", "form", "operation", "wanted"),
    [
        (
            "/peers/invite",
            {"hours": "1", "allow": "a2a:*", "spend": "2USD"},
            invite.make,
            {"allow": ["a2a:*"], "spend": "2USD/day"},
        ),
        ("/peers/trust", {"did": PEER, "called": "bob"}, trust.add, {"did": PEER, "name": "bob"}),
        (f"/peers/{PEER}/untag", {"tag": "ci"}, trust.remove, {"who": PEER, "tag": "ci"}),
        (f"/peers/{PEER}/cap", {"cap": "mcp:a/b"}, trust.remove, {"who": PEER, "cap": "mcp:a/b"}),
        (
            "/agents/~builtin",
            {"folders": "\"/My Papers\"\r\n '~/a' \n“/b”\nfile:///c%20d\n/Ann's '1'"},
            agents.add_builtin,
            {"folders": ["/My Papers", "~/a", "/b", "/c d", "/Ann's '1'"]},
        ),
        ("/agents/~file", {"source": '"/a b.py"'}, agents.add_file, {"path": "/a b.py"}),
        ("/agents/~file", {"source": "/a.py"}, agents.add_file, {"labels": None}),
        ("/agents/~builtin", {"no_labels": "on"}, agents.add_builtin, {"labels": False}),
        ("/tools/new", {"world": "own"}, mcp.add, {"world": "own"}),
        (
            "/agents/clerk/allow",
            {"capability": "filesystem", "target": '"/a b"'},
            agents.allow,
            {"rights": ["filesystem:/a b"]},
        ),
        ("/deployments/clerk/rollback", {}, deploy.rollback, {"agent": "clerk"}),
        ("/deployments/clerk/remove", {}, deploy.remove, {"agent": "clerk"}),
        ("/deployments/clerk/forget", {}, deploy.forget, {"agent": "clerk"}),
    ],
)
async def test_form_calls_its_operation_and_shows_error(path, form, operation, wanted):
    api = node({operation: BadRequest("not today")})
    async with serving(api) as browser:
        await browser.log_in()
        reply = await browser.ask(path, form={"csrf": await browser.csrf("/tasks"), **form})
    (asked,) = calls(api, operation)
    assert (reply.status, "not today" in reply.text.lower()) == (400, True)
    assert {key: asked[key] for key in wanted} == wanted


async def test_machines_shows_missing_model_release_and_last_seen():
    clerk = directory.ListedAgent("g1/clerk", "", (), directory.AgentHealth("no-model", "1", 0, 0))
    found = (
        directory.Machine(PEER, "g1", (), "linked", (clerk,), "direct", release="0.2.0"),
        directory.Machine(PEER, "g2", (), "absent", seen_ms=1_800_000_000_000),
    )
    listed = directory.MachineList(found, 2, 2, 0, {}, 3.0)
    async with serving(node({directory.machines: listed, deploy.status: []})) as browser:
        await browser.log_in()
        page = (await browser.ask("/machines")).text
    assert all(
        expected in page for expected in ("lacks its model", "release 0.2.0", "last seen <time")
    )


async def test_machines_shows_a_connection_error_in_the_link_column():
    down = directory.Machine("did:key:other", "g2", (), "absent", why="refused", release="0.4.0")
    listed = directory.MachineList((down,), 1, 1, 0, {}, 3.0)
    async with serving(node({directory.machines: listed, deploy.status: []})) as browser:
        await browser.log_in()
        page = (await browser.ask("/machines")).text
    name, link, agents_cell = page.partition("<tbody>")[2].split("<td")
    assert "Refused" in link
    assert "Refused" not in agents_cell
    assert 'nowrap">release 0.4.0<' in name


REFUSAL = "agent clerk has no capability database"


@pytest.mark.parametrize(
    ("detail", "why", "shown"),
    [
        (REFUSAL, f"capability-denied: {REFUSAL}", ["may not use the agent&#39;s database"]),
        (REFUSAL, "out of ink", ["may not use the agent&#39;s database", "out of ink"]),
        ("no such table", "not-allowed: no such table", ["no such table"]),
    ],
)
async def test_chat_shows_denial_once(detail, why, shown):
    failed = {"state": "TASK_STATE_FAILED", "why": why}
    message = {"messageId": "1", "parts": [{"text": "hi"}]}
    turn = {"task_id": TASK, "kind": "task", "text": "hi", "message": message, **failed}
    turn["at_ms"] = time.time_ns() // 1_000_000  # the calls of older tasks are cached
    records = [{**RECORD, "detail": detail}]
    results = {
        task.turns: [turn],
        task.conversations: [],
        task.conversation: {"target": f"{PEER}/clerk", "context_id": "c", "title": "hi"},
        task.steps: [],
        task.confirmations: [],
        task.get: {**TASK_INFO, **failed},
        audit.calls_at: records,
        audit.of_tasks: records,
    }
    async with serving(node(results)) as browser:
        await browser.log_in()
        page = (await browser.ask("/chat/self/clerk?c=c")).text
    assert [page.count(text) for text in shown] == [1] * len(shown)
    assert not re.search(f"{REFUSAL}|capability-denied|not-allowed", page)


@pytest.mark.parametrize(("is_on", "value"), [(False, "on"), (True, "off")])
async def test_labels_page_states_the_cost_of_asking_less_and_switches_it(is_on, value):
    found = agents.AgentLabels("a", True, (), (), (), {}, (), ask_less=is_on)
    api = node({agents.labels: found, agents.change_labels: {"note": ""}})
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask("/agents/a/labels")).text
        form = {"csrf": await browser.csrf("/tasks"), "value": value}
        await browser.ask("/agents/a/labels/ask-less", form=form)
    assert agents.ASK_LESS_COST in page
    assert f'name="value" value="{value}"' in page
    assert calls(api, agents.change_labels)[0]["ask_less"] is not is_on
