"""The page that shows the device group."""

import re

import pytest

from akshi_mesh.features.backups import operations as backups
from akshi_mesh.features.devices import operations
from akshi_mesh.features.devices.operations import GroupDeviceInfo
from akshi_mesh.features.node import operations as node
from tests.akshi_mesh.gateways.dashboard.pages.world import EVIL, PEER, hostile_node, peer
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, serving


async def test_each_device_is_shown_with_its_role_release_state_and_agents():
    devices = [
        GroupDeviceInfo(PEER, "rented", "host-only", "online", release="0.5.1", agents=("clerk",)),
        GroupDeviceInfo(PEER, "laptop", "full", "offline", seen_ms=1_800_000_000_000),
        GroupDeviceInfo(PEER, "old", "full", "pending", release=EVIL, note="needs an upgrade"),
    ]
    api = hostile_node()
    api.changed = {**api.changed, operations.list_: devices}
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask("/devices")).text
    for text in ("rented", "host-only", "0.5.1", "clerk", "last seen <time", "Needs an upgrade"):
        assert text in page
    assert EVIL not in page


async def devices_page(*, held=(), last_copy=None, state="online", **peer_fields):
    api = hostile_node()
    api.changed[node.status] |= {"peers": [peer("laptop", **peer_fields)], "last_copy": last_copy}
    api.changed[backups.held] = held
    api.changed[operations.list_] = [
        GroupDeviceInfo(STATUS["did"], "server", "full", "here"),
        GroupDeviceInfo(PEER, "laptop", "full", state),
    ]
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask("/devices")).text
    assert "<script>alert" not in page
    return page


@pytest.mark.parametrize(
    ("state", "fields", "expected"),
    [
        ("online", {"condition": "up_to_date", "entries_behind": 0}, "up to date"),
        ("online", {"condition": "behind", "entries_behind": 1_200}, "1,200 entries behind"),
        ("online", {"condition": "connected"}, "nothing to sync"),
        ("online", {"condition": "blocked", "remedy": "free some space"}, "free some space"),
        ("online", {"condition": "blocked", "cause": "clock"}, "clocks differ"),
        ("offline", {"condition": "offline", "entries_behind": 1}, "1 entry behind"),
        ("offline", {"condition": "unreachable"}, "unreachable"),
    ],
)
async def test_device_shows_its_sync_state(state, fields, expected):
    page = await devices_page(state=state, **fields)
    assert expected in page
    assert ("up to date" in page) == (fields["condition"] == "up_to_date")


async def test_device_with_gaps_is_not_up_to_date():
    gaps = [{"text": f"the author {EVIL} is left out", "hint": "trust it"}]
    page = await devices_page(state="online", condition="up_to_date", entries_behind=0, gaps=gaps)
    assert "is left out" in page
    assert "up to date" not in page


async def test_device_is_not_up_to_date_before_a_comparison_and_says_what_that_omits():
    fields = {"condition": "up_to_date", "entries_behind": 0}
    assert "up to date" not in await devices_page(comparison="pending", **fields)
    page = await devices_page(comparison="same", remarks=["own writers only"], **fields)
    for text in ("up to date", "Own writers only"):
        assert text in page


async def test_each_device_shows_its_last_copy():
    last_copy = {"made_ms": 7_000, "holders": [EVIL]}
    page = await devices_page(held=[backups.HeldCopy(PEER, 9_000)], last_copy=last_copy)
    assert re.findall(r'Last copy <time [^>]*data-ago="(\d+)"', page) == ["7000", "9000"]


async def test_page_gives_the_commands_for_copies_and_for_a_new_device_but_has_no_field():
    page = await devices_page()
    assert "akshi-node backup --automatic" in page
    assert "akshi-node devices add" in page
    assert not re.search("<(form|input|textarea)", page.partition("<main")[2])
