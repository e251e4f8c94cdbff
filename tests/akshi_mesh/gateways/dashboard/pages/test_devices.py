"""The page that shows the device group."""

from akshi_mesh.features.devices import operations
from akshi_mesh.features.devices.operations import GroupDeviceInfo
from tests.akshi_mesh.gateways.dashboard.pages.world import EVIL, PEER, hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import serving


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
