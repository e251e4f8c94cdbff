"""The agent pages: permissions, state and the owner's actions."""

import re
from dataclasses import replace

import pytest

from akshi_mesh.features.agents import operations
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.trust import operations as trust
from tests.akshi_mesh.gateways.dashboard.pages.world import AGENT, hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import serving


async def test_approve_form_sends_displayed_cid() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        assert 'name="cid" value="bafk2"' in (await browser.ask("/agents/clerk")).text
        form = {"csrf": await browser.csrf("/tasks"), "cid": "bafk2"}
        assert (await browser.ask("/agents/clerk/approve", form=form)).status == 303
        without = await browser.ask("/agents/clerk/approve", form={"csrf": form["csrf"]})
        assert without.status == 400
    assert [asked for name, asked in api.calls if name == operations.reload.name] == [
        {"agent": "clerk", "cid": "bafk2"}
    ]


@pytest.mark.parametrize(("to", "status"), [("start", 303), ("forget", 400)])
async def test_agent_action_route_allows_start_but_not_forget(to: str, status: int) -> None:
    async with serving(hostile_node()) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks")}
        assert (await browser.ask(f"/agents/clerk/{to}", form=form)).status == status


async def test_unchanged_page_returns_304() -> None:
    """An open page then only costs a 304 response per poll."""
    async with serving(hostile_node()) as browser:
        await browser.log_in()
        for path in ("/agents", "/agents/clerk", "/peers", "/tasks"):
            first = await browser.ask(path, x_akshi_live="1")
            again = await browser.ask(path, x_akshi_live="1", if_none_match=first.headers["etag"])
            assert (first.status, again.status) == (200, 304), path


async def test_workspace_and_own_device_are_shown_as_permissions() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        assert "Code" not in (await browser.ask("/agents")).text
        assert "It sees all" not in (await browser.ask("/peers")).text
        api.changed[operations.caps] = replace(api.changed[operations.caps], workspace="/srv/shop")
        api.changed[trust.list_] = [replace(api.changed[trust.list_][0], approves=True)]
        agents, peers = (await browser.ask("/agents")).text, (await browser.ask("/peers")).text
    assert '<td data-is="Code">' in agents
    assert "changes and runs a copy of /srv/shop" in agents
    assert "It sees all approval requests" in peers


@pytest.mark.parametrize(
    ("before", "typed", "saved"),
    [
        ("local", "europe/berlin", ["Europe/Berlin"]),
        ("Asia/Tokyo", "", ["local"]),
        ("", "", [None]),
        ("local", "Berlinn", []),
    ],
)
async def test_settings_form_saves_only_a_known_time_zone(before, typed, saved):
    api = hostile_node()
    api.changed[node.status] |= {"agents": [AGENT | {"timezone": before}]}
    api.changed[operations.configure] = None
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "timezone": typed}
        reply = await browser.ask("/agents/clerk/settings", form=form)
    calls = [asked for name, asked in api.calls if name == operations.configure.name]
    assert [asked.get("timezone") for asked in calls] == saved
    assert ("did you mean &#34;Europe/Berlin" in reply.text) == (not saved)


async def test_buttons_name_a_writable_folder_by_its_path():
    api = hostile_node()
    folders = {"capabilities": ["filesystem"], "folders": ["/a", "/b"], "writable": ["/b"]}
    api.changed[node.status] |= {"agents": [AGENT | folders]}
    covered = {"filesystem": ["/a", "/b (writable)"]}
    api.changed[operations.caps] = replace(api.changed[operations.caps], capabilities=covered)
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/agents/clerk")).text
    assert re.findall(r'name="right" value="filesystem:([^"]*)"', text) == ["/a", "/b"] * 2


@pytest.mark.parametrize(("box", "is_writable"), [({}, False), ({"write": "on"}, True)])
async def test_added_folder_is_writable_only_if_its_box_is_ticked(box, is_writable):
    api = hostile_node()
    api.changed[operations.allow] = operations.RightsGiven("clerk", (), None, "")
    api.changed[operations.configure] = None
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "folder": "/", **box}
        await browser.ask("/agents/clerk/assistant/folder", form=form)
    (asked,) = [asked for name, asked in api.calls if name == operations.allow.name]
    assert asked.get("write", False) == is_writable
